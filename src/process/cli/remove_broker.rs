//! `milepost brokers remove`.

use anyhow::Context;
use kafka_protocol::messages::UnregisterBrokerRequest;
use serde_json::json;

use crate::cli::any_broker::AnyBroker;
use crate::cli::kafka_client::check_error;
use crate::cli::table::{print_report, warn};
use crate::config::maintenance_args::BrokerRemoval;

/// The root shard rejects this for a broker that is alive, or that a shard needs for its majority.
pub(crate) async fn run(BrokerRemoval::Remove { broker, args }: BrokerRemoval) -> anyhow::Result<()> {
    let request = UnregisterBrokerRequest::default().with_broker_id(broker.0.into());
    let cluster = AnyBroker::connect(&args).await?;
    let response = cluster.send(&request).await?;
    check_error(response.error_code, response.error_message.as_deref())
        .with_context(|| format!("cannot remove broker {broker}"))?;
    if cluster.count_without(broker) < 3 {
        warn("fewer than three brokers run: until you add one, new topics may be refused, or tolerate no failure");
    }
    print_report(&json!({ "broker": broker, "removed": true }), args.json, |_| format!("broker {broker} removed\n"))
}
