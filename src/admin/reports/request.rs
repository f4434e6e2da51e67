//! The kinds of reports, and the permissions that they need.

use milepost_api::ReportError;
use milepost_security::Operation::{Describe, DescribeConfigs};
use milepost_security::{Permissions, Resource};
use milepost_types::{BrokerId, FormatLevel};
use milepost_wire::protocol::ErrorCode::{
    ClusterAuthorizationFailed, GroupAuthorizationFailed, TopicAuthorizationFailed,
};
use serde::{Deserialize, Serialize};

use crate::reports::ConnectionFilter;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReportRequest {
    Topics,
    DeletedTopics,
    Topic { name: String },
    Groups,
    Group { id: String },
    Cluster,
    Health,
    Cost,
    Settings,
    Drain { broker: BrokerId },
    Upgrade { level: Option<FormatLevel> },
    Connections(ConnectionFilter),
}

impl ReportRequest {
    pub(super) fn is_about_cluster(&self) -> bool {
        !matches!(self, Self::Topics | Self::DeletedTopics | Self::Topic { .. } | Self::Groups | Self::Group { .. })
    }

    /// Lists need no permission, because they are filtered.
    pub(super) fn authorize(&self, permissions: &Permissions) -> Result<(), ReportError> {
        let (operation, resource, code) = match self {
            Self::Topics | Self::DeletedTopics | Self::Groups => return Ok(()),
            Self::Topic { name } => (Describe, Resource::Topic(name), TopicAuthorizationFailed),
            Self::Group { id } => (Describe, Resource::Group(id), GroupAuthorizationFailed),
            Self::Settings => (DescribeConfigs, Resource::Cluster, ClusterAuthorizationFailed),
            _ => (Describe, Resource::Cluster, ClusterAuthorizationFailed),
        };
        if permissions.allows(operation, resource) {
            return Ok(());
        }
        Err(ReportError::new(code, format!("the permission {operation:?} on {resource:?} is required")))
    }
}
