//! Creates the clients of `object_store`. Variables select the credentials, but never the location of the objects.

use std::collections::BTreeMap;
use std::env;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use milepost_types::{input, with_causes};
use object_store::azure::{AzureConfigKey, AzureCredential, MicrosoftAzureBuilder};
use object_store::gcp::{GcpCredential, GoogleCloudStorageBuilder};
use object_store::list::PaginatedListStore;
use object_store::{CredentialProvider, RetryConfig};

use crate::StorageError;
use crate::cloud::service::CloudService;
use crate::cloud::{CloudConfig, Provider};
use crate::http::{CredentialsCache, HttpClient, Loaded};

/// The library does not return the expiry of a token. Metadata servers return one until about four minutes before it.
const RENEW_EVERY: Duration = Duration::from_secs(120);
const TOKEN_RETRIES: usize = 3;
/// Not used: it may be meant for another program, and would replace an identity that works.
const CONNECTION_STRING: &str = "AZURE_STORAGE_CONNECTION_STRING";

pub trait Client: object_store::ObjectStore + PaginatedListStore {}
impl<T: object_store::ObjectStore + PaginatedListStore> Client for T {}

#[derive(Clone)]
pub enum Token {
    Gcs(Arc<GcpCredential>),
    Azure(Arc<AzureCredential>),
}

pub type Variables = BTreeMap<String, String>;

/// The variables that are set, without the white space that secrets from files often end with.
pub fn environment() -> Variables {
    let names = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    names.filter_map(|name| input::variable(&name).map(|value| (name, value))).collect()
}

/// The library's own cache would keep a rejected token, and make requests wait for a new one.
pub async fn open_credentials(
    config: &CloudConfig,
    http: &HttpClient,
    variables: Variables,
) -> Result<Arc<CredentialsCache<Token>>, StorageError> {
    let (provider, service) = (config.provider.clone(), CloudService::Credentials(http.clone()));
    let has_connection_string = matches!(provider, Provider::Azure { .. }) && variables.contains_key(CONNECTION_STRING);
    let loader = move || {
        let token = match provider {
            Provider::Gcs => gcs_token(variables.clone(), service.clone()).boxed(),
            Provider::Azure { .. } => azure_token(variables.clone(), service.clone()).boxed(),
        };
        async { Ok(Loaded { credentials: token.await?, expiry: None }) }.boxed()
    };
    CredentialsCache::open(http, RENEW_EVERY, Box::new(loader)).await.map_err(|error| match error {
        StorageError::Refused { operation, reason } if has_connection_string => {
            let advice = "put its key into AZURE_STORAGE_ACCOUNT_KEY, or its signature into AZURE_STORAGE_SAS_TOKEN";
            StorageError::refused(operation, format!("{CONNECTION_STRING} is not used: {advice} ({reason})"))
        }
        other => other,
    })
}

pub fn connect(
    config: &CloudConfig,
    http: HttpClient,
    credentials: Arc<CredentialsCache<Token>>,
) -> object_store::Result<Box<dyn Client>> {
    let service = CloudService::Bucket(http);
    Ok(match &config.provider {
        Provider::Gcs => {
            let token = |token| if let Token::Gcs(token) = token { Some(token) } else { None };
            let builder = GoogleCloudStorageBuilder::new().with_bucket_name(&config.bucket);
            let builder = config.endpoint.iter().fold(builder, |builder, url| builder.with_base_url(url));
            let builder = builder.with_credentials(Arc::new(CachedToken(credentials, token)));
            Box::new(builder.with_http_connector(service).with_retry(retries(0)).build()?)
        }
        Provider::Azure { account } => {
            let token = |token| if let Token::Azure(token) = token { Some(token) } else { None };
            let builder = MicrosoftAzureBuilder::new().with_account(account).with_container_name(&config.bucket);
            let builder = config.endpoint.iter().fold(builder, |builder, url| builder.with_endpoint(url.clone()));
            let builder = builder.with_credentials(Arc::new(CachedToken(credentials, token)));
            Box::new(builder.with_http_connector(service).with_retry(retries(0)).build()?)
        }
    })
}

fn retries(max_retries: usize) -> RetryConfig {
    RetryConfig { max_retries, ..RetryConfig::default() }
}

/// The library offers its providers of credentials only as a part of a client.
async fn gcs_token(variables: Variables, service: CloudService) -> Result<Token, String> {
    const FILE: &str = "GOOGLE_APPLICATION_CREDENTIALS";
    let mut builder = GoogleCloudStorageBuilder::new().with_bucket_name("unused");
    if let Some(token) = variables.get("GOOGLE_BEARER_TOKEN") {
        builder = builder.with_bearer_token(token);
    } else if let Some(key) = variables.get("GOOGLE_SERVICE_ACCOUNT_KEY") {
        builder = builder.with_service_account_key(input::trim(key));
    } else if let Some(file) = [FILE, "GOOGLE_SERVICE_ACCOUNT_PATH"].iter().find_map(|name| variables.get(*name)) {
        // The library's error has the path, which is a secret if the variable holds the content by mistake.
        let content = tokio::fs::read(file).await.map_err(|e| format!("the file in {FILE}: {e}"))?;
        let text = input::decode(&content).ok_or_else(|| format!("the file in {FILE} must be text in UTF-8"))?;
        // The library takes a user's credentials only as a path, and reads that file as UTF-8 without a BOM.
        builder = if text.as_bytes() == content {
            builder.with_application_credentials(file)
        } else {
            builder.with_service_account_key(text)
        };
    }
    let client = builder.with_http_connector(service).with_retry(retries(TOKEN_RETRIES)).build();
    let token = client.map_err(|e| without_input(&e))?.credentials().get_credential().await;
    token.map(Token::Gcs).map_err(|e| format!("set {FILE}, or use workload identity: {}", with_causes(&e)))
}

async fn azure_token(variables: Variables, service: CloudService) -> Result<Token, String> {
    let mut builder = MicrosoftAzureBuilder::new();
    for (name, value) in variables {
        let key = match &*name {
            // The name that Azure's own tools use.
            "AZURE_STORAGE_KEY" => Some(AzureConfigKey::AccessKey),
            "AZURE_STORAGE_ENCRYPTION_KEY" => return Err(format!("{name} is not supported: encrypt the account")),
            "IDENTITY_ENDPOINT" => Some(AzureConfigKey::MsiEndpoint),
            _ => name.to_ascii_lowercase().parse().ok().filter(|_| name.starts_with("AZURE_")),
        };
        builder = key.into_iter().fold(builder, |builder, key| builder.with_config(key, &value));
    }
    let builder = builder.with_account("unused").with_container_name("unused");
    let client = builder.with_http_connector(service).with_retry(retries(TOKEN_RETRIES)).build();
    let token = client.map_err(|e| without_input(&e))?.credentials().get_credential().await;
    token
        .map(Token::Azure)
        .map_err(|e| format!("set AZURE_STORAGE_ACCOUNT_KEY, or use an identity: {}", with_causes(&e)))
}

/// Errors of the JSON and PEM parsers quote their input, as a string or as a list of bytes.
fn without_input(error: &object_store::Error) -> String {
    error.to_string().split(['"', '[']).next().unwrap_or_default().trim_end().to_owned()
}

#[derive(Debug)]
struct CachedToken<T>(Arc<CredentialsCache<Token>>, fn(Token) -> Option<Arc<T>>);

#[async_trait]
impl<T: std::fmt::Debug + Send + Sync> CredentialProvider for CachedToken<T> {
    type Credential = T;

    async fn get_credential(&self) -> object_store::Result<Arc<T>> {
        Ok(self.1(self.0.get().await).expect("client and token are of one provider"))
    }
}
