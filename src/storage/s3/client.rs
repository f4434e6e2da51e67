use std::time::Duration;

use aws_config::BehaviorVersion;
use aws_config::environment::EnvironmentVariableRegionProvider;
use aws_config::meta::region::RegionProviderChain;
use aws_sdk_s3::Client;
use aws_sdk_s3::config::retry::RetryConfig;
use aws_sdk_s3::config::{Builder, ProvideCredentials, Region, RequestChecksumCalculation, ResponseChecksumValidation};
use aws_sdk_s3::presigning::PresigningConfig;
use aws_smithy_http_client::tls::{Provider, rustls_provider::CryptoMode};
use aws_smithy_runtime_api::client::http::{SharedHttpConnector, http_client_fn};
use tokio::time::timeout;

use crate::storage::StorageError;
use crate::storage::s3::S3Config;
use crate::storage::s3::direct::{DirectClient, ObjectLocation};
use crate::storage::s3::http::{STALL_TIMEOUT, SdkHttpClient, http_client};
use crate::types::with_causes;

/// Limit for loading credentials: the last provider of the chain uses the network.
pub const CREDENTIALS_TIMEOUT: Duration = Duration::from_secs(15);

/// The ends of the names of directory buckets (S3 Express One Zone) and of their access points. Their requests need credentials
/// of a session, which only the SDK's own requests use.
const DIRECTORY_BUCKET_SUFFIXES: [&str; 2] = ["--x-s3", "--xa-s3"];

/// Creates the clients and checks that credentials can be loaded. Sends no request to the bucket.
///
/// # Errors
/// [`StorageError::Refused`] if no region or no credentials are configured.
pub async fn connect(config: &S3Config) -> Result<(Client, Option<DirectClient>), StorageError> {
    // Providers of credentials have timeouts of their own.
    let credentials_client = aws_smithy_http_client::Builder::new().tls_provider(Provider::Rustls(CryptoMode::Ring));
    let mut defaults = aws_config::defaults(BehaviorVersion::latest()).http_client(credentials_client.build_https());
    // Otherwise the loader creates the providers of the region. Only those get the HTTP client for the instance metadata.
    if config.region.is_some() || config.endpoint.is_some() {
        let region = RegionProviderChain::first_try(config.region.clone().map(Region::new));
        // Other servers rarely use the region, and no request should be sent to AWS for them.
        let region = region.or_else(EnvironmentVariableRegionProvider::new()).or_else(Region::new("us-east-1"));
        defaults = defaults.region(region);
    }
    if let Some(credentials) = &config.credentials {
        defaults = defaults.credentials_provider(credentials.clone());
    }
    let shared = defaults.load().await;
    if shared.region().is_none() {
        return Err(StorageError::refused("open", "no region: set it in the URL (?region=) or in AWS_REGION"));
    }
    // Fail early: without credentials every later request would fail with a less specific error.
    let credentials = shared.credentials_provider().ok_or_else(|| StorageError::refused("open", "no credentials"))?;
    let found = timeout(CREDENTIALS_TIMEOUT, credentials.provide_credentials()).await;
    let found = found.map_err(|_| StorageError::refused("open", "no credentials found in time"))?;
    let found = found.map_err(|e| StorageError::refused("open", format!("no credentials: {}", with_causes(&e))))?;
    let mut client_config = Builder::from(&shared)
        .retry_config(RetryConfig::disabled())
        // The defaults send trailers that other servers refuse, and this module has its own checksums.
        .request_checksum_calculation(RequestChecksumCalculation::WhenRequired)
        .response_checksum_validation(ResponseChecksumValidation::WhenRequired);
    if let Some(endpoint) = &config.endpoint {
        client_config = client_config.endpoint_url(endpoint).force_path_style(true);
    }
    // The SDK would create a session to sign a request for a directory bucket.
    let location = if DIRECTORY_BUCKET_SUFFIXES.iter().any(|suffix| config.bucket.ends_with(suffix)) {
        None
    } else {
        Some(locate_objects(&Client::from_conf(client_config.clone().build()), config).await?)
    };
    let url = location.as_ref().map(ObjectLocation::base_url).or(config.endpoint.as_deref()).or(shared.endpoint_url());
    let uses_tls = url.is_none_or(|url| url.to_ascii_lowercase().starts_with("https:"));
    let http = http_client(uses_tls, STALL_TIMEOUT).map_err(|e| StorageError::refused("open", with_causes(&e)))?;
    let connector = SharedHttpConnector::new(SdkHttpClient(http.clone()));
    let client = Client::from_conf(client_config.http_client(http_client_fn(move |_, _| connector.clone())).build());
    Ok((client, location.map(|location| DirectClient::new(http, location, credentials, found))))
}

/// Finds out how requests for objects are sent. The SDK knows the rules for all regions and kinds of endpoints.
async fn locate_objects(client: &Client, config: &S3Config) -> Result<ObjectLocation, StorageError> {
    const KEY: &str = "key";
    let key = if config.prefix.is_empty() { KEY.to_owned() } else { format!("{}/{KEY}", config.prefix) };
    let expiry = PresigningConfig::expires_in(Duration::from_secs(60)).expect("a valid duration");
    let presigned = client.get_object().bucket(&config.bucket).key(key).presigned(expiry).await;
    let presigned = presigned.map_err(|e| StorageError::refused("open", with_causes(&e)))?;
    let location = ObjectLocation::of_presigned(presigned.uri(), KEY);
    location.ok_or_else(|| StorageError::refused("open", "the SDK has signed a request in an unknown form"))
}
