//! Sends the requests that drain and unregister the brokers which the fault injector has chosen.

use std::time::Duration;

use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{IncrementalAlterConfigsRequest, UnregisterBrokerRequest};
use kafka_protocol::protocol::StrBytes;
use milepost_cluster::metadata::DRAIN_CONFIG;
use tokio::time::sleep;

use crate::cluster::SimulatedCluster;
use crate::connection::call;

const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;
const SET: i8 = 0;
const DELETE: i8 = 1;

pub enum Resource {
    Topic(&'static str),
    Broker(i32),
    AllBrokers,
}

/// Compares with the metadata again and again, because a request without a response may take effect late.
pub async fn drain_and_unregister(cluster: &SimulatedCluster) {
    loop {
        sleep(Duration::from_millis(200)).await;
        let Some(view) = cluster.newest_metadata().map(|metadata| metadata.view()) else { continue };
        for broker in view.brokers().map(|broker| broker.id) {
            let should_drain = cluster.draining.get() == Some(broker.0);
            if cluster.is_removed(broker.0) {
                unregister(cluster, broker.0).await;
            } else if view.is_draining(broker) != should_drain {
                set_draining(broker.0, should_drain).await;
            }
        }
    }
}

async fn unregister(cluster: &SimulatedCluster, broker: i32) {
    let request = UnregisterBrokerRequest::default().with_broker_id(broker.into());
    let error_code = call(cluster.random_broker(), 0, &request).await.ok().map(|response| response.error_code);
    tracing::warn!(broker, ?error_code, "unregistration requested");
}

async fn set_draining(broker: i32, is_draining: bool) {
    let error_code = alter_config(broker, Resource::Broker(broker), DRAIN_CONFIG, Some(&is_draining.to_string())).await;
    tracing::warn!(broker, is_draining, ?error_code, "drain requested");
}

/// Sets a config, or deletes it if there is no value. Returns the error code, if `broker` responds.
pub async fn alter_config(broker: i32, resource: Resource, name: &'static str, value: Option<&str>) -> Option<i16> {
    let (resource_type, resource_name) = match resource {
        Resource::Topic(topic) => (TOPIC_RESOURCE, topic.to_owned()),
        Resource::Broker(id) => (BROKER_RESOURCE, id.to_string()),
        Resource::AllBrokers => (BROKER_RESOURCE, String::new()),
    };
    let config = AlterableConfig::default()
        .with_name(StrBytes::from_static_str(name))
        .with_config_operation(if value.is_some() { SET } else { DELETE })
        .with_value(value.map(|value| StrBytes::from_string(value.to_owned())));
    let resource = AlterConfigsResource::default()
        .with_resource_type(resource_type)
        .with_resource_name(StrBytes::from_string(resource_name))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    call(broker, 1, &request).await.ok().map(|response| response.responses[0].error_code)
}
