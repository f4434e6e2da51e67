//! The controller's task for one mirror. Each poll starts from the source and from applied state, so a new controller
//! needs nothing from the previous one. A step that fails is reported, and does not stop the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use anyhow::Context;
use milepost_api::AdminService;
use milepost_base::runtime::now_ms;
use milepost_cluster::metadata::{MirrorState, MirrorTopic, RootState, Topic};
use milepost_types::TopicId;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::GroupState;
use super::acls::AclCopier;
use super::findings::{Findings, PollFindings};
use super::groups::Rounds;
use super::late_commits::FirstCommits;
use super::local_cluster::LocalCluster;
use super::local_groups::GroupClient;
use super::local_offsets::LocalLogs;
use super::progress::Progress;
use super::source::{Source, Sources, text};

/// The pause after a poll is ten times its duration, within these limits.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// During a promotion, and after a change of the mirror.
const SHORT_PAUSE: Duration = Duration::from_millis(500);

/// Shared by the pollers of all mirrors and terms.
pub(super) struct PollContext {
    pub local: Arc<LocalCluster>,
    pub logs: Arc<LocalLogs>,
    pub admin: Arc<AdminService>,
    pub sources: Arc<Sources>,
    pub groups: Arc<GroupClient>,
    pub acls: Arc<AclCopier>,
    pub findings: Arc<Findings>,
    /// Rounds of group offsets. A mirror may be deleted and created again in one term.
    pub round_count: AtomicU64,
}

pub(super) struct Poller<'a> {
    pub context: &'a PollContext,
    pub source: &'a Source,
    pub findings: PollFindings,
    pub progress: BTreeMap<TopicId, Progress>,
    pub rounds: Rounds,
    pub first_commits: FirstCommits,
    /// The last topic whose configs were compared, and the problems with the configs of all.
    pub configs_position: TopicId,
    pub config_problems: BTreeMap<TopicId, Vec<String>>,
}

/// A local topic of the mirror.
pub(super) type Copy = (Arc<Topic>, Arc<MirrorTopic>);

impl<'a> Poller<'a> {
    pub fn new(context: &'a PollContext, source: &'a Source, term: u64) -> Poller<'a> {
        Poller {
            context,
            source,
            findings: PollFindings { term, polled_at: now_ms(), groups_read_at: now_ms(), ..PollFindings::default() },
            progress: BTreeMap::new(),
            rounds: Rounds::continuing(&context.local.copies(&source.name, MirrorTopic::is_copying)),
            first_commits: FirstCommits::default(),
            configs_position: TopicId::ZERO,
            config_problems: BTreeMap::new(),
        }
    }

    pub async fn run(mut self) {
        let mut logged = BTreeSet::new();
        self.publish();
        loop {
            let (started, before) = (Instant::now(), self.context.local.cluster.view());
            if let Err(e) = self.poll().await {
                // The previous figures stay, and age.
                self.findings.problems = vec![text(&e)];
                self.findings
                    .topics
                    .values_mut()
                    .flat_map(|topic| topic.groups.values_mut())
                    .for_each(GroupState::expire);
            }
            let problems = self.findings.all_problems().map(|(topic, problem)| (topic, problem.clone()));
            let problems: BTreeSet<_> = problems.collect();
            for (topic, problem) in problems.difference(&logged) {
                warn!(mirror = self.source.name, ?topic, problem, "mirror has a problem");
            }
            logged = problems;
            self.publish();
            let due = Instant::now() + (10 * started.elapsed()).clamp(PAUSE_MIN, PAUSE_MAX);
            sleep(SHORT_PAUSE).await;
            while Instant::now() < due && !self.is_urgent(&before) {
                sleep(SHORT_PAUSE).await;
            }
        }
    }

    fn publish(&self) {
        self.context.findings.set_poll(&self.source.name, Some(self.findings.clone()));
    }

    fn is_urgent(&self, before: &RootState) -> bool {
        let (view, name) = (self.context.local.cluster.view(), &self.source.name);
        view.mirror(name).map(|mirror| &mirror.settings) != before.mirror(name).map(|mirror| &mirror.settings)
            || !view.changed_mirror_topics(before).is_empty()
            || view
                .mirror_topics()
                .any(|(_, copy)| copy.mirror == *name && matches!(copy.state, MirrorState::Promoting(_)))
    }

    async fn poll(&mut self) -> anyhow::Result<()> {
        let mirror =
            self.context.local.cluster.view().mirror(&self.source.name).context("the mirror is deleted")?.clone();
        let metadata = self.source.metadata(None).await?;
        let PollFindings { term, groups_read_at, .. } = self.findings;
        self.findings = PollFindings { term, groups_read_at, polled_at: now_ms(), ..PollFindings::default() };
        self.findings.notes.extend(self.context.sources.unknown_racks(&metadata));
        let mut groups = None;
        if !mirror.settings.is_paused {
            // Before the topics, so that none is readable without its denials.
            if mirror.settings.copies_acls {
                let notes = self.context.acls.copy_acls(self.source, &metadata).await.context("ACLs are not copied");
                let acls = notes.map(|notes| self.findings.notes.extend(notes));
                self.note(acls);
            }
            let topics = self.copy_topics(&mirror, &metadata).await;
            self.note(topics);
            let configs = self.copy_next_configs(&metadata).await;
            self.note(configs);
            // Before the end offsets, which then include all that the groups had read and written.
            groups = self.read_round(&mirror.settings, &metadata, &self.copies(MirrorTopic::is_copying)).await?;
        }
        self.measure_progress(&metadata).await;
        let late_writes = self.find_late_writes(&metadata).await;
        self.note(late_writes);
        if let Some(round) = &mut groups {
            let copied = self.copy_group_offsets(round).await;
            self.note(copied);
            let reconciled = self.reconcile_groups(&mirror.settings, &metadata, round).await;
            self.note(reconciled);
            self.findings.problems.extend(round.groups.errors.iter().map(|(_, error)| error.clone()));
            let hidden = self.source.hidden_groups(&metadata).await;
            self.findings.notes.splice(..0, hidden);
        }
        self.promote(&mirror.settings, groups.as_ref()).await;
        Ok(())
    }

    pub fn note(&mut self, result: anyhow::Result<()>) {
        self.findings.problems.extend(result.err().as_ref().map(text));
    }

    /// In the order of their ids.
    pub fn copies(&self, is_selected: impl Fn(&MirrorTopic) -> bool) -> Vec<Copy> {
        self.context.local.copies(&self.source.name, is_selected)
    }
}

impl LocalCluster {
    pub(super) fn copies(&self, mirror: &str, is_selected: impl Fn(&MirrorTopic) -> bool) -> Vec<Copy> {
        let view = self.cluster.view();
        let copies = view.mirror_topics().filter(|(_, copy)| copy.mirror == mirror && is_selected(copy));
        copies.map(|(topic, copy)| (topic.clone(), copy.clone())).collect()
    }
}

impl Drop for Poller<'_> {
    fn drop(&mut self) {
        self.context.findings.set_poll(&self.source.name, None);
    }
}
