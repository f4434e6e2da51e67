//! Root entries for configs, quotas and ACLs.

use std::collections::BTreeMap;
use std::sync::Arc;

use milepost_security::{AclBinding, AclStore, ScramStore};
use milepost_types::BrokerId;

use crate::metadata::RootState;
use crate::metadata::entry::{ConfigResourceId, Configs, QuotaEntity, QuotaLimit, RootRejection, RootResponse};
use crate::metadata::state::{StoredQuotas, uses_append_time_by_default};

/// See [`RootState::has_fixed_limits`].
pub(super) const CONFIG_BYTES_MAX: usize = 128 << 20;
/// Memory of a config in addition to its name and value.
const CONFIG_OVERHEAD_BYTES: usize = 64;
const ACLS_MAX: usize = 200_000;

/// The memory of these configs.
pub(super) fn bytes_of(configs: &Configs) -> usize {
    configs.iter().map(|(name, value)| name.len() + value.len() + CONFIG_OVERHEAD_BYTES).sum()
}

impl RootState {
    pub fn quotas(&self) -> &StoredQuotas {
        &self.quotas
    }

    pub fn acls(&self) -> &AclStore {
        &self.acls
    }

    pub fn scram_credentials(&self) -> &ScramStore {
        &self.scram_credentials
    }

    /// Increases with every quota change.
    pub fn quotas_version(&self) -> u64 {
        self.quotas_version
    }

    /// The configs of single brokers, also of removed ones. Takes no time for the configs of other resources.
    pub fn broker_configs(&self) -> Vec<(BrokerId, &Configs)> {
        let from_first = self.configs.range(ConfigResourceId::Broker(BrokerId(0))..);
        let brokers = from_first.map_while(|(resource, configs)| match resource {
            ConfigResourceId::Broker(id) => Some((*id, &**configs)),
            _ => None,
        });
        brokers.collect()
    }

    /// Configs can always become smaller.
    pub(super) fn has_room_for_configs(&self, added_bytes: usize) -> bool {
        !self.has_fixed_limits() || added_bytes == 0 || self.config_bytes + added_bytes <= CONFIG_BYTES_MAX
    }

    pub(super) fn alter_configs(
        &mut self,
        resource: ConfigResourceId,
        before: &Configs,
        after: Configs,
    ) -> RootResponse {
        let topic = match resource {
            ConfigResourceId::Topic(id) => match self.topics.get(&id) {
                Some(topic) if !topic.deleting => Some(id),
                _ => return RootResponse::Rejected(RootRejection::UnknownTopic),
            },
            _ => None,
        };
        let empty = Configs::new();
        let current = self.configs(&resource).unwrap_or(&empty);
        if *current == after {
            // A retry after a lost response.
            return RootResponse::Done;
        }
        if current != before {
            return RootResponse::Rejected(RootRejection::ConfigsChanged);
        }
        if !self.has_room_for_configs(bytes_of(&after).saturating_sub(bytes_of(before))) {
            return RootResponse::Rejected(RootRejection::TooManyConfigs);
        }
        self.config_bytes = self.config_bytes - bytes_of(before) + bytes_of(&after);
        self.note_journal_class([before, &after]);
        let default_append_time = uses_append_time_by_default(self.configs(&ConfigResourceId::AllBrokers));
        match topic {
            Some(id) => self.change_topic(id, |topic| {
                let previous_append_time = topic.append_time().unwrap_or(default_append_time);
                topic.configs = after;
                topic.append_time_version +=
                    u64::from(topic.append_time().unwrap_or(default_append_time) != previous_append_time);
            }),
            None => {
                if after.is_empty() {
                    self.configs.remove(&resource);
                } else {
                    self.configs.insert(resource, Arc::new(after));
                }
                if uses_append_time_by_default(self.configs(&ConfigResourceId::AllBrokers)) != default_append_time {
                    let affected = self.topics.values().filter(|topic| topic.append_time().is_none());
                    for id in affected.map(|topic| topic.id).collect::<Vec<_>>() {
                        self.change_topic(id, |topic| topic.append_time_version += 1);
                    }
                }
                RootResponse::Done
            }
        }
    }

    pub(super) fn alter_quotas(
        &mut self,
        entity: QuotaEntity,
        changes: BTreeMap<String, Option<QuotaLimit>>,
    ) -> RootResponse {
        let limits = Arc::make_mut(self.quotas.entry(entity.clone()).or_default());
        for (key, limit) in changes {
            match limit {
                Some(limit) => limits.insert(key, limit),
                None => limits.remove(&key),
            };
        }
        if limits.is_empty() {
            self.quotas.remove(&entity);
        }
        self.quotas_version += 1;
        RootResponse::Done
    }

    pub(super) fn change_acls(&mut self, created: Vec<AclBinding>, deleted: &[AclBinding]) -> RootResponse {
        if self.has_fixed_limits() && !created.is_empty() && self.acls.len() + created.len() > ACLS_MAX {
            return RootResponse::Rejected(RootRejection::TooManyAcls);
        }
        deleted.iter().for_each(|acl| self.acls.remove(acl));
        created.into_iter().for_each(|acl| self.acls.insert(acl));
        RootResponse::Done
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::{NewTopic, RootEntry, sample};

    #[test]
    fn topics_and_other_resources_share_the_limit_for_configs() {
        let mut state = sample::cluster(&["a", "b", "c"]);
        let half = Configs::from([("name".to_owned(), "v".repeat(CONFIG_BYTES_MAX / 2))]);
        let topic = sample::topic_id(1);
        let create = || {
            let configs = half.clone();
            let name = "t".to_owned();
            RootEntry::CreateTopic(NewTopic {
                id: topic,
                name,
                partitions: 1,
                replication_factor: 3,
                configs,
                assignments: Vec::new(),
            })
        };
        let alter = || RootEntry::AlterConfigs {
            resource: ConfigResourceId::AllBrokers,
            before: Configs::new(),
            after: half.clone(),
        };
        let rejected = RootResponse::Rejected(RootRejection::TooManyConfigs);
        assert_eq!(state.apply(create()), RootResponse::Topic(topic));
        assert_eq!(state.apply(alter()), rejected);
        state.apply(RootEntry::DeleteTopic { topic, epoch: Default::default() });
        state.apply(RootEntry::RemoveTopic { topic });
        assert_eq!(state.apply(alter()), RootResponse::Done);
        assert_eq!(state.apply(create()), rejected);
        // As after reading a snapshot.
        state.config_bytes = 0;
        state.rebuild_indexes();
        assert_eq!(state.config_bytes, bytes_of(&half));
    }
}
