//! Compares configs, group offsets and ACLs with the source as it is now. Runs on the broker that gets the request, and
//! changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use milepost_cluster::metadata::{Mirror, MirrorState};
use milepost_security::{AclBinding, ResourceType};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use super::acl_plan::{is_for_any, writers};
use super::acl_scope::{Acls, Resources, implies, named};
use super::acls::AclCopier;
use super::group_states::group_states;
use super::local_cluster::LocalCluster;
use super::local_groups::GroupClient;
use super::poll::Copy;
use super::source::{Source, SourceMetadata, Sources, text};
use super::source_groups::{group_selection, local_ids};
use super::topics::matching;
use super::{Comparison, GroupState, MirrorReport, NamePattern};

/// Below the time that a command waits for a response.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(20);
/// For all mirrors of a report.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);
/// For each of configs, groups and ACLs.
const LINES_MAX: usize = 100;

/// What is compared.
struct Subject<'a> {
    source: &'a Source,
    metadata: &'a SourceMetadata,
    mirror: &'a Mirror,
    copies: &'a [Copy],
}

/// Counts those above [`LINES_MAX`].
pub(super) fn limited(lines: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut lines = lines.into_iter().fuse();
    let mut first: Vec<String> = lines.by_ref().take(LINES_MAX).collect();
    let omitted = lines.count();
    first.extend((omitted > 0).then(|| format!("and {omitted} more")));
    first
}

pub(super) async fn until<T>(deadline: Instant, task: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    timeout_at(deadline, task).await.unwrap_or_else(|_| Err(anyhow!("there is no response in time")))
}

impl Comparison {
    fn add(&mut self, subject: &str, result: anyhow::Result<Comparison>) {
        match result {
            Ok(part) => {
                self.differences.extend(limited(part.differences));
                self.unknown.extend(limited(part.unknown));
                self.groups.extend(part.groups);
            }
            Err(e) => self.unknown.push(format!("{subject} are not compared: {}", text(&e))),
        }
    }
}

/// Compares copies with their source.
pub(super) struct Comparer {
    pub local: Arc<LocalCluster>,
    pub sources: Arc<Sources>,
    pub groups: Arc<GroupClient>,
    pub acls: Arc<AclCopier>,
    pub comparisons: Semaphore,
}

impl Comparer {
    pub(super) async fn compare(&self, name: &str, pattern: &NamePattern) -> Comparison {
        let mut all = Comparison::default();
        if let Err(e) = self.compare_into(name, pattern, &mut all).await {
            all.add("configs, groups and ACLs", Err(e));
        }
        all
    }

    async fn compare_into(&self, name: &str, pattern: &NamePattern, all: &mut Comparison) -> anyhow::Result<()> {
        let deadline = Instant::now() + COMPARISON_TIMEOUT;
        let _permit = until(deadline, async { Ok(self.comparisons.acquire().await?) }).await?;
        let (mirror, source) = self.sources.source_of(name)?;
        let metadata = until(deadline, source.metadata(None)).await?;
        let mut copies = self.local.copies(name, |_| true);
        copies.retain(|(topic, _)| pattern.matches(&topic.name));
        all.add("topics", compare_topics(&metadata, &mirror, pattern, &mut copies));
        let subject = Subject { source: &source, metadata: &metadata, mirror: &mirror, copies: &copies };
        all.add("configs", until(deadline, self.compare_configs(&subject)).await);
        all.add("groups", until(deadline, self.compare_groups(&subject, &|_| true)).await);
        let groups: BTreeSet<String> = all.groups.values().flat_map(BTreeMap::keys).cloned().collect();
        all.add("ACLs", until(deadline, self.compare_acls(&subject, &groups)).await);
        Ok(())
    }

    async fn compare_configs(&self, subject: &Subject<'_>) -> anyhow::Result<Comparison> {
        let names: Vec<&str> = subject.copies.iter().map(|(topic, _)| topic.name.as_str()).collect();
        let described = subject.source.describe_configs(subject.metadata, &names).await?;
        let (view, mut result) = (self.local.cluster.view(), Comparison::default());
        for ((topic, _), configs) in subject.copies.iter().zip(described) {
            match configs {
                Ok(configs) => {
                    let differences = configs.differences(&topic.configs, self.local.resolver(&view));
                    result.differences.extend(differences.iter().map(|line| format!("topic {}: {line}", topic.name)));
                }
                Err(e) => result.add(&format!("the configs of {}", topic.name), Err(e)),
            }
        }
        Ok(result)
    }

    /// The result is only valid for the groups that are read.
    async fn compare_groups(
        &self,
        Subject { source, metadata, mirror, copies }: &Subject<'_>,
        is_read: &(dyn Fn(&str) -> bool + Sync),
    ) -> anyhow::Result<Comparison> {
        let ids = local_ids(metadata, copies);
        let mut theirs = source.read_groups(metadata, &ids, is_read).await;
        theirs.errors.extend(source.hidden_groups(metadata).await.map(|reason| (None, reason)));
        let mut ours = self.groups.local_groups(&ids.values().copied().collect()).await?;
        self.groups.add_share_groups(&mut ours, &theirs).await?;
        let names: BTreeMap<_, _> = ids.iter().map(|(name, id)| (*id, name)).collect();
        let is_selected = group_selection(&mirror.settings)?;
        let mut result = Comparison::default();
        for ((group, topic), found) in group_states(&theirs, &ours) {
            result.groups.entry(names[&topic].clone()).or_default().insert(group.clone(), found.state);
            let reason = match found.state {
                GroupState::Local => "it has committed in both clusters",
                _ if is_selected(group) => "the mirror has not copied that",
                _ => "--groups does not select it",
            };
            result
                .differences
                .extend(found.difference.map(|pair| format!("{}: {reason}", pair.describe(group, names[&topic]))));
        }
        result
            .differences
            .extend(theirs.active.iter().map(|group| format!("group {group:?} has members at the source")));
        result.unknown.extend(theirs.errors.into_iter().map(|(_, error)| error));
        Ok(result)
    }

    /// Those that apply to the topics, to their groups, and to the transactional ids of their producers.
    async fn compare_acls(&self, subject: &Subject<'_>, groups: &BTreeSet<String>) -> anyhow::Result<Comparison> {
        // Without an authorizer, everybody has had all rights.
        let Some((theirs, unknown)) = subject.source.describe_acls(subject.metadata).await? else {
            return Ok(Comparison::default());
        };
        let ours: Acls = self.local.cluster.view().acls().iter().cloned().collect();
        let topics = subject.copies.iter().map(|(topic, _)| Resources::one(ResourceType::Topic, &topic.name));
        let resources: BTreeSet<_> =
            topics.chain(groups.iter().map(|id| Resources::one(ResourceType::Group, id))).collect();
        let producers = writers(&theirs, &resources);
        let lacks = |acls: &Acls, acl: &AclBinding| match acl.resource_type {
            _ if implies(acls, acl) => false,
            ResourceType::TransactionalId => is_for_any(acl, &producers),
            _ => Resources::of(acl).among(&resources).any(|one| !implies(acls, &one.with(acl))),
        };
        let mut differences = Vec::from_iter(self.acls.unenforced_acls().filter(|_| !theirs.is_empty()));
        differences
            .extend(ours.iter().filter(|acl| lacks(&theirs, acl)).map(|acl| format!("{} is only here", named(acl))));
        differences
            .extend(theirs.iter().filter(|acl| lacks(&ours, acl)).map(|acl| format!("{} is missing here", named(acl))));
        Ok(Comparison { differences, unknown, ..Comparison::default() })
    }

    /// A report has the states of the last poll. Afterwards, a group is only `equal` if it still is.
    pub(super) async fn confirm_equal_groups(&self, reports: &mut [MirrorReport]) {
        let deadline = Instant::now() + CONFIRMATION_TIMEOUT;
        let confirmations: Vec<_> = reports.iter_mut().map(|report| self.confirm(report, deadline)).collect();
        futures::future::join_all(confirmations).await;
    }

    async fn confirm(&self, report: &mut MirrorReport, deadline: Instant) {
        let states = report.topics.iter().flat_map(|topic| &topic.groups);
        let equal: BTreeSet<String> =
            states.filter(|(_, state)| **state == GroupState::Equal).map(|(id, _)| id.clone()).collect();
        if equal.is_empty() {
            return;
        }
        let comparison = until(deadline, async {
            let _permit = self.comparisons.acquire().await?;
            let (mirror, source) = self.sources.source_of(&report.name)?;
            let metadata = source.metadata(None).await?;
            let copies = self.local.copies(&report.name, |copy| copy.is_copying());
            let subject = Subject { source: &source, metadata: &metadata, mirror: &mirror, copies: &copies };
            self.compare_groups(&subject, &|id| equal.contains(id)).await
        });
        let comparison = comparison.await;
        let mut current = comparison.map(|found| found.groups).unwrap_or_else(|e| {
            report.problems.push(format!("groups are not compared, and count as behind: {}", text(&e)));
            BTreeMap::new()
        });
        for topic in &mut report.topics {
            topic.groups.values_mut().for_each(GroupState::expire);
            topic.groups.extend(current.remove(&topic.name).into_iter().flatten().filter(|(id, _)| equal.contains(id)));
        }
    }
}

/// Removes the copies whose topics the source does not show.
fn compare_topics(
    metadata: &SourceMetadata,
    mirror: &Mirror,
    pattern: &NamePattern,
    copies: &mut Vec<Copy>,
) -> anyhow::Result<Comparison> {
    let mut result = Comparison::default();
    let known: BTreeSet<&str> = copies.iter().map(|(topic, _)| topic.name.as_str()).collect();
    for name in matching(metadata, &NamePattern::parse(&mirror.settings.topics)?) {
        if pattern.matches(name) && !known.contains(name) && !mirror.promoted_topics.contains(name) {
            result.differences.push(format!("topic {name} of the source has no copy"));
        }
    }
    let ids = local_ids(metadata, copies);
    for (topic, copy) in copies.iter() {
        if let MirrorState::Failed(reason) = &copy.state {
            result.differences.push(format!("topic {} has failed: {reason}", topic.name));
        }
        if !ids.contains_key(&topic.name) {
            result.unknown.push(format!("topic {} is not compared: the source does not show it", topic.name));
        }
    }
    copies.retain(|(topic, _)| ids.contains_key(&topic.name));
    Ok(result)
}
