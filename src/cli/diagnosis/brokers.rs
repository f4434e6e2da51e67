//! Requests to each running broker.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use futures::future::join_all;
use kafka_protocol::messages::DescribeClusterRequest;
use milepost_admin::reports::{Report, ReportRequest};
use milepost_api::REPORT_TAG;
use milepost_base::config::HostPort;
use milepost_types::{BrokerId, with_causes};
use serde::de::DeserializeOwned;

use crate::args::ChangeArgs;
use crate::kafka_client::{KafkaClient, check_error, listed_brokers};

pub(super) struct Brokers {
    pub client: KafkaClient,
    /// The first bootstrap address that has responded.
    pub first: HostPort,
    selected: Vec<(BrokerId, HostPort)>,
}

/// Why parts of a result are missing.
#[derive(Default)]
pub(super) struct Failures(pub Vec<String>);

impl Failures {
    pub fn record<T>(&mut self, part: &str, result: anyhow::Result<T>) -> Option<T> {
        result.map_err(|e| self.0.push(format!("{part}: {}", with_causes(e.as_ref())))).ok()
    }

    pub fn expect_none(&self) -> anyhow::Result<()> {
        ensure!(self.0.is_empty(), "{}", self.0.join("\n"));
        Ok(())
    }
}

impl Brokers {
    /// Selects one broker, or all.
    pub async fn connect(args: &ChangeArgs, only: Option<BrokerId>) -> anyhow::Result<Brokers> {
        let client = KafkaClient::new(&args.bootstrap, &args.security)?;
        let (first, metadata) = client.metadata(&[]).await?;
        let mut selected = listed_brokers(&metadata);
        if let Some(only) = only {
            selected.retain(|(id, _)| *id == only);
            ensure!(!selected.is_empty(), "broker {only} is not running");
        }
        Ok(Brokers { client, first, selected })
    }

    /// Calls all selected brokers at the same time.
    ///
    /// # Errors
    /// All have failed.
    pub async fn each<T>(
        &self,
        failures: &mut Failures,
        call: impl AsyncFn(BrokerId, &HostPort) -> anyhow::Result<T>,
    ) -> anyhow::Result<BTreeMap<BrokerId, T>> {
        let responses = join_all(self.selected.iter().map(|(id, address)| call(*id, address))).await;
        let mut failed = Failures::default();
        let mut results = BTreeMap::new();
        for ((id, _), response) in self.selected.iter().zip(responses) {
            results.extend(failed.record(&format!("broker {id}"), response).map(|result| (*id, result)));
        }
        if results.is_empty() {
            failed.expect_none()?;
        }
        failures.0.extend(failed.0);
        Ok(results)
    }

    pub async fn report<T: DeserializeOwned>(
        &self,
        address: &HostPort,
        request: &ReportRequest,
    ) -> anyhow::Result<Report<T>> {
        let field = serde_json::to_vec(request)?.into();
        let request = DescribeClusterRequest::default().with_unknown_tagged_field(REPORT_TAG, field);
        let response = self.client.send(address, &request).await?;
        check_error(response.error_code, response.error_message.as_deref())?;
        let json =
            response.unknown_tagged_fields.get(&REPORT_TAG).context("the broker's release has no such report")?;
        serde_json::from_slice(json).context("the broker's report is malformed")
    }
}
