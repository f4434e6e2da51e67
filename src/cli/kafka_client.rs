//! The client of commands: [`milepost_client`] with their flags, and with errors for operators.

use std::sync::Arc;

use anyhow::{Context, bail};
use kafka_protocol::messages::MetadataResponse;
use milepost_base::config::{ClientSecurityArgs, HostPort};
use milepost_base::kafka_client::Connection;
pub(crate) use milepost_base::kafka_client::requests::{
    BROKER_RESOURCE, REQUEST_TIMEOUT_MS, TOPIC_RESOURCE, listed_brokers, metadata_request, string,
};
use milepost_base::tls::with_advice;
use milepost_client::{BrokerError, Call, Client, ClientError};
use milepost_types::with_causes;

/// Kafka's `AlterConfigOp.OpType`.
pub(crate) const SET: i8 = 0;
pub(crate) const DELETE: i8 = 1;
pub(crate) const NO_RESULT: &str = "the broker returned no result";

pub(crate) struct KafkaClient {
    pub bootstrap: Vec<HostPort>,
    pub client: Arc<Client>,
}

impl KafkaClient {
    /// Without addresses, it uses those of the environment or of `--command-config`, or else that of the local broker.
    ///
    /// # Errors
    /// The properties, a certificate or the password cannot be read.
    pub fn new(bootstrap: &[HostPort], security: &ClientSecurityArgs) -> anyhow::Result<KafkaClient> {
        Ok(KafkaClient::with(Connection::load(bootstrap, security, milepost_base::kafka_client::COMMAND_CLIENT_ID)?))
    }

    pub fn with(connection: Connection) -> KafkaClient {
        KafkaClient {
            client: Arc::new(Client::new(milepost_admin::mirror::msk_iam::client_config(&connection))),
            bootstrap: connection.bootstrap,
        }
    }

    /// The first bootstrap address that responds, with its Metadata for these topics. Creates no topic.
    pub async fn metadata(&self, topics: &[&str]) -> anyhow::Result<(HostPort, MetadataResponse)> {
        let mut failures = Vec::new();
        for address in &self.bootstrap {
            match self.send(address, &metadata_request(topics)).await {
                Ok(metadata) => return Ok((address.clone(), metadata)),
                Err(e) => failures.push(match tls_error(&e) {
                    Some(cause) => format!("{address}: TLS: {}", with_advice(cause)),
                    None => with_causes(e.as_ref()) + self.missing_security(&e),
                }),
            }
        }
        bail!("cannot reach the cluster (see --bootstrap): {}", failures.join("; "))
    }

    /// Sends a request once.
    ///
    /// # Errors
    /// There is no response. The message begins with the address.
    pub async fn send<R: Call>(&self, address: &HostPort, request: &R) -> anyhow::Result<R::Response> {
        self.client.send(&address.host, address.port, request).await.with_context(|| address.to_string())
    }

    /// A broker closes the connection of a client that skips TLS or SASL. An alert of TLS looks like a long frame.
    fn missing_security(&self, error: &anyhow::Error) -> &'static str {
        let Some(ClientError::Disconnected(_) | ClientError::TooLarge { .. }) = error.downcast_ref() else { return "" };
        match (&self.client.config().tls, &self.client.config().login) {
            (None, None) => " (a secured listener needs --command-config, --client-tls-ca or --sasl-mechanism)",
            (None, Some(_)) => " (a listener with TLS needs --client-tls-ca, or security.protocol=SASL_SSL)",
            (Some(_), None) => " (the listener may need --client-tls-certificate or --sasl-mechanism)",
            (Some(_), Some(_)) => "",
        }
    }
}

fn tls_error(error: &anyhow::Error) -> Option<&rustls::Error> {
    let ClientError::Tls(cause) = error.downcast_ref()? else { return None };
    cause.get_ref()?.downcast_ref()
}

/// # Errors
/// The error code of a response is not 0.
pub(crate) fn check_error(code: i16, message: Option<&str>) -> anyhow::Result<()> {
    Ok(BrokerError::check(code, message)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_code_is_reported_with_its_name_and_message() {
        assert!(check_error(0, None).is_ok());
        let denied = check_error(31, Some("Denied.")).unwrap_err();
        assert_eq!(denied.to_string(), "Denied. (ClusterAuthorizationFailed)");
        assert_eq!(check_error(30, Some("")).unwrap_err().to_string(), "GroupAuthorizationFailed");
    }
}
