//! `milepost cost`: the cost of a running cluster by topic, or that of a planned one.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use milepost_admin::reports::{CostSample, ReportRequest};
use milepost_admin::status::{ClusterCost, cluster_cost};
use milepost_base::config::{Cloud, Prices};
use milepost_cluster::cost::model::{self, ClusterCosts, ClusterSpec};
use milepost_cluster::cost::{Dollars, LimitedProducer, MisalignedClient, SECONDS_PER_MONTH, TopicUsage, UNKNOWN_ZONE};
use milepost_types::StorageClass;
use serde::Serialize;

use crate::args::ClusterArgs;
use crate::limited_producers::format_limited;
use crate::report_client::read_report;
use crate::table::{bytes, print_report, table};

#[derive(Debug, Args)]
pub struct CostArgs {
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Seconds for which a running cluster is measured; 0 for the time since the start of each broker
    #[arg(long, default_value_t = 10, conflicts_with = "mb_per_second")]
    pub seconds: u16,
    /// Print JSON instead of tables
    #[arg(long)]
    pub json: bool,
    /// Compute the cost of a planned cluster whose producers write this much in total, after compression
    #[arg(long, value_parser = positive, help_heading = PLANNED, conflicts_with_all = ["bootstrap", "internal"])]
    pub mb_per_second: Option<f64>,
    #[command(flatten)]
    pub planned: PlannedArgs,
}

const PLANNED: &str = "Planned cluster";

#[derive(Debug, Args)]
#[command(next_help_heading = PLANNED)]
#[group(multiple = true, requires = "mb_per_second")]
pub struct PlannedArgs {
    /// Brokers in all zones
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pub brokers: u32,
    /// Zones with brokers and clients [default: 3, or the number of brokers if it is lower]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub zones: Option<u32>,
    /// Topics that are written to
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub topics: u32,
    /// Partitions of all topics [default: 16 for each topic]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub partitions: Option<u32>,
    /// How often each record is consumed
    #[arg(long, default_value_t = 1)]
    pub fan_out: u32,
    /// Consumers in all groups
    #[arg(long, default_value_t = 0)]
    pub group_members: u32,
    /// Size of the batches of producers. Without this flag, a light load has smaller ones, down to one record of 1 KB
    /// [default: 16]
    #[arg(long, value_parser = positive)]
    pub batch_kb: Option<f64>,
    /// Producers are idempotent
    #[arg(long)]
    pub idempotent: bool,
    /// The setting `puts_per_second` of each broker
    #[arg(long, default_value_t = 10.0, value_parser = positive)]
    pub puts_per_second: f64,
    /// The setting `object_bytes`
    #[arg(long, default_value_t = 7.34, value_parser = positive)]
    pub object_mb: f64,
    /// File with prices, as in the setting `prices_file` [default: list prices of the cloud]
    #[arg(long)]
    pub prices_file: Option<PathBuf>,
    /// The cloud whose list prices apply [default: aws]
    #[arg(long)]
    pub cloud: Option<Cloud>,
}

fn positive(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|number| (1e-6..=1e9).contains(number)).ok_or("must be a number from 0.000001 to 1e9")
}

/// JSON has all of them.
const CLIENTS_SHOWN_MAX: usize = 20;

/// Zonal storage needs this many zones.
const ZONAL_ZONES_MIN: f64 = 3.0;

/// The numbers of zones that an MSK cluster can have.
const MSK_ZONES: [f64; 2] = [2.0, 3.0];
const MSK: &str = "Amazon MSK";

pub async fn run(args: CostArgs) -> anyhow::Result<()> {
    if let Some(mb_per_second) = args.mb_per_second {
        let cloud = args.planned.cloud.unwrap_or(Cloud::Aws);
        let prices = cloud.list_prices().with_file(args.planned.prices_file.as_deref())?;
        let mut cluster = cluster_spec(mb_per_second, &args.planned)?;
        if args.planned.batch_kb.is_none() {
            cluster.batch_bytes = model::lingering_batch_bytes(&cluster);
        }
        let planned = planned_cost(cluster, cloud, &prices);
        return print_report(&planned, args.json, format_planned);
    }
    let sample = || read_report::<CostSample>(&args.cluster, ReportRequest::Cost);
    let earlier = if args.seconds > 0 { sample().await? } else { CostSample::default() };
    tokio::time::sleep(Duration::from_secs(args.seconds.into())).await;
    let CostSample { live_brokers, reports, limited_producers } = sample().await?;
    ensure!(!reports.is_empty(), "no broker has reported its cost");
    let measured = MeasuredCost { cost: cluster_cost(&live_brokers, &earlier.reports, &reports), limited_producers };
    print_report(&measured, args.json, |of| format_measured(&of.cost) + &format_limited(&of.limited_producers))
}

#[derive(Serialize)]
struct MeasuredCost {
    #[serde(flatten)]
    cost: ClusterCost,
    limited_producers: Vec<LimitedProducer>,
}

fn dollars(amount: f64) -> String {
    format!("{amount:.2}")
}

fn rate(bytes_per_second: f64) -> String {
    format!("{}/s", bytes(bytes_per_second as u64))
}

fn format_measured(cost: &ClusterCost) -> String {
    let mut text = format!(
        "The cluster costs ${:.2} a month at the rate of the last {:.0} s.",
        cost.dollars_per_month, cost.seconds
    );
    text.extend(cost.plan_dollars_per_month.map(|plan| format!(" The plan is ${plan:.2}.")));
    text.extend(cost.missing_brokers.iter().map(|broker| format!(" The part of broker {broker} is missing.")));
    let rows = cost.topics.iter().map(|topic| {
        let month = &topic.dollars_per_month;
        let amounts =
            [month.total(), month.put, month.get, month.storage, month.cross_zone + month.cross_zone_estimated];
        let sizes =
            [rate(topic.received_bytes_per_second), rate(topic.sent_bytes_per_second), bytes(topic.stored_bytes)];
        [topic.topic.clone()].into_iter().chain(amounts.map(dollars)).chain(sizes).collect()
    });
    let header = ["TOPIC", "$/MONTH", "PUT", "GET", "STORAGE", "CROSS-ZONE", "RECEIVED", "SENT", "STORED"];
    format!("{text}\n\n{}{}", table(&header, &rows.collect::<Vec<_>>()), format_misaligned(&cost.misaligned_clients))
}

/// A table after an empty line, or nothing if there are no such clients.
pub(super) fn format_misaligned(clients: &[MisalignedClient]) -> String {
    if clients.is_empty() {
        return String::new();
    }
    let rows = clients.iter().take(CLIENTS_SHOWN_MAX).map(|client| {
        vec![
            client.client_id.clone(),
            client.address.to_string(),
            client.client_zone.as_deref().unwrap_or(UNKNOWN_ZONE).to_owned(),
            client.broker_zone.clone(),
            rate(client.bytes_per_second),
            dollars(client.dollars_per_month),
            client.fix.clone(),
        ]
    });
    let header = ["MISALIGNED CLIENT", "ADDRESS", "ZONE", "BROKER ZONE", "TRAFFIC", "$/MONTH", "FIX"];
    let omitted = clients.len().saturating_sub(CLIENTS_SHOWN_MAX);
    let omitted = if omitted > 0 { format!("and {omitted} more (--json)\n") } else { String::new() };
    format!("\n{}{omitted}", table(&header, &rows.collect::<Vec<_>>()))
}

#[derive(Debug, Serialize)]
struct PlannedCost {
    cluster: ClusterSpec,
    systems: Vec<SystemCost>,
    /// In the regional bucket.
    storage_dollars_per_month_and_day_retained: f64,
    /// Each record becomes garbage twice: after object compaction, and after its retention.
    storage_dollars_per_month_and_day_of_restore_window: f64,
}

/// Traffic and requests.
#[derive(Debug, Serialize)]
struct SystemCost {
    system: &'static str,
    dollars_per_month: f64,
    by_kind: Dollars,
    dollars_per_gb: f64,
    per_second: ClusterCosts,
}

fn cluster_spec(mb_per_second: f64, args: &PlannedArgs) -> anyhow::Result<ClusterSpec> {
    let zones = args.zones.unwrap_or(args.brokers.min(3));
    let partitions = args.partitions.unwrap_or(args.topics.saturating_mul(16));
    ensure!(zones <= args.brokers, "--zones: each zone needs a broker");
    ensure!(args.topics <= partitions, "--partitions: each topic needs a partition");
    ensure!(args.batch_kb.unwrap_or(16.0) <= args.object_mb * 1e3, "--batch-kb: a batch must fit into an object");
    Ok(ClusterSpec {
        brokers: args.brokers.into(),
        zones: zones.into(),
        replication_factor: args.brokers.min(3).into(),
        topics: args.topics.into(),
        partitions: partitions.into(),
        bytes_per_second: mb_per_second * 1e6,
        batch_bytes: args.batch_kb.unwrap_or(16.0) * 1e3,
        idempotent: args.idempotent,
        flush_seconds: 1.0 / args.puts_per_second,
        object_bytes_max: args.object_mb * 1e6,
        group_members: args.group_members.into(),
        fan_out: args.fan_out.into(),
    })
}

fn planned_cost(cluster: ClusterSpec, cloud: Cloud, prices: &Prices) -> PlannedCost {
    let milepost = model::milepost_with_compaction(&cluster);
    let zonal = (cloud == Cloud::Aws && cluster.zones >= ZONAL_ZONES_MIN).then(|| milepost.with_copies(cluster.zones));
    // The journal needs a second broker as its backup.
    let journal = (cluster.brokers > 1.0).then(|| model::journal(&cluster));
    let price = |costs: &ClusterCosts| costs.usage(StorageClass::Regional).priced(prices).total();
    let auto = journal.map(|journal| if price(&journal) <= price(&milepost) { journal } else { milepost });
    let has_msk = cloud == Cloud::Aws && MSK_ZONES.contains(&cluster.zones);
    let msk = |follower_fetching: bool| has_msk.then(|| model::msk(&cluster, follower_fetching));
    let rack_aware = model::kafka_with_rack_aware_clients(&cluster);
    // Add new systems at the end: scripts may select a system of the JSON by its position.
    let systems = [
        ("Milepost", Some(milepost), StorageClass::Regional),
        ("Milepost, zonal buckets", zonal, StorageClass::Zonal),
        ("Apache Kafka", Some(model::kafka(&cluster, false)), StorageClass::Regional),
        ("Apache Kafka, follower fetching", Some(model::kafka(&cluster, true)), StorageClass::Regional),
        ("Milepost, class journal", journal, StorageClass::Regional),
        ("Milepost, class auto", auto, StorageClass::Regional),
        ("Apache Kafka, rack-aware clients", Some(rack_aware), StorageClass::Regional),
        (MSK, msk(false), StorageClass::Regional),
        ("Amazon MSK, follower fetching", msk(true), StorageClass::Regional),
    ];
    let monthly = |second: &TopicUsage| {
        let mut month = TopicUsage::default();
        month.add_scaled(second, SECONDS_PER_MONTH);
        month.priced(prices)
    };
    let systems = systems.into_iter().filter_map(|(system, costs, class)| {
        let per_second = costs?;
        let by_kind = monthly(&per_second.usage(class));
        let dollars_per_gb = by_kind.total() / (cluster.bytes_per_second * SECONDS_PER_MONTH / 1e9);
        Some(SystemCost { system, dollars_per_month: by_kind.total(), by_kind, dollars_per_gb, per_second })
    });
    let mut day_retained = TopicUsage::default();
    day_retained.regional.stored_byte_seconds = model::milepost(&cluster).uploaded_bytes * 86_400.0;
    let storage_dollars_per_month_and_day_retained = monthly(&day_retained).storage;
    PlannedCost {
        cluster,
        systems: systems.collect(),
        storage_dollars_per_month_and_day_retained,
        storage_dollars_per_month_and_day_of_restore_window: 2.0 * storage_dollars_per_month_and_day_retained,
    }
}

fn format_planned(planned: &PlannedCost) -> String {
    let rows = planned.systems.iter().map(|system| {
        let Dollars { put, get, cross_zone, .. } = system.by_kind;
        let amounts = [system.dollars_per_month, put, get, cross_zone].map(dollars);
        let rates = [format!("{:.5}", system.dollars_per_gb), format!("{:.1}", system.per_second.puts)];
        [system.system.to_owned()].into_iter().chain(amounts).chain(rates).collect()
    });
    let ClusterSpec { bytes_per_second, brokers, zones, .. } = planned.cluster;
    let is_traffic_free = planned.systems.iter().all(|system| system.by_kind.cross_zone == 0.0);
    let remark =
        if is_traffic_free { "No traffic between zones is charged, so Milepost saves only disks.\n" } else { "" };
    let has_msk = planned.systems.iter().any(|system| system.system == MSK);
    let msk_remark =
        if has_msk { "MSK does not charge for replication, so rack-aware clients pay no traffic there.\n" } else { "" };
    format!(
        "Requests and cross-zone traffic cost ${:.2} a month (MB/s: {}, brokers: {brokers}, zones: {zones}).\n\n{}\n\
         Each day of retention adds ${:.2} a month for storage.\n\
         Each day of the restore window adds ${:.2}; a new cluster has one day.\n\
         Not included: machines, Kafka's disks, log cleaning, replays.\n\
         Rack-aware clients fetch from followers, and produce without keys in their zone (KIP-1123).\n\
         {msk_remark}{remark}",
        planned.systems[0].dollars_per_month,
        bytes_per_second / 1e6,
        table(&["SYSTEM", "$/MONTH", "PUT", "GET", "CROSS-ZONE", "$/GB", "PUTS/S"], &rows.collect::<Vec<_>>()),
        planned.storage_dollars_per_month_and_day_retained,
        planned.storage_dollars_per_month_and_day_of_restore_window,
    )
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, FromArgMatches, Parser};

    use super::*;
    use crate::Cli;

    fn plan(flags: &[&str]) -> String {
        let matches = Cli::command().get_matches_from(["milepost", "cost", "--mb-per-second=50"].iter().chain(flags));
        let args = PlannedArgs::from_arg_matches(matches.subcommand_matches("cost").unwrap()).unwrap();
        let cloud = args.cloud.unwrap_or(Cloud::Aws);
        format_planned(&planned_cost(cluster_spec(50.0, &args).unwrap(), cloud, &cloud.list_prices()))
    }

    /// Dollars a month with the list prices of AWS.
    fn price(system: &str, mb_per_second: f64, flags: &[&str]) -> f64 {
        let matches = Cli::command().get_matches_from(["milepost", "cost", "--mb-per-second=1"].iter().chain(flags));
        let args = PlannedArgs::from_arg_matches(matches.subcommand_matches("cost").unwrap()).unwrap();
        let planned = planned_cost(cluster_spec(mb_per_second, &args).unwrap(), Cloud::Aws, &Cloud::Aws.list_prices());
        planned.systems.iter().find(|row| row.system == system).unwrap().dollars_per_month
    }

    #[test]
    fn msk_charges_only_the_traffic_of_clients() {
        assert_eq!(price(MSK, 50.0, &[]).round(), 3361.0);
        assert_eq!(price(MSK, 50.0, &["--fan-out=3"]).round(), 6723.0);
        assert_eq!(price(MSK, 50.0, &["--zones=2"]).round(), 2521.0);
        for fan_out in ["--fan-out=1", "--fan-out=3"] {
            assert_eq!(price("Amazon MSK, follower fetching", 50.0, &[fan_out]).round(), 1681.0);
        }
    }

    #[test]
    fn kafka_with_rack_aware_clients_pays_only_for_replication() {
        for fan_out in ["--fan-out=1", "--fan-out=3"] {
            assert_eq!(price("Apache Kafka, rack-aware clients", 50.0, &[fan_out]).round(), 5042.0);
        }
        assert_eq!(price("Apache Kafka, rack-aware clients", 50.0, &["--zones=1"]), 0.0);
    }

    #[test]
    fn the_traffic_of_msk_is_cheaper_at_light_load() {
        for (msk, below, above) in [(MSK, 7.0, 7.5), ("Amazon MSK, follower fetching", 14.5, 15.0)] {
            assert!(price(msk, below, &[]) < price("Milepost", below, &[]), "{msk}");
            assert!(price(msk, above, &[]) > price("Milepost", above, &[]), "{msk}");
        }
    }

    #[test]
    fn msk_is_listed_only_on_aws_with_two_or_three_zones() {
        assert!(plan(&[]).contains("MSK does not charge for replication"));
        for flag in ["--cloud=gcp", "--cloud=azure", "--zones=1"] {
            assert!(!plan(&[flag]).contains("MSK"), "{flag}");
        }
        assert!(!plan(&["--brokers=4", "--zones=4"]).contains("MSK"));
    }

    #[test]
    fn the_plans_in_docs_are_up_to_date() {
        let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/cost.md")).unwrap();
        for text in [plan(&[]), plan(&["--cloud=azure"])] {
            assert!(page.contains(&text), "{text}");
        }
    }

    #[test]
    fn auto_costs_as_much_as_the_journal_at_light_load_and_as_the_bucket_at_heavy_load() {
        let matches = Cli::command().get_matches_from(["milepost", "cost", "--mb-per-second=1"]);
        let args = PlannedArgs::from_arg_matches(matches.subcommand_matches("cost").unwrap()).unwrap();
        for (mb_per_second, is_journal_cheaper) in [(0.5, true), (50.0, false)] {
            let planned = planned_cost(cluster_spec(mb_per_second, &args).unwrap(), Cloud::Aws, &Prices::default());
            let [bucket, journal, auto] = [0, 4, 5].map(|row| planned.systems[row].dollars_per_month);
            assert_eq!((journal < bucket, auto), (is_journal_cheaper, journal.min(bucket)));
        }
        assert!(!plan(&["--brokers=1"]).contains("journal"));
    }

    #[test]
    fn only_a_planned_cluster_takes_a_cloud() {
        assert!(Cli::try_parse_from(["milepost", "cost"]).is_ok());
        assert!(Cli::try_parse_from(["milepost", "cost", "--cloud=gcp"]).is_err());
        assert!(plan(&["--cloud=gcp"]).contains("4201.57"));
    }
}
