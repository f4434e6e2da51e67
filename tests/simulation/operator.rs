//! Sends the requests that drain and unregister the brokers which the fault injector has chosen.

use std::time::Duration;

use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{IncrementalAlterConfigsRequest, UnregisterBrokerRequest};
use kafka_protocol::protocol::StrBytes;
use milepost::metadata::DRAIN_CONFIG;
use tokio::time::sleep;

use crate::cluster::SimulatedCluster;
use crate::connection::call;

const BROKER_RESOURCE: i8 = 4;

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
    let config = AlterableConfig::default()
        .with_name(StrBytes::from_static_str(DRAIN_CONFIG))
        .with_value(Some(StrBytes::from_string(is_draining.to_string())));
    let resource = AlterConfigsResource::default()
        .with_resource_type(BROKER_RESOURCE)
        .with_resource_name(StrBytes::from_string(broker.to_string()))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let error_code = call(broker, 1, &request).await.ok().map(|response| response.responses[0].error_code);
    tracing::warn!(broker, is_draining, ?error_code, "drain requested");
}
