//! Authorization of a console user. A page needs the same ACLs as the equivalent Kafka request.

use std::borrow::Cow;
use std::sync::Arc;

use axum::http::StatusCode;
use milepost_api::{AuditLog, RequestAudit};
use milepost_security::Operation::Describe;
use milepost_security::{Operation, Permissions, Resource};
use milepost_wire::protocol::ApiKey;
use milepost_wire::server::ClientConnection;

use crate::console::collector::urgency;
use crate::console::html::units::quoted;
use crate::console::screens::Failure;
use crate::mirror::MirrorsReport;
use crate::status::{GroupList, GroupReport};

#[derive(Clone)]
pub struct Viewer {
    /// `None` if the console has no login.
    pub user: Option<String>,
    /// False if each request has credentials.
    pub can_log_out: bool,
    pub permissions: Permissions,
    pub connection: Arc<ClientConnection>,
    /// Why private screens need a login, which the console does not have.
    pub(super) login_reason: Option<&'static str>,
    /// Private screens need a client certificate, which the console does not check.
    pub(super) lacks_certificate: bool,
    pub(super) log: Arc<AuditLog>,
}

impl Viewer {
    /// A denial is written to the audit log under `api`.
    pub fn require(&self, api: ApiKey, operation: Operation, resource: Resource<'_>) -> Result<(), Failure> {
        let audit = RequestAudit { log: self.log.clone(), connection: self.connection.clone(), client_id: None, api };
        if self.permissions.clone().with_log(Arc::new(audit)).allows(operation, resource) {
            return Ok(());
        }
        let detail =
            format!("It needs the permission {operation:?} on {:?} {}.", resource.kind(), quoted(resource.name()));
        Err(Failure::new(StatusCode::FORBIDDEN, "You may not see this page.", detail))
    }

    /// As [`Viewer::require`], for pages that need a login on a secured cluster: records, configs, users and ACLs.
    pub fn require_private(&self, api: ApiKey, operation: Operation, resource: Resource<'_>) -> Result<(), Failure> {
        if let Some(reason) = self.login_reason {
            let detail = format!("{reason}. Set console_login and console_keystore on this broker.");
            return Err(Failure::new(StatusCode::FORBIDDEN, "This page needs a console with login.", detail));
        }
        if self.lacks_certificate {
            let detail = "The listeners require one, and the console cannot check it. To accept the login alone, set \
                          allow_records_without_client_certificate on this broker.";
            return Err(Failure::new(StatusCode::FORBIDDEN, "This page needs a client certificate.", detail));
        }
        self.require(api, operation, resource)
    }

    /// Whether [`Viewer::require_private`] would succeed. For links.
    pub fn sees_private(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.login_reason.is_none() && !self.lacks_certificate && self.permissions.includes(operation, resource)
    }

    pub fn require_cluster(&self) -> Result<(), Failure> {
        self.require(ApiKey::DescribeCluster, Describe, Resource::Cluster)
    }

    pub fn sees_cluster(&self) -> bool {
        self.permissions.includes(Describe, Resource::Cluster)
    }

    pub fn sees_topic(&self, topic: &str) -> bool {
        self.permissions.includes(Describe, Resource::Topic(topic))
    }

    pub fn sees_group(&self, group: &str) -> bool {
        self.permissions.includes(Describe, Resource::Group(group))
    }

    pub fn group<'a>(&self, report: &'a GroupReport) -> VisibleGroup<'a> {
        let assigned = report.members.iter().flatten().flat_map(|member| member.assignment.keys());
        let is_whole = report.topics.iter().map(|lag| &lag.topic).chain(assigned).all(|topic| self.sees_topic(topic));
        let mut report = Cow::Borrowed(report);
        if !is_whole {
            report.to_mut().retain_visible(&self.permissions);
        }
        VisibleGroup { report, is_whole }
    }

    pub fn mirrors<'a>(&self, report: &'a MirrorsReport) -> Cow<'a, MirrorsReport> {
        let mut report = Cow::Borrowed(report);
        if !self.permissions.is_unrestricted() {
            report.to_mut().retain_visible(&self.permissions);
        }
        report
    }

    /// Ordered by the urgency of their visible lag.
    pub fn groups<'a>(&self, list: &'a GroupList) -> Vec<VisibleGroup<'a>> {
        let visible = list.groups.iter().filter(|group| self.sees_group(&group.group));
        let mut groups: Vec<_> = visible.map(|group| self.group(group)).collect();
        groups.sort_by(|a, b| (urgency(&a.report), &a.report.group).cmp(&(urgency(&b.report), &b.report.group)));
        groups
    }
}

/// A group without the topics that a viewer may not describe.
pub struct VisibleGroup<'a> {
    pub report: Cow<'a, GroupReport>,
    /// No topic is hidden. Only then may the viewer see the history of the lag, which is that of all topics.
    pub is_whole: bool,
}
