use futures::FutureExt;
use milepost_security::{Operation, PatternType, PermissionType, Principal, ResourceType, ScramChange, ScramMechanism};
use milepost_types::BrokerId;

use super::*;
use crate::metadata::{CLAIMS, CONSUMER_OFFSETS, sample};

const LIMIT: usize = 100_000;

fn topic(n: u8, name: String) -> RootEntry {
    let id = sample::topic_id(n);
    let configs = Configs::new();
    RootEntry::CreateTopic(NewTopic {
        id,
        name,
        partitions: 3,
        replication_factor: 3,
        configs,
        assignments: Vec::new(),
    })
}

fn configs(resource: ConfigResourceId, name: &str) -> RootEntry {
    RootEntry::AlterConfigs { resource, before: Configs::new(), after: Configs::from([(name.into(), "true".into())]) }
}

/// The entry that adds the nth thing of a kind.
fn entry(kind: StateKind, n: u8) -> RootEntry {
    let name = format!("{n:0200}");
    match kind {
        StateKind::Topics => topic(n, name),
        StateKind::Configs => configs(ConfigResourceId::Group(name), "a"),
        StateKind::Quotas => RootEntry::AlterQuotas {
            entity: QuotaEntity { user: Some(QuotaEntityName::Named(name)), ..QuotaEntity::default() },
            changes: [("producer_byte_rate".to_owned(), Some(QuotaLimit::new(1.0)))].into(),
        },
        StateKind::Users => {
            let mechanism = ScramMechanism::Sha256;
            let credential = Some(ScramCredential::new(mechanism, b"password", vec![0; 32], 4096));
            RootEntry::AlterScramCredentials {
                changes: vec![ScramChange { user: name, mechanism, credential }],
                secret: None,
            }
        }
        StateKind::Acls => {
            let acl = AclBinding {
                resource_type: ResourceType::Topic,
                pattern_type: PatternType::Literal,
                resource_name: name,
                principal: Principal::user("alice"),
                host: "*".into(),
                operation: Operation::Read,
                permission: PermissionType::Allow,
            };
            RootEntry::ChangeAcls { created: vec![acl], deleted: Vec::new() }
        }
        _ => {
            let after = Some(MirrorSettings { topics: name.clone(), ..MirrorSettings::default() });
            RootEntry::Mirror(MirrorChange::Set { name, before: None, after })
        }
    }
}

/// Adds things of one kind until one is refused.
fn flood(kind: StateKind) -> (RootState, StateBudget) {
    let mut state = sample::cluster(&["a", "b", "c"]);
    let budget = StateBudget::default();
    budget.set_limit(LIMIT);
    let refusal = (1..=u8::MAX).find_map(|n| {
        let refusal = state.admit(&entry(kind, n), &budget).err();
        if refusal.is_none() {
            state.apply(entry(kind, n));
        }
        refusal
    });
    assert_eq!(refusal, Some(StateFull(kind)));
    (state, budget)
}

#[test]
fn each_kind_is_refused_at_the_limit_and_leaves_room_for_a_little_of_the_others() {
    use StateKind::{Acls, Configs, Mirrors, Quotas, Topics, Users};
    for kind in [Topics, Configs, Quotas, Users, Acls, Mirrors] {
        let (state, budget) = flood(kind);
        assert_eq!(state.size(), budget.usage().size, "the count finds what was admitted");
        assert!((LIMIT * 96 / 100..=LIMIT).contains(&state.size()[kind]), "{kind}");
        let other = if kind == Quotas { Users } else { Quotas };
        assert_eq!(state.admit(&entry(other, 1), &budget), Ok(()), "{kind}");
    }
}

#[test]
fn what_exists_can_be_repeated_or_changed_without_memory() {
    for kind in [StateKind::Topics, StateKind::Quotas, StateKind::Users, StateKind::Acls] {
        let (state, budget) = flood(kind);
        assert_eq!(state.admit(&entry(kind, 1), &budget), Ok(()), "{kind}");
    }
    let (state, budget) = flood(StateKind::Topics);
    let grow =
        |partitions| RootEntry::AddPartitions { topic: sample::topic_id(1), partitions, assignments: Vec::new() };
    assert_eq!(state.admit(&grow(3), &budget), Ok(()));
    assert_eq!(state.admit(&grow(20), &budget), Err(StateFull(StateKind::Topics)));
}

#[test]
fn the_entries_that_the_cluster_needs_are_never_refused() {
    let (state, budget) = flood(StateKind::Configs);
    let broker = || ConfigResourceId::Broker(BrokerId(0));
    assert_eq!(state.admit(&configs(broker(), "a"), &budget), Ok(()), "an existing resource");
    let mut size = StateSize::default();
    size[StateKind::Configs] = LIMIT;
    size[StateKind::Topics] = LIMIT;
    budget.recount(async { size }).now_or_never().unwrap();
    assert_eq!(state.admit(&configs(broker(), "a"), &budget), Err(StateFull(StateKind::Configs)));
    for entry in [
        configs(broker(), DRAIN_CONFIG),
        configs(CLAIMS, "a"),
        configs(ConfigResourceId::AllBrokers, "a"),
        configs(ConfigResourceId::Topic(TopicId::ZERO), "retention.ms"),
        topic(1, CONSUMER_OFFSETS.into()),
    ] {
        assert_eq!(state.admit(&entry, &budget), Ok(()), "{entry:?}");
    }
}

#[test]
fn a_copy_of_the_state_shares_the_quotas() {
    let (state, _) = flood(StateKind::Quotas);
    assert!(state.clone().quotas.ptr_eq(&state.quotas));
}
