//! Combines the cluster metadata with the findings of all brokers ([`MIRROR_STATUS`](milepost_base::rpc::MIRROR_STATUS)).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use bytes::Bytes;
use futures::future::join_all;
use milepost_base::rpc::{self, RpcResponse};
use milepost_base::runtime::now_ms;
use milepost_cluster::metadata::{Cluster, Mirror, MirrorState, MirrorTopic, RootState, Topic};
use milepost_security::{Operation, Permissions, Resource};
use milepost_types::{BrokerId, Timestamp, TopicId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::compare::limited;
use super::findings::{Findings, MirrorFindings, PollFindings, TopicFindings};
use super::requests::check_name;
use super::source::{Sources, text};
use super::{Comparison, MALFORMED, MirrorOptions, MirrorReport, MirrorsReport, TopicReport, TopicState};
use crate::status::{ClusterSnapshot, StatusClient, decode_response, encode_response};

const FINDINGS_TIMEOUT: Duration = Duration::from_secs(3);
/// Of a mirror, and of a topic.
const PROBLEMS_MAX: usize = 100;
const HIDDEN: &str = "details need the permission Alter on the cluster";

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum StatusRequest {
    /// Returns [`MirrorFindings`] by mirror.
    Findings,
    /// Returns the cluster id of this source, or why it is unreachable.
    Probe(String),
    /// Returns nothing. A response shows that the broker understands `!` in a pattern.
    Exclusions,
}

type BrokerFindings = (BrokerId, BTreeMap<String, MirrorFindings>);

/// Sends and handles [`StatusRequest`]s.
pub struct Reporter {
    pub(super) cluster: Cluster,
    pub(super) sources: Arc<Sources>,
    pub(super) findings: Arc<Findings>,
}

impl Reporter {
    pub(super) async fn handle_status(&self, body: Bytes) -> RpcResponse {
        match rmp_serde::from_slice(&body) {
            Ok(StatusRequest::Findings) => encode_response(&self.findings.all()),
            Ok(StatusRequest::Exclusions) => encode_response(&()),
            Ok(StatusRequest::Probe(name)) if check_name(&name).is_ok() => {
                let metadata = self.sources.open(&name, None).metadata(Some(&[])).await;
                encode_response(&metadata.map(|metadata| metadata.cluster_id).map_err(|e| text(&e)))
            }
            _ => RpcResponse::Rejected(MALFORMED.into()),
        }
    }

    pub(super) async fn call_brokers<T: DeserializeOwned>(
        &self,
        request: &StatusRequest,
        timeout: Duration,
    ) -> Vec<(BrokerId, anyhow::Result<T>)> {
        let body = Bytes::from(rmp_serde::to_vec(request).expect("writing to memory does not fail"));
        let (view, body) = (self.cluster.view(), &body);
        let calls = view.brokers().filter(|broker| broker.alive).map(|broker| async move {
            let response = self.cluster.node().call(broker.node, rpc::MIRROR_STATUS, body.clone(), timeout).await;
            let response = response.map_err(Into::into).and_then(decode_response);
            (broker.id, response.map_err(|e| anyhow!("it does not respond: {e}")))
        });
        join_all(calls.collect::<Vec<_>>()).await
    }

    /// Sends no request in a cluster without mirrors.
    pub async fn report(&self) -> MirrorsReport {
        let (mut findings, mut problems) = (Vec::new(), Vec::new());
        if may_have_findings(&self.cluster.view()) {
            for (broker, response) in self.call_brokers(&StatusRequest::Findings, FINDINGS_TIMEOUT).await {
                match response {
                    Ok(of_broker) => findings.push((broker, of_broker)),
                    Err(e) => problems.push(format!("broker {broker}: {e}")),
                }
            }
        }
        MirrorsReport { mirrors: combine(&self.cluster.view(), &findings), problems }
    }

    /// With the findings of this broker only. Those of the controller have the progress, and so `poll_age_seconds`.
    pub fn local_report(&self) -> Vec<MirrorReport> {
        combine(&self.cluster.view(), &[(self.cluster.broker_id(), self.findings.all())])
    }
}

fn may_have_findings(view: &RootState) -> bool {
    view.mirrors().next().is_some()
        || view.mirror_topics().any(|(_, copy)| !copy.is_applied || copy.unfinished_restore().is_some())
}

fn seconds_since(time: Timestamp) -> u64 {
    (now_ms().saturating_sub(time) / 1000).max(0) as u64
}

fn combine(view: &RootState, findings: &[BrokerFindings]) -> Vec<MirrorReport> {
    let mut topics: BTreeMap<&str, Vec<_>> = view.mirrors().map(|(name, _)| (name.as_str(), Vec::new())).collect();
    // A topic whose demotion was undone has nothing to do with mirrors.
    for (topic, copy) in view.mirror_topics().filter(|(_, copy)| !(copy.mirror.is_empty() && copy.is_writable())) {
        topics.entry(&copy.mirror).or_default().push((&**topic, &**copy));
    }
    let reports = topics.into_iter().map(|(name, mut topics)| {
        topics.sort_by_key(|(topic, _)| &topic.name);
        let findings = findings.iter().filter_map(|(broker, findings)| Some((*broker, findings.get(name)?)));
        mirror_report(name, view.mirror(name).map(|mirror| &**mirror), &topics, &findings.collect::<Vec<_>>())
    });
    reports.collect()
}

fn mirror_report(
    name: &str,
    mirror: Option<&Mirror>,
    topics: &[(&Topic, &MirrorTopic)],
    findings: &[(BrokerId, &MirrorFindings)],
) -> MirrorReport {
    let poll: Option<&PollFindings> =
        findings.iter().filter_map(|(_, of)| of.poll.as_ref()).max_by_key(|poll| poll.term);
    let mut problems: BTreeMap<Option<TopicId>, Vec<String>> = BTreeMap::new();
    for (topic, problem) in poll.into_iter().flat_map(PollFindings::all_problems) {
        problems.entry(topic).or_default().push(problem.clone());
    }
    for (broker, (topic, problem)) in
        findings.iter().flat_map(|(broker, of)| of.problems.iter().map(move |it| (broker, it)))
    {
        let known = problems.entry(*topic).or_default();
        if !known.contains(problem) {
            known.push(format!("broker {broker}: {problem}"));
        }
    }
    let mut take_problems = |topic| {
        let mut problems = problems.remove(&topic).unwrap_or_default();
        let omitted = problems.split_off(problems.len().min(PROBLEMS_MAX)).len();
        problems.extend((omitted > 0).then(|| format!("and {omitted} more problems")));
        problems
    };
    let settings = mirror.map(|mirror| &mirror.settings);
    let is_paused = settings.is_none_or(|settings| settings.is_paused);
    let topics = topics.iter().map(|(topic, copy)| {
        let found = poll.and_then(|poll| poll.topics.get(&topic.id)).cloned().unwrap_or_default();
        let skipped_records = findings.iter().filter_map(|(_, of)| of.skipped_records.get(&topic.id)).sum();
        let mut report = TopicReport { skipped_records, ..topic_report(topic, copy, found, is_paused) };
        report.problems.extend(take_problems(Some(topic.id)));
        report
    });
    MirrorReport {
        name: name.to_owned(),
        topics: topics.collect(),
        options: settings.map(|settings| MirrorOptions {
            topics: Some(settings.topics.clone()),
            groups: settings.groups.clone(),
            acls: Some(settings.copies_acls),
            bytes_per_second: settings.bytes_per_second,
            is_paused: Some(settings.is_paused),
        }),
        source_cluster_id: settings.map(|settings| settings.source_cluster_id.clone()),
        poll_age_seconds: poll.map(|poll| seconds_since(poll.polled_at)),
        group_offsets_age_seconds: poll
            .filter(|_| settings.is_some_and(|settings| settings.groups.is_some()))
            .map(|poll| seconds_since(poll.groups_read_at)),
        problems: take_problems(None),
        notes: limited(poll.into_iter().flat_map(|poll| &poll.notes).cloned()),
    }
}

/// `found` may be older than the state.
fn topic_report(topic: &Topic, copy: &MirrorTopic, found: TopicFindings, is_paused: bool) -> TopicReport {
    let mut report = TopicReport { name: topic.name.clone(), ..TopicReport::default() };
    report.state = match &copy.state {
        _ if !copy.is_applied => TopicState::Switching,
        MirrorState::Mirroring if is_paused && copy.restored_from.is_none() => TopicState::Paused,
        MirrorState::Mirroring if found.has_backlog || found.caught_up_at.is_none() || !topic.is_live() => {
            TopicState::Copying
        }
        MirrorState::Mirroring => TopicState::Mirroring,
        MirrorState::Failed(reason) => {
            report.problems.push(reason.clone());
            TopicState::Failed
        }
        MirrorState::Promoting(_) => {
            report.waiting_for = found.waiting_for;
            TopicState::Promoting
        }
        MirrorState::Promoted => {
            (report.late_writes, report.late_commits) = (found.late_writes, found.late_commits);
            TopicState::Promoted
        }
        MirrorState::ReadOnly => TopicState::ReadOnly,
    };
    if copy.is_copying() {
        (report.progress, report.groups) = (found.progress, found.groups);
        report.lag_seconds = found.caught_up_at.map(seconds_since);
    }
    report.end_offsets.clone_from(&copy.end_offsets);
    report.promoted_at = (!copy.end_offsets.is_empty()).then_some(copy.promoted_at);
    report
}

impl MirrorsReport {
    /// As [`Reporter::report`], from the brokers that have responded to a snapshot. Only brokers may request findings,
    /// so a command gets only the states in the cluster metadata.
    pub async fn read(snapshot: &ClusterSnapshot) -> MirrorsReport {
        let body = rmp_serde::to_vec(&StatusRequest::Findings).expect("writing to memory does not fail");
        let (body, root) = (&Bytes::from(body), &snapshot.root);
        let has_findings = matches!(snapshot.client, StatusClient::Broker(_)) && may_have_findings(root);
        let brokers = snapshot.statuses.keys().filter(|_| has_findings).filter_map(|id| root.broker(*id));
        let calls = brokers.map(|broker| async move {
            Some((broker.id, snapshot.client.call(broker, rpc::MIRROR_STATUS, body.clone()).await.ok()?))
        });
        let findings: Vec<BrokerFindings> = join_all(calls.collect::<Vec<_>>()).await.into_iter().flatten().collect();
        MirrorsReport { mirrors: combine(root, &findings), problems: Vec::new() }
    }

    /// Removes the topics and groups that the caller may not describe, and the texts that may name them.
    pub fn retain_visible(&mut self, permissions: &Permissions) {
        let is_operator = permissions.includes(Operation::Alter, Resource::Cluster);
        let may_describe = |resource: Resource| is_operator || permissions.includes(Operation::Describe, resource);
        let hide = |texts: &mut Vec<String>| {
            if !is_operator && !texts.is_empty() {
                *texts = vec![HIDDEN.to_owned()];
            }
        };
        for mirror in &mut self.mirrors {
            hide(&mut mirror.problems);
            hide(&mut mirror.notes);
            for options in mirror.options.iter_mut().filter(|_| !is_operator) {
                options.topics.iter_mut().chain(&mut options.groups).for_each(|text| "(hidden)".clone_into(text));
            }
            mirror.topics.retain(|topic| may_describe(Resource::Topic(&topic.name)));
            for topic in &mut mirror.topics {
                topic.groups.retain(|group, _| may_describe(Resource::Group(group)));
                topic.late_commits.retain(|group| may_describe(Resource::Group(group)));
                hide(&mut topic.waiting_for);
            }
        }
    }
}

impl Comparison {
    /// It names any topic, group or ACL of the source.
    pub(super) fn hidden() -> Comparison {
        Comparison {
            unknown: vec![format!("configs, groups and ACLs are not compared: {HIDDEN}")],
            ..Comparison::default()
        }
    }
}
