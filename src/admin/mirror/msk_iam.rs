//! Logs in to Amazon MSK with IAM. The token for OAUTHBEARER is a presigned URL of the action `kafka-cluster:Connect`.
//!
//! A login cannot wait for credentials, so the connector renews them before it opens the socket. A connection is replaced before
//! its session ends, and never logs in again.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use aws_sigv4::http_request::{SignableBody, SignableRequest, SignatureLocation, SigningSettings, sign};
use aws_sigv4::sign::v4;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::future::BoxFuture;
use milepost_base::config::{VERSION, mistakes};
use milepost_base::kafka_client::{Connection, IamOptions};
use milepost_client::{ClientConfig, Connector, Login, Stream};
use milepost_security::SaslMechanism;
use milepost_storage::s3::{Credentials, credentials_for_msk};
use milepost_types::input;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::{Instant, timeout};

const TOKEN_LIFETIME: Duration = Duration::from_secs(900);
/// Credentials are loaded again after this time, or after half of their lifetime.
const AGE_MAX: Duration = Duration::from_secs(300);
/// Below the timeout of a connection, so that the error names the credentials.
const LOAD_TIMEOUT: Duration = Duration::from_secs(8);
/// RFC 3986, as Signature Version 4 requires.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// [`Connection::client_config`], also for a login with IAM.
pub fn client_config(connection: &Connection) -> ClientConfig {
    let mut config = milepost_base::kafka_client::client_config(connection);
    let Some(options) = connection.iam.clone() else { return config };
    let region = region(connection.bootstrap.iter().map(|address| address.host.as_str()));
    let credentials = Mutex::new(Err("none were loaded".to_owned()));
    let signer = Arc::new(Signer { options, region, credentials, renew_at: tokio::sync::Mutex::new(Instant::now()) });
    config.connector = Box::new(RenewingConnector { inner: config.connector, signer: signer.clone() });
    config.login = Some(Login::new(SaslMechanism::OAuthBearer, "", move || signer.token().map_err(io::Error::other)));
    config
}

/// From a name such as `b-1.orders.x7.c2.kafka.eu-west-1.amazonaws.com`, or else from the environment.
fn region<'a>(mut hosts: impl Iterator<Item = &'a str>) -> Result<String, String> {
    let of_host = |host: &str| {
        let labels = Vec::from_iter(host.split('.').map(str::to_ascii_lowercase));
        let is_msk = |of: &&[String]| {
            matches!(&*of[0], "kafka" | "kafka-serverless") && matches!(&*of[2], "amazonaws" | "api" | "on")
        };
        Some(labels.windows(3).rfind(is_msk)?[1].clone())
    };
    let of_variables = || ["AWS_REGION", "AWS_DEFAULT_REGION"].into_iter().find_map(input::variable);
    let region =
        hosts.find_map(of_host).or_else(of_variables).ok_or("the brokers' names have no region: set AWS_REGION")?;
    mistakes::of_region(&region).map_or(Ok(region), Err)
}

struct Signer {
    options: IamOptions,
    region: Result<String, String>,
    credentials: Mutex<Result<Credentials, String>>,
    /// Locked during a renewal.
    renew_at: tokio::sync::Mutex<Instant>,
}

impl Signer {
    /// After an error, credentials stay until they expire.
    async fn renew(&self) {
        let mut renew_at = self.renew_at.lock().await;
        let Some(region) = self.region.as_ref().ok().filter(|_| *renew_at <= Instant::now()) else { return };
        let loaded = timeout(LOAD_TIMEOUT, Box::pin(credentials_for_msk(&self.options, region))).await;
        let loaded = loaded.unwrap_or_else(|_| Err(format!("none found within {LOAD_TIMEOUT:?}")));
        let mut credentials = self.credentials.lock().expect("no holder panics");
        if loaded.is_ok() || credentials.as_ref().map_or(true, |old| time_left(old).is_zero()) {
            *credentials = loaded;
        }
        let pause = credentials.as_ref().map_or(Duration::ZERO, |own| (time_left(own) / 2).min(AGE_MAX));
        *renew_at = Instant::now() + pause.max(Duration::from_secs(1));
    }

    fn token(&self) -> Result<String, String> {
        let region = self.region.as_ref()?;
        let credentials = self.credentials.lock().expect("no holder panics").clone();
        let role = self.options.role_arn.as_ref().map(|arn| format!(" for the role {arn}")).unwrap_or_default();
        token(credentials.map_err(|e| format!("no credentials of AWS{role}: {e}"))?, region, SystemTime::now())
    }
}

fn time_left(credentials: &Credentials) -> Duration {
    credentials.expiry().map_or(Duration::MAX, |expiry| expiry.duration_since(SystemTime::now()).unwrap_or_default())
}

fn token(credentials: Credentials, region: &str, now: SystemTime) -> Result<String, String> {
    let mut url = format!("https://kafka.{region}.amazonaws.com/?Action=kafka-cluster%3AConnect");
    let mut settings = SigningSettings::default();
    (settings.signature_location, settings.expires_in) = (SignatureLocation::QueryParams, Some(TOKEN_LIFETIME));
    let identity = credentials.into();
    let params = v4::SigningParams::builder().identity(&identity).region(region).name("kafka-cluster");
    let params = params.time(now).settings(settings).build().map_err(|e| e.to_string())?.into();
    let request = SignableRequest::new("GET", url.clone(), std::iter::empty(), SignableBody::Bytes(&[]));
    let (signed, _) = request.and_then(|request| sign(request, &params)).map_err(|e| e.to_string())?.into_parts();
    for (name, value) in signed.params() {
        url += &format!("&{name}={}", utf8_percent_encode(value, RESERVED));
    }
    Ok(URL_SAFE_NO_PAD.encode(format!("{url}&User-Agent=milepost%2F{VERSION}")))
}

struct RenewingConnector {
    inner: Box<dyn Connector>,
    signer: Arc<Signer>,
}

impl Connector for RenewingConnector {
    fn connect<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            self.signer.renew().await;
            self.inner.connect(host, port).await
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_region_is_that_of_the_brokers() {
        for host in
            ["b-1.kafka.x7.c2.kafka.eu-west-1.amazonaws.com", "BOOT-x.c1.kafka-serverless.eu-west-1.amazonaws.com."]
        {
            assert_eq!(region(["localhost", host].into_iter()).as_deref(), Ok("eu-west-1"));
        }
    }
}
