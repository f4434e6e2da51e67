//! Sends [`MirrorRequest`]s. Each can be repeated.

use std::collections::BTreeMap;

use anyhow::Context;
use bytes::Bytes;
use kafka_protocol::messages::{DescribeClusterRequest, IncrementalAlterConfigsRequest};
use serde::de::DeserializeOwned;

use crate::api::MIRROR_TAG;
use crate::cli::any_broker::AnyBroker;
use crate::cli::kafka_client::check_error;
use crate::mirror::{MirrorRequest, MirrorsReport};

pub(super) async fn change<T: DeserializeOwned>(broker: &AnyBroker, request: &MirrorRequest) -> anyhow::Result<T> {
    let field = serde_json::to_vec(request)?.into();
    let request = IncrementalAlterConfigsRequest::default().with_unknown_tagged_field(MIRROR_TAG, field);
    decode(&broker.retry(|| broker.send(&request)).await?.unknown_tagged_fields)
}

pub(super) async fn read_mirrors(broker: &AnyBroker, mirror: Option<&str>) -> anyhow::Result<MirrorsReport> {
    read(broker, &MirrorRequest::Describe { mirror: mirror.map(str::to_owned) }).await
}

pub(super) async fn read<T: DeserializeOwned>(broker: &AnyBroker, request: &MirrorRequest) -> anyhow::Result<T> {
    let field = serde_json::to_vec(request)?.into();
    let request = DescribeClusterRequest::default().with_unknown_tagged_field(MIRROR_TAG, field);
    let response = broker.retry(|| broker.send(&request)).await?;
    check_error(response.error_code, response.error_message.as_deref())?;
    decode(&response.unknown_tagged_fields)
}

fn decode<T: DeserializeOwned>(fields: &BTreeMap<i32, Bytes>) -> anyhow::Result<T> {
    let missing = "the broker's release has no mirrors; --bootstrap must name the cluster that has the copies";
    let result: Result<T, String> = serde_json::from_slice(fields.get(&MIRROR_TAG).context(missing)?)
        .context("the broker's response is malformed")?;
    result.map_err(anyhow::Error::msg)
}
