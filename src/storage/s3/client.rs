use std::sync::Arc;
use std::time::{Duration, SystemTime};

use aws_config::profile::ProfileFileCredentialsProvider;
use aws_config::provider_config::ProviderConfig;
use aws_config::sts::AssumeRoleProvider;
use aws_config::{BehaviorVersion, ConfigLoader};
use aws_credential_types::provider::future;
use aws_sdk_s3::Client;
use aws_sdk_s3::config::retry::RetryConfig;
use aws_sdk_s3::config::{
    Builder, Credentials, IdentityCache, ProvideCredentials, Region, RequestChecksumCalculation,
    ResponseChecksumValidation,
};
use aws_sdk_s3::presigning::PresigningConfig;
use aws_smithy_async::time::TimeSource;
use futures::FutureExt;
use milepost_base::kafka_client::IamOptions;
use milepost_types::{input, with_causes};

use crate::StorageError;
use crate::http::{ConnectOptions, CredentialsCache, HttpClient, Loaded, Observed, one_line};
use crate::s3::direct::{DirectClient, ObjectLocation};
use crate::s3::{S3Config, S3Store, sdk_http};

/// Credentials without an expiry are loaded again after this time.
const RENEW_EVERY: Duration = Duration::from_secs(15 * 60);

/// The ends of the names of directory buckets (S3 Express One Zone) and of their access points. Their requests need credentials
/// of a session, which only the SDK's own requests use.
const DIRECTORY_BUCKET_SUFFIXES: [&str; 2] = ["--x-s3", "--xa-s3"];

/// Creates the clients and checks that credentials can be loaded. Sends no request to the bucket.
///
/// # Errors
/// [`StorageError::Refused`] if no region or no credentials are configured.
pub async fn connect(config: S3Config, observed: Arc<Observed>) -> Result<S3Store, StorageError> {
    let ca_file = input::variable("AWS_CA_BUNDLE").map(Into::into);
    let http = HttpClient::new(ConnectOptions { ca_file, ..ConnectOptions::new(config.uses_proxy) }, observed.clone());
    let mut defaults = defaults(&http).no_credentials();
    let region =
        config.region.clone().or_else(|| ["AWS_REGION", "AWS_DEFAULT_REGION"].into_iter().find_map(input::variable));
    // Other servers rarely use the region, and no request should be sent to AWS for them.
    let region = region.or_else(|| config.endpoint.is_some().then(|| "us-east-1".to_owned()));
    // Otherwise the loader creates the providers of the region. Only those get the HTTP client for the instance metadata.
    if let Some(region) = region {
        defaults = defaults.region(Region::new(region));
    }
    let shared = defaults.load().await;
    let Some(region) = shared.region().cloned() else {
        return Err(StorageError::refused("open", "no region: set it in the URL (?region=) or in AWS_REGION"));
    };
    // The signer would panic.
    if region.as_ref().contains(char::is_control) {
        return Err(StorageError::refused("open", "the region in the URL or in AWS_REGION has a control character"));
    }
    let (fixed, for_loader) = (config.credentials.clone(), http.clone());
    let loader = move || load_credentials(fixed.clone(), for_loader.clone(), region.clone()).boxed();
    let credentials = CredentialsCache::open(&http, RENEW_EVERY, Box::new(loader)).await?;
    let mut client_config = Builder::from(&shared)
        .credentials_provider(SdkCredentials(credentials.clone()))
        .identity_cache(IdentityCache::no_cache())
        // `HttpClient` handles error responses: it closes connections and corrects the clock.
        .http_client(sdk_http::for_bucket(http.clone()))
        .retry_config(RetryConfig::disabled())
        .disable_clock_skew_correction(true)
        .time_source(SdkClock(observed.clone()))
        // The defaults send trailers that other servers refuse, and this module has its own checksums.
        .request_checksum_calculation(RequestChecksumCalculation::WhenRequired)
        .response_checksum_validation(ResponseChecksumValidation::WhenRequired)
        .force_path_style(config.has_bucket_in_path.unwrap_or(config.endpoint.is_some()));
    if let Some(endpoint) = &config.endpoint {
        client_config = client_config.endpoint_url(endpoint);
    }
    let client = Client::from_conf(client_config.build());
    // The SDK would create a session to sign a request for a directory bucket.
    let location = if DIRECTORY_BUCKET_SUFFIXES.iter().any(|suffix| config.bucket.ends_with(suffix)) {
        None
    } else {
        Some(locate_objects(&client, &config).await?)
    };
    let url = location.as_ref().map(ObjectLocation::base_url).or(config.endpoint.as_deref()).or(shared.endpoint_url());
    Ok(S3Store {
        client,
        http: http.clone(),
        // Without TLS, only a signature protects the payload from changes.
        sign_payload: http.check_server(url)?,
        direct: location.map(|location| DirectClient::new(http, location, credentials.clone(), observed)),
        credentials,
        bucket: config.bucket,
        prefix: if config.prefix.is_empty() { String::new() } else { config.prefix + "/" },
        encryption_headers: config.encryption_headers,
    })
}

fn defaults(http: &HttpClient) -> ConfigLoader {
    #[expect(deprecated, reason = "later versions leave the reuse of expired credentials to a cache that we replace")]
    let behavior = BehaviorVersion::v2026_01_12();
    aws_config::defaults(behavior)
        .profile_name(input::variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned()))
        .http_client(sdk_http::for_credentials(http.clone()))
}

/// Builds a new chain of providers, because a chain reads its files only once.
async fn load_credentials(
    fixed: Option<Credentials>,
    http: HttpClient,
    region: Region,
) -> Result<Loaded<Credentials>, String> {
    let found = match fixed {
        Some(fixed) => fixed,
        None => {
            let chain = defaults(&http).region(region).load().await.credentials_provider().ok_or("no provider")?;
            chain.provide_credentials().await.map_err(|e| with_causes(&e))?
        }
    };
    trimmed(&found)
}

/// The credentials of this process, or of a role that it assumes with them.
pub async fn credentials_for_msk(options: &IamOptions, region: &str) -> Result<Credentials, String> {
    let ca_file = input::variable("AWS_CA_BUNDLE").map(Into::into);
    let http = HttpClient::new(ConnectOptions { ca_file, ..ConnectOptions::new(true) }, Arc::default());
    let region = Region::new(options.sts_region.as_deref().unwrap_or(region).to_owned());
    let mut loader = defaults(&http).region(region.clone());
    // In the usual chain, keys in the environment would take precedence.
    if let Some(name) = &options.profile {
        let config = ProviderConfig::without_region()
            .with_region(Some(region))
            .with_http_client(sdk_http::for_credentials(http));
        loader = loader.credentials_provider(
            ProfileFileCredentialsProvider::builder().configure(&config).profile_name(name).build(),
        );
    }
    let shared = loader.load().await;
    let found = match &options.role_arn {
        Some(arn) => {
            let name = options.session_name.as_deref().unwrap_or("milepost");
            let mut role = AssumeRoleProvider::builder(arn).configure(&shared).session_name(name);
            if let Some(id) = &options.external_id {
                role = role.external_id(id);
            }
            role.build().await.provide_credentials().await
        }
        None => shared.credentials_provider().ok_or("no provider")?.provide_credentials().await,
    };
    Ok(trimmed(&found.map_err(|e| one_line(&with_causes(&e)))?)?.credentials)
}

fn trimmed(found: &Credentials) -> Result<Loaded<Credentials>, String> {
    // Secrets that are made from files often end with a newline.
    let (id, secret) = (input::trim(found.access_key_id()), input::trim(found.secret_access_key()));
    let token = found.session_token().map(input::trim);
    // The signer would panic.
    if id.chars().chain(token.unwrap_or_default().chars()).any(char::is_control) {
        return Err("the access key or the session token contains a control character".to_owned());
    }
    let expiry = found.expiry();
    Ok(Loaded { credentials: Credentials::new(id, secret, token.map(str::to_owned), expiry, "milepost"), expiry })
}

#[derive(Debug)]
struct SdkCredentials(Arc<CredentialsCache<Credentials>>);

impl ProvideCredentials for SdkCredentials {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        future::ProvideCredentials::new(self.0.get().map(Ok))
    }
}

#[derive(Debug)]
struct SdkClock(Arc<Observed>);

impl TimeSource for SdkClock {
    fn now(&self) -> SystemTime {
        self.0.signing_time()
    }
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
