//! Audit log entries for changes of the cluster metadata. The permission check names only the cluster.

use milepost_cluster::metadata::{ConfigResourceId, QuotaEntity, QuotaEntityName, RootEntry, RootResponse, RootState};
use milepost_security::AclBinding;
use tokio::time::Instant;

use crate::common::audit_log::{RequestAudit, cut};
use crate::common::quota_entity::{CLIENT_ID, IP, USER};
use crate::{AdminError, RequestContext};

impl RequestContext {
    /// Logs first: an entry may be committed although the client has disconnected, or its request has timed out.
    pub(crate) async fn log_and_propose(
        &self,
        entry: RootEntry,
        deadline: Instant,
    ) -> Result<RootResponse, AdminError> {
        let admin = &self.services.admin;
        log_entry(&self.audit, &admin.cluster.view(), &entry);
        admin.propose(entry, deadline).await
    }
}

/// Credentials and the values of configs may be secret, and are left out.
fn log_entry(audit: &RequestAudit, view: &RootState, entry: &RootEntry) {
    match entry {
        RootEntry::ChangeAcls { created, deleted } => {
            created.iter().for_each(|acl| log_acl(audit, "CreateAcl", acl));
            deleted.iter().for_each(|acl| log_acl(audit, "DeleteAcl", acl));
        }
        RootEntry::AlterScramCredentials { changes, .. } => {
            for change in changes {
                let operation = if change.credential.is_some() { "SetPassword" } else { "DeletePassword" };
                audit.log_details(operation, format!("User:{}", cut(&change.user)), change.mechanism.name().into());
            }
        }
        RootEntry::AlterConfigs { resource, before, after } => {
            for (key, _) in after.iter().filter(|(key, value)| before.get(*key) != Some(value)) {
                audit.log_details("SetConfig", config_resource(view, resource), cut(key));
            }
            for key in before.keys().filter(|key| !after.contains_key(*key)) {
                audit.log_details("DeleteConfig", config_resource(view, resource), cut(key));
            }
        }
        RootEntry::AlterQuotas { entity, changes } => {
            for (key, limit) in changes {
                match limit {
                    Some(limit) => audit.log_details("SetQuota", quota(entity), format!("{key}={}", limit.get())),
                    None => audit.log_details("DeleteQuota", quota(entity), key.clone()),
                }
            }
        }
        RootEntry::RemoveBroker { broker, epoch } => {
            audit.log_details("Unregister", format!("Broker:{broker}"), format!("epoch {}", epoch.0));
        }
        RootEntry::UpdateFeatures { levels } => {
            for (feature, level) in levels {
                audit.log_details("SetLevel", format!("Feature:{feature}"), format!("level {level}"));
            }
        }
        RootEntry::MoveShard { shard, to, .. } => {
            let brokers: Vec<i32> = to.iter().filter_map(|node| Some(view.broker_by_node(*node)?.id.0)).collect();
            audit.log_details("Move", format!("Shard:{shard}"), format!("to brokers {brokers:?}"));
        }
        RootEntry::CancelMove { shard } => audit.log_details("Move", format!("Shard:{shard}"), "cancelled".into()),
        _ => {}
    }
}

fn log_acl(audit: &RequestAudit, action: &str, acl: &AclBinding) {
    let (resource, details) = acl_fields(acl);
    audit.log_details(action, resource, details);
}

/// The resource and the details.
pub(super) fn acl_fields(acl: &AclBinding) -> (String, String) {
    let AclBinding { resource_type, pattern_type, resource_name, principal, host, operation, permission } = acl;
    let (principal, host) = (cut(&principal.to_string()), cut(host));
    let details = format!("{permission:?} {operation:?}, {pattern_type:?}, for {principal:?} from {host:?}");
    (format!("{resource_type:?}:{}", cut(resource_name)), details)
}

fn config_resource(view: &RootState, resource: &ConfigResourceId) -> String {
    match resource {
        ConfigResourceId::Topic(id) => {
            format!("Topic:{}", view.topic(*id).map_or_else(|| id.to_string(), |topic| topic.name.clone()))
        }
        ConfigResourceId::Broker(id) => format!("Broker:{id}"),
        ConfigResourceId::AllBrokers => "Broker:<default>".to_owned(),
        ConfigResourceId::Group(id) => format!("Group:{}", cut(id)),
        ConfigResourceId::ClientMetrics(name) => format!("ClientMetrics:{}", cut(name)),
    }
}

fn quota(entity: &QuotaEntity) -> String {
    let parts = [(USER, &entity.user), (CLIENT_ID, &entity.client_id), (IP, &entity.ip)];
    let parts = parts.into_iter().filter_map(|(kind, name)| match name.as_ref()? {
        QuotaEntityName::Default => Some(format!("{kind}=<default>")),
        QuotaEntityName::Named(name) => Some(format!("{kind}={:?}", cut(name))),
    });
    format!("Quota:{}", parts.collect::<Vec<_>>().join(","))
}
