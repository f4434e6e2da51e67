//! `milepost brokers`.

use anyhow::Context;
use clap::Subcommand;
use kafka_protocol::messages::UnregisterBrokerRequest;
use milepost_types::BrokerId;
use serde_json::json;

use crate::any_broker::AnyBroker;
use crate::args::{ChangeArgs, ClusterArgs, ReportArgs};
use crate::cluster::list_brokers;
use crate::drain::drain;
use crate::kafka_client::check_error;
use crate::table::{print_report, warn};

#[derive(Debug, Subcommand)]
pub enum BrokersCommand {
    /// Show all brokers, with their zones and states
    List(ReportArgs),
    /// Move everything off a broker, and wait until it can be stopped
    Drain {
        broker: BrokerId,
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Let the broker get partitions and replicas again
        #[arg(long)]
        cancel: bool,
        /// Print the result as JSON, and the progress on stderr
        #[arg(long)]
        json: bool,
    },
    /// Remove a stopped broker from the cluster. Its data directory can then no longer be used
    Remove {
        broker: BrokerId,
        #[command(flatten)]
        args: ChangeArgs,
    },
}

pub async fn run(command: BrokersCommand) -> anyhow::Result<()> {
    match command {
        BrokersCommand::List(args) => list_brokers(&args).await,
        BrokersCommand::Drain { broker, cluster, cancel, json } => drain(broker, cluster, cancel, json).await,
        BrokersCommand::Remove { broker, args } => remove(broker, args).await,
    }
}

/// The root shard rejects this for a broker that is alive, or that a shard needs for its majority.
async fn remove(broker: BrokerId, args: ChangeArgs) -> anyhow::Result<()> {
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
