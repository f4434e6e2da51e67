//! Sends [`MirrorRequest`]s. Each can be repeated.

use std::collections::BTreeMap;

use anyhow::Context;
use bytes::Bytes;
use kafka_protocol::messages::{DescribeClusterRequest, IncrementalAlterConfigsRequest};
use milepost_admin::mirror::{MirrorRequest, MirrorsReport, NamePattern};
use milepost_api::MIRROR_TAG;
use serde::de::DeserializeOwned;

use crate::any_broker::AnyBroker;
use crate::kafka_client::check_error;

pub(crate) async fn change<T: DeserializeOwned>(broker: &AnyBroker, request: &MirrorRequest) -> anyhow::Result<T> {
    if patterns(request).into_iter().flatten().any(|text| NamePattern::parse(text).is_ok_and(|of| of.has_exclusions()))
    {
        let checked = read::<()>(broker, &MirrorRequest::CheckExclusions).await;
        checked.context("nothing was changed: a pattern with ! needs a release that knows it on all brokers")?;
    }
    let field = serde_json::to_vec(request)?.into();
    let request = IncrementalAlterConfigsRequest::default().with_unknown_tagged_field(MIRROR_TAG, field);
    decode(&broker.retry(|| broker.send(&request)).await?.unknown_tagged_fields)
}

fn patterns(request: &MirrorRequest) -> [Option<&String>; 2] {
    use MirrorRequest::{Alter, CancelPromotion, Create, Demote, Promote, Recopy};
    match request {
        Create { options, .. } | Alter { options, .. } => [options.topics.as_ref(), options.groups.as_ref()],
        Promote { topics, .. } | CancelPromotion { topics, .. } | Demote { topics, .. } | Recopy { topics, .. } => {
            [Some(topics), None]
        }
        _ => [None, None],
    }
}

pub(crate) async fn read_mirrors(broker: &AnyBroker, mirror: Option<&str>) -> anyhow::Result<MirrorsReport> {
    read(broker, &MirrorRequest::Describe { mirror: mirror.map(str::to_owned), confirms_groups: false }).await
}

pub async fn read<T: DeserializeOwned>(broker: &AnyBroker, request: &MirrorRequest) -> anyhow::Result<T> {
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
