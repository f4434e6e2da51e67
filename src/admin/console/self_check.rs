//! What only a broker itself can find. It is sent with the history, and `screens/findings.rs` joins those of all brokers.
//!
//! A new check is one more item of [`SelfChecker::findings`]. `milepost health` and the overview then show it. With
//! [`Finding::restore_risk`], so do the screen Recovery and the alert MilepostRestoreAtRisk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use milepost_base::config::{Config, StoreScope};
use milepost_base::runtime::now_ms;
use milepost_cluster::archive::Archive;
use milepost_cluster::dynamic_config::topic_class::may_use_journal;
use milepost_cluster::impairment::{ImpairmentMonitor, Resource};
use milepost_cluster::journal::Segments;
use milepost_cluster::metadata::{
    CONSUMER_OFFSETS, Cluster, RootState, SAFE_REPLICAS, Shard, TRANSACTION_STATE, Topic,
};
use milepost_cluster::replica::LocalShards;
use milepost_records::ingest::EarlyAcks;
use milepost_security::AuthorizerMode;
use milepost_storage::{BucketSetting, FencedStore, buckets};
use milepost_types::{FormatLevel, ShardId};
use serde::{Deserialize, Serialize};

use crate::console::html::units::count;
use crate::console::screens::Severity::{self, Critical, Info, Warning};
use crate::console::{Readiness, ReadinessState, shared_addresses};

/// In a title, this stands for the brokers that have the finding.
pub(super) const BROKERS: &str = "{brokers}";
const TOPICS_MAX: usize = 100;
const GROUP_ID_BYTES_SHOWN: usize = 255;
/// The backup of a journal segment begins its upload after 3 s.
const UPLOAD_TIME_MAX: Duration = Duration::from_secs(5);
/// Several renewals of the lease have failed.
const STORE_SILENCE_MAX: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SelfCheck {
    pub findings: Vec<Finding>,
    /// The ids of the keys in `archive_key_file`. The first one encrypts.
    pub archive_keys: Vec<u64>,
    pub store: StoreScope,
    pub unstored: Unstored,
    pub enforces_acls: bool,
    /// Some groups of each shard that may have lost its majority for good, according to the replica on this broker.
    pub stranded_groups: Vec<(ShardId, String)>,
}

/// The ages of the oldest acknowledged records that the bucket may lack.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Unstored {
    pub journal: Option<Duration>,
    pub early: Option<Duration>,
}

impl Unstored {
    pub fn is_overdue(self) -> bool {
        self.journal.max(self.early) > Some(UPLOAD_TIME_MAX)
    }
}

/// It has its own texts, so that brokers of other releases can show it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub severity: Severity,
    pub title: String,
    pub advice: String,
    /// Not in the texts, because a viewer may not see all of them.
    pub topics: Vec<String>,
    /// If a restore is affected, the label `kind` of `milepost_restore_risks`.
    pub risk: Option<String>,
}

impl Finding {
    pub fn new(severity: Severity, title: impl Into<String>, advice: &str) -> Finding {
        Finding { severity, title: title.into(), advice: advice.to_owned(), topics: Vec::new(), risk: None }
    }

    pub fn restore_risk(self, kind: &str) -> Finding {
        Finding { risk: Some(kind.to_owned()), ..self }
    }

    /// `None` without topics.
    fn about(self, topics: &[&Arc<Topic>]) -> Option<Finding> {
        let topics: Vec<String> = topics.iter().take(TOPICS_MAX).map(|topic| topic.name.clone()).collect();
        (!topics.is_empty()).then_some(Finding { topics, ..self })
    }
}

pub struct SelfChecker {
    pub config: Config,
    pub cluster: Cluster,
    pub shards: Arc<LocalShards>,
    pub readiness: Readiness,
    pub archive: Arc<Archive>,
    pub store: Arc<FencedStore>,
    pub segments: Arc<Segments>,
    pub early: Arc<EarlyAcks>,
    pub impairment: Arc<ImpairmentMonitor>,
}

impl SelfChecker {
    /// Blocks, but sends no request.
    pub(super) fn run(&self) -> SelfCheck {
        let journal = (self.segments.bytes() > 0).then(|| self.segments.oldest_age());
        let store = self.config.store_scope();
        SelfCheck {
            findings: self.findings(store),
            archive_keys: self.archive.key_ids(),
            store,
            unstored: Unstored { journal, early: self.early.oldest_age() },
            enforces_acls: self.config.authorizer.mode == AuthorizerMode::Acl,
            stranded_groups: self.stranded_groups(),
        }
    }

    fn stranded_groups(&self) -> Vec<(ShardId, String)> {
        let (view, mut found) = (self.cluster.view(), Vec::new());
        for shard in self.shards.all().into_iter().filter(|shard| view.is_shard_lost(shard.id)) {
            let (_, state) = shard.replica().applied();
            let ids = state.partitions().flat_map(|of| state.groups().in_slot(of.slot)).map(|(id, _)| id);
            found.extend(
                ids.filter(|id| id.len() <= GROUP_ID_BYTES_SHOWN).take(TOPICS_MAX).map(|id| (shard.id, id.clone())),
            );
        }
        found
    }

    fn findings(&self, store: StoreScope) -> Vec<Finding> {
        let view = self.cluster.view();
        let mut found = vec![
            self.early_records(),
            self.silent_store(),
            self.expiration_rule(),
            self.not_ready(),
            self.store_in_one_zone(&view),
            fragile_coordinators(&view),
            unbalanced_voters(&view),
            (store == StoreScope::Broker).then(|| self.store_on_broker(&view)),
        ];
        let shared = shared_addresses::find(&view).into_iter();
        found.extend(shared.map(|title| Some(Finding::new(Warning, title, shared_addresses::ADVICE))));
        if self.config.auto_restore {
            found.extend([no_archive(&view), journal_topics(&view), few_replicas(&view)]);
        }
        // An impaired broker has its own warning.
        let saturated =
            self.impairment.saturated().into_iter().filter(|_| view.impairment(self.config.broker_id).is_none());
        found.into_iter().flatten().chain(saturated.map(saturation)).collect()
    }

    fn early_records(&self) -> Option<Finding> {
        let title = format!("Acknowledged records are only in the memory of {BROKERS}.");
        let advice = "A restart loses them. They wait for the object store, or for the leader of their shard.";
        (self.early.oldest_age()? > UPLOAD_TIME_MAX).then(|| Finding::new(Critical, title, advice))
    }

    /// Without producers, no upload fails.
    fn silent_store(&self) -> Option<Finding> {
        let title = format!("Requests to the object store fail on {BROKERS}.");
        let advice = "`milepost config check --probe-store` with the settings of the broker shows the reason.";
        (self.store.is_unclaimed() || self.store.lease_age()? > STORE_SILENCE_MAX)
            .then(|| Finding::new(Critical, title, advice))
    }

    fn expiration_rule(&self) -> Option<Finding> {
        let mut counters = buckets(&*self.store).into_iter().filter_map(|bucket| bucket.store.request_counters());
        let title = "An expiration rule of the bucket will delete records that are in use.";
        let has_rule = counters.any(|counters| counters.observed().has(BucketSetting::ExpirationRule));
        has_rule.then(|| Finding::new(Critical, title, "Follow the runbook MilepostBucketExpiresObjects."))
    }

    /// The other states show as a broker that is down, or as a lost quorum.
    fn not_ready(&self) -> Option<Finding> {
        let ReadinessState::CatchingUp(reason) = self.readiness.state() else { return None };
        let title = format!("Broker {} is not ready: {reason}.", self.cluster.broker_id());
        Some(Finding::new(Warning, title, "Until it is, stop no other broker and replace no other disk."))
    }

    fn store_in_one_zone(&self, view: &RootState) -> Option<Finding> {
        let title = format!("The store is lost with zone {}.", self.config.store_zone()?);
        let advice = "A directory bucket is in one zone, with its records and the log archive. Use a regional bucket, \
                      or a directory bucket in each of three zones.";
        let has_one_zone = view.brokers().all(|broker| broker.zone == self.config.zone.as_deref().unwrap_or_default());
        Some(Finding::new(if has_one_zone { Info } else { Warning }, title, advice).restore_risk("store_in_one_zone"))
    }

    /// A single broker promises no more than that.
    fn store_on_broker(&self, view: &RootState) -> Finding {
        let severity = if self.config.auto_restore || view.brokers().count() > 1 { Warning } else { Info };
        let is_in_memory = self.config.store.all().any(|url| url.scheme() == "memory");
        let place = if is_in_memory { "process" } else { "data directory" };
        let advice =
            "It has all records and the log archive. A cluster that must survive this needs a bucket as its store.";
        Finding::new(severity, format!("The store is lost with the {place} of {BROKERS}."), advice)
            .restore_risk("store_on_broker")
    }
}

fn saturation(resource: Resource) -> Finding {
    let (severity, subject, advice) = match resource {
        Resource::Store => (
            Warning,
            "The link to the object store is saturated, or the store throttles,",
            "Producers are slowed down until their backlog is stored. If that lasts, add brokers to the zone, or raise the limits \
             of the link or the store.",
        ),
        Resource::Disk => {
            (Info, "The disk is saturated", "Its syncs delay commits. Use a faster disk, or add brokers.")
        }
        Resource::Cpu => (Info, "The processor is saturated", "All requests are delayed. Add cores or brokers."),
    };
    Finding::new(severity, format!("{subject} on {BROKERS}."), advice)
}

/// The internal topics that do not tolerate a failure, although the cluster has enough brokers.
pub(super) fn fragile_internal_topics(view: &RootState) -> Vec<&Arc<Topic>> {
    let topics = [CONSUMER_OFFSETS, TRANSACTION_STATE].into_iter().filter_map(|name| view.topic_by_name(name));
    topics.filter(|topic| has_few_voters(view, topic)).collect()
}

/// With fewer than three brokers, no topic can do better.
fn has_few_voters(view: &RootState, topic: &Topic) -> bool {
    view.brokers().count() >= SAFE_REPLICAS.into() && view.fewest_voters(topic) < SAFE_REPLICAS.into()
}

fn fragile_coordinators(view: &RootState) -> Option<Finding> {
    let title = "One failed broker can stop the groups or transactions of all topics.";
    let advice = if view.can_resize_shards() {
        "They were first used with fewer than three brokers. They get more replicas when three brokers run and do not drain."
    } else {
        "They were first used with fewer than three brokers. Run `milepost finalize-upgrade`, and they get more replicas."
    };
    Finding::new(Warning, title, advice).about(&fragile_internal_topics(view))
}

/// The other topics of such a shard have not chosen this risk, so it is more than the notice for zones.
fn unbalanced_voters(view: &RootState) -> Option<Finding> {
    let zones = BTreeSet::from_iter(view.brokers().map(|broker| &broker.zone));
    let has_grown = |shard: &Shard| {
        !shard.manually_placed && shard.voters.len() > SAFE_REPLICAS.max(shard.replication_factor).into()
    };
    let shards =
        view.shards().filter(|shard| zones.len() >= 3 && has_grown(shard) && !view.tolerates_zone_loss(&shard.voters));
    let shards = Vec::from_iter(shards.map(|shard| shard.id));
    let topics = view.live_topics().filter(|topic| !shards.is_empty() && topic.replication_factor > SAFE_REPLICAS);
    let topics = Vec::from_iter(topics.filter(|topic| topic.placement.iter().any(|shard| shards.contains(shard))));
    let title = "A raised replication factor makes other topics and groups depend on one zone.";
    let advice = "They share their voters, and half of these are in that zone. Run `milepost topics alter --replication-factor 3`.";
    Finding::new(Warning, title, advice).about(&topics)
}

fn no_archive(view: &RootState) -> Option<Finding> {
    let title = "No automatic restore is possible without the log archive.";
    let advice = "auto_restore needs format level 2, and milepost.archive.enable must not be false.";
    let is_off = view.format_level() < FormatLevel::SECOND || !view.is_archive_enabled();
    is_off.then(|| Finding::new(Warning, title, advice).restore_risk("auto_restore_archive"))
}

/// As in `restore/journal.rs`.
fn journal_topics(view: &RootState) -> Option<Finding> {
    let time = view.archive_head().map_or_else(now_ms, |head| head.segment.time);
    let topics = view.topics().filter(|topic| may_use_journal(view, topic) || view.is_changing_class(topic, time));
    let topics: Vec<_> = topics.filter(|topic| !topic.deleting).collect();
    let title = format!("No automatic restore is possible: {} may use the journal.", count(topics.len(), "topic"));
    let advice = "After a loss of disks the cluster waits for `milepost restore --accept-loss`. A topic counts until \
                  the log archive has a change from five minutes after it left the class journal or auto.";
    Finding::new(Warning, title, advice).restore_risk("auto_restore_journal").about(&topics)
}

fn few_replicas(view: &RootState) -> Option<Finding> {
    let topics: Vec<_> = view.topics().filter(|topic| has_few_voters(view, topic)).collect();
    let counted = count(topics.len(), "topic");
    let title =
        format!("One lost disk can start a restore of the whole cluster: {counted} with fewer than three replicas.");
    let advice = "Drain each broker before it loses its disk, or run `milepost topics alter --replication-factor 3`. A deleted topic counts \
                  until it is purged.";
    let finding = Finding::new(Warning, title, advice).restore_risk("auto_restore_replicas");
    finding.about(&topics)
}
