//! Collects each kind of report.

use std::collections::BTreeMap;

use bytes::Bytes;
use milepost_api::ReportError;
use milepost_base::config::StoreScope;
use milepost_base::runtime;
use milepost_cluster::cost::{LimitedProducer, MisalignedClient};
use milepost_cluster::metadata::{ArchivePhase, RootState};
use milepost_security::{Operation, Permissions, Resource};
use milepost_types::{BrokerId, FormatLevel, Timestamp, with_causes};
use milepost_wire::protocol::ErrorCode;
use serde::{Deserialize, Serialize};

use crate::console::{Health, Histories};
use crate::reports::ReportRequest;
use crate::reports::drain::drain_status;
use crate::status::zone_loss::ZoneDependency;
use crate::status::{self, ClusterReport, ClusterSnapshot, CostReports};

#[derive(Serialize, Deserialize)]
pub struct Report<T> {
    /// Null if the topic, group or broker does not exist.
    pub content: T,
    /// Why live brokers have not responded. Only in reports on the cluster, because it has internal addresses.
    pub broker_errors: BTreeMap<BrokerId, String>,
}

#[derive(Serialize, Deserialize)]
pub struct ClusterOverview {
    #[serde(flatten)]
    pub report: ClusterReport,
    pub misaligned_clients: Vec<MisalignedClient>,
    pub zone_dependencies: Option<Vec<ZoneDependency>>,
    #[serde(default)]
    pub store_scope: StoreScope,
    #[serde(default)]
    pub limited_producers: Vec<LimitedProducer>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct CostSample {
    pub live_brokers: Vec<BrokerId>,
    pub reports: CostReports,
    #[serde(default)]
    pub limited_producers: Vec<LimitedProducer>,
}

#[derive(Serialize, Deserialize)]
pub struct DeletedTopics {
    pub topics: Vec<DeletedTopic>,
}

#[derive(Serialize, Deserialize)]
pub struct DeletedTopic {
    pub topic: String,
    pub id: String,
    pub partitions: usize,
    pub deleted_ms: Timestamp,
    pub kept_until_ms: Timestamp,
}

#[derive(Serialize, Deserialize)]
pub struct UpgradePlan {
    pub previous: FormatLevel,
    pub level: FormatLevel,
    /// The log archive is on, but has no restore point yet.
    pub awaits_archive: bool,
}

/// The JSON of a [`Report`], for a request that is authorized.
///
/// # Errors
/// The coordinator of the group does not respond, or the format level is not possible.
pub async fn collect(
    snapshot: &ClusterSnapshot,
    request: &ReportRequest,
    permissions: &Permissions,
) -> Result<Bytes, ReportError> {
    let errors = snapshot.errors.iter().filter(|_| request.is_about_cluster());
    let errors = errors.map(|(broker, error)| (*broker, with_causes(error))).collect();
    let sees_topic = |topic: &str| permissions.includes(Operation::Describe, Resource::Topic(topic));
    match request {
        ReportRequest::Topics => {
            let mut list = status::topic_list(snapshot, false).await;
            list.retain_visible(permissions);
            encode(list, errors).await
        }
        ReportRequest::DeletedTopics => encode(deleted_topics(&snapshot.root, permissions), errors).await,
        ReportRequest::Topic { name } => {
            let Some(topic) = snapshot.root.topic_by_name(name) else { return encode((), errors).await };
            let mut report = status::topic_report(snapshot, topic).await;
            report.retain_visible(permissions);
            encode((report, topic.live_partitions), errors).await
        }
        ReportRequest::Groups => {
            let mut list = status::group_list(snapshot).await;
            list.retain_visible(permissions);
            encode(list, errors).await
        }
        ReportRequest::Group { id } => {
            let report = status::group_report(snapshot, id).await;
            let mut report = report.map_err(|e| ReportError::new(ErrorCode::CoordinatorNotAvailable, e))?;
            report.iter_mut().for_each(|report| report.retain_visible(permissions));
            encode(report, errors).await
        }
        ReportRequest::Cluster => {
            let (costs, histories) = tokio::join!(status::cost_reports(snapshot), Histories::read(snapshot));
            let misaligned_clients = status::misaligned_clients(&costs);
            let store_scope = histories.store_scope();
            let (report, zone_dependencies) = (status::cluster_report(snapshot), snapshot.zone_dependencies());
            let limited_producers = histories.limited_producers(sees_topic);
            encode(
                ClusterOverview { report, misaligned_clients, zone_dependencies, store_scope, limited_producers },
                errors,
            )
            .await
        }
        ReportRequest::Health => encode(Health::collect(snapshot, permissions).await, errors).await,
        ReportRequest::Cost => {
            let (reports, histories) = tokio::join!(status::cost_reports(snapshot), Histories::read(snapshot));
            let limited_producers = histories.limited_producers(sees_topic);
            encode(CostSample { live_brokers: snapshot.live_brokers(), reports, limited_producers }, errors).await
        }
        ReportRequest::Settings => encode(status::settings_report(snapshot).await, errors).await,
        ReportRequest::Drain { broker } => encode(drain_status(snapshot, *broker).await, errors).await,
        ReportRequest::Upgrade { level } => encode(upgrade_plan(&snapshot.root, *level)?, errors).await,
        ReportRequest::Connections(_) => {
            Err(ReportError::new(ErrorCode::InvalidRequest, "each broker reports its own connections"))
        }
    }
}

/// In a blocking task, because a list may have a million offsets.
pub(super) async fn encode(
    content: impl Serialize + Send + 'static,
    broker_errors: BTreeMap<BrokerId, String>,
) -> Result<Bytes, ReportError> {
    match runtime::spawn_blocking(move || serde_json::to_vec(&Report { content, broker_errors })).await {
        Ok(Ok(json)) => Ok(json.into()),
        _ => Err(ReportError::new(ErrorCode::UnknownServerError, "the report cannot be encoded")),
    }
}

fn deleted_topics(root: &RootState, permissions: &Permissions) -> DeletedTopics {
    let topics = root.retained_topics().into_iter();
    let topics = topics.filter(|(topic, _)| permissions.includes(Operation::Describe, Resource::Topic(&topic.name)));
    let topics = topics.map(|(topic, deletion)| DeletedTopic {
        topic: topic.name.clone(),
        id: topic.id.to_string(),
        partitions: topic.placement.len(),
        deleted_ms: deletion.time,
        kept_until_ms: deletion.purge_time,
    });
    DeletedTopics { topics: topics.collect() }
}

fn upgrade_plan(root: &RootState, level: Option<FormatLevel>) -> Result<UpgradePlan, ReportError> {
    let previous = root.format_level();
    let level = level.or(root.brokers().map(|broker| broker.format_levels.max).max()).unwrap_or(previous);
    root.check_format_level(level).map_err(|e| ReportError::new(ErrorCode::InvalidUpdateVersion, e))?;
    let is_restorable = root.archive_head().is_some_and(|head| head.phase == ArchivePhase::Restorable);
    Ok(UpgradePlan { previous, level, awaits_archive: root.is_archive_enabled() && !is_restorable })
}
