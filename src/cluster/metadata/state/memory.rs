//! The memory of the cluster metadata, and what an entry adds to it.

use std::collections::BTreeMap;

use milepost_security::{AclBinding, ScramCredential};
use milepost_shard::memory::{HeapBytes, PARTITION_BYTES, allocation_bytes, key_bytes, shared_entry_bytes, tree_bytes};
use milepost_types::{NodeId, TopicId};

use super::{DRAIN_CONFIG, RootState, Topic};
use crate::metadata::{
    Admission, ConfigResourceId, Configs, MirrorChange, MirrorSettings, MirrorTopic, NewTopic, QuotaEntity,
    QuotaEntityName, QuotaLimit, RootEntry, StateBudget, StateFull, StateKind, StateSize, is_internal,
};

/// Its entries in the indexes of the root shard and of another one.
const TOPIC_INDEX_BYTES: usize = 320;

/// Counts every partition, because a broker without a replica of its shard may have a subscription.
fn bare_topic_bytes(name: &str, partitions: usize) -> usize {
    shared_entry_bytes::<TopicId, Topic>() + TOPIC_INDEX_BYTES + 2 * key_bytes(name) + partitions * PARTITION_BYTES
}

pub(super) fn topic_bytes(topic: &Topic) -> usize {
    let assigned = topic.assigned_replicas.values().map(|nodes| allocation_bytes(size_of_val(&nodes[..])));
    let assigned = tree_bytes::<i32, Vec<NodeId>>(topic.assigned_replicas.len()) + assigned.sum::<usize>();
    bare_topic_bytes(&topic.name, topic.placement.len()) + assigned + topic.configs.heap_bytes()
}

fn resource_bytes(resource: &ConfigResourceId, configs: &Configs) -> usize {
    match resource {
        ConfigResourceId::Group(name) | ConfigResourceId::ClientMetrics(name) if !configs.is_empty() => {
            shared_entry_bytes::<ConfigResourceId, Configs>() + key_bytes(name) + configs.heap_bytes()
        }
        _ => configs.heap_bytes(),
    }
}

/// With all keys that an entity can have.
fn quota_bytes(entity: &QuotaEntity) -> usize {
    let names = [&entity.user, &entity.client_id, &entity.ip].map(|name| match name {
        Some(QuotaEntityName::Named(name)) => key_bytes(name),
        _ => 0,
    });
    let limits = tree_bytes::<String, QuotaLimit>(4) + 4 * 32;
    shared_entry_bytes::<QuotaEntity, BTreeMap<String, QuotaLimit>>() + limits + names.iter().sum::<usize>()
}

fn credential_bytes(user: &str, credential: &ScramCredential) -> usize {
    let ScramCredential { salt, stored_key, server_key, .. } = credential;
    let keys = salt.heap_bytes() + stored_key.heap_bytes() + server_key.heap_bytes();
    shared_entry_bytes::<String, ()>() + 2 * size_of::<ScramCredential>() + key_bytes(user) + keys
}

/// As the only ACL of its resource, in a list with room for four.
fn acl_bytes(acl: &AclBinding) -> usize {
    let names: [&str; 5] =
        [&acl.resource_name, &acl.resource_name, acl.principal.kind(), acl.principal.name(), &acl.host];
    shared_entry_bytes::<String, Vec<AclBinding>>()
        + allocation_bytes(4 * size_of::<AclBinding>())
        + names.into_iter().map(key_bytes).sum::<usize>()
}

fn mirror_bytes(name: &str, settings: &MirrorSettings) -> usize {
    shared_entry_bytes::<String, MirrorSettings>()
        + key_bytes(name)
        + settings.topics.heap_bytes()
        + settings.groups.heap_bytes()
}

impl RootState {
    /// Visits all topics, configs, quotas, users and ACLs.
    pub fn size(&self) -> StateSize {
        let mut size = StateSize::default();
        for topic in self.topics() {
            if topic.deleting {
                size[StateKind::DeletedTopics] += topic_bytes(topic);
            } else {
                size[StateKind::Topics] += topic_bytes(topic) - topic.configs.heap_bytes();
                size[StateKind::Configs] += topic.configs.heap_bytes();
            }
        }
        size[StateKind::Configs] += self.configs.iter().map(|(id, configs)| resource_bytes(id, configs)).sum::<usize>();
        size[StateKind::Quotas] = self.quotas.keys().map(quota_bytes).sum();
        size[StateKind::Users] = self.scram_credentials.iter().map(|(user, of)| credential_bytes(user, of)).sum();
        size[StateKind::Acls] = self.acls.iter().map(acl_bytes).sum();
        let mirrors = self.mirrors().map(|(name, mirror)| {
            let acls: usize = mirror.acls.iter().map(acl_bytes).sum();
            mirror_bytes(name, &mirror.settings) + acls + mirror.promoted_topics.heap_bytes()
        });
        let copies = self.mirror_topics().map(|(_, copy)| {
            shared_entry_bytes::<TopicId, MirrorTopic>() + copy.mirror.heap_bytes() + copy.end_offsets.heap_bytes()
        });
        size[StateKind::Mirrors] = mirrors.chain(copies).sum();
        size
    }

    /// Takes the memory that the entry adds from the budget. Entries that the cluster itself needs take none.
    ///
    /// # Errors
    /// The entry must not be proposed.
    pub(in crate::metadata) fn admit(&self, entry: &RootEntry, budget: &StateBudget) -> Result<(), StateFull> {
        let admit_new = |kind, bytes| budget.admit(kind, bytes, Admission::New);
        match entry {
            RootEntry::CreateTopic(new) | RootEntry::Mirror(MirrorChange::CreateTopic { topic: new, .. }) => {
                let NewTopic { name, partitions, configs, .. } = new;
                if is_internal(name) || self.topic_colliding_with(name).is_some() {
                    return Ok(());
                }
                admit_new(StateKind::Topics, bare_topic_bytes(name, (*partitions).max(0) as usize))?;
                admit_new(StateKind::Configs, configs.heap_bytes())
            }
            RootEntry::AddPartitions { topic, partitions, .. } => {
                let existing = self.topic(*topic).map_or(usize::MAX, |topic| topic.placement.len());
                admit_new(StateKind::Topics, ((*partitions).max(0) as usize).saturating_sub(existing) * PARTITION_BYTES)
            }
            RootEntry::AlterConfigs { resource, before, after } => {
                let admission = match resource {
                    // See `hidden_configs.rs`.
                    ConfigResourceId::Broker(id) if id.0 < 0 => return Ok(()),
                    // A drain relieves a broker whose memory is full.
                    ConfigResourceId::Broker(_) if before.get(DRAIN_CONFIG) != after.get(DRAIN_CONFIG) => return Ok(()),
                    ConfigResourceId::AllBrokers => return Ok(()),
                    ConfigResourceId::Group(_) | ConfigResourceId::ClientMetrics(_) if before.is_empty() => {
                        Admission::New
                    }
                    _ => Admission::Existing,
                };
                // A retention frees memory.
                let is_counted = |key: &String| !matches!(key.as_str(), "retention.ms" | "retention.bytes");
                let bytes = |configs: &Configs| {
                    resource_bytes(resource, &configs.clone().into_iter().filter(|(key, _)| is_counted(key)).collect())
                };
                let added = bytes(after).saturating_sub(bytes(before));
                budget.admit(StateKind::Configs, added, admission)
            }
            RootEntry::AlterQuotas { entity, changes } => {
                let is_new = !self.quotas.contains_key(entity) && changes.values().any(Option::is_some);
                admit_new(StateKind::Quotas, if is_new { quota_bytes(entity) } else { 0 })
            }
            RootEntry::AlterScramCredentials { changes, .. } => {
                let new = changes.iter().filter(|of| self.scram_credentials.get(&of.user, of.mechanism).is_none());
                admit_new(
                    StateKind::Users,
                    new.filter_map(|of| Some(credential_bytes(&of.user, of.credential.as_ref()?))).sum(),
                )
            }
            // A revocation must not wait for memory.
            RootEntry::Mirror(MirrorChange::ChangeAcls { deleted, .. }) if !deleted.is_empty() => Ok(()),
            RootEntry::ChangeAcls { created, .. } | RootEntry::Mirror(MirrorChange::ChangeAcls { created, .. }) => {
                admit_new(StateKind::Acls, created.iter().filter(|acl| !self.acls.contains(acl)).map(acl_bytes).sum())
            }
            RootEntry::Mirror(MirrorChange::Set { name, before: None, after: Some(settings) }) => {
                admit_new(StateKind::Mirrors, mirror_bytes(name, settings))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
#[path = "memory_test.rs"]
mod tests;
