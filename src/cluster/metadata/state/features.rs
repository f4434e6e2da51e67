//! Root entries that change feature levels, and the rules of the format level.
//!
//! Registrations and changes of the level are entries of one log. So every registered broker supports the level at all
//! times, however a start and a change are interleaved.

use std::collections::BTreeMap;
use std::sync::Arc;

use milepost_types::{FormatLevel, FormatRange};

use crate::metadata::{FORMAT_FEATURE, RootRejection, RootResponse, RootState};

impl RootState {
    /// The level of a feature, if it was set explicitly.
    pub fn feature_level(&self, name: &str) -> Option<i16> {
        self.features.get(name).copied()
    }

    /// Increases with every feature update.
    pub fn features_epoch(&self) -> i64 {
        self.features_epoch
    }

    /// Nothing of a higher level may be written. It never decreases, so an outdated value is safe to use.
    pub fn format_level(&self) -> FormatLevel {
        self.feature_level(FORMAT_FEATURE.name).map_or(FormatLevel::FIRST, FormatLevel)
    }

    /// Checks whether the cluster may change to this format level. Brokers that are down count too, because they could
    /// not start again.
    ///
    /// # Errors
    /// The reason, with the action that the operator should take.
    pub fn check_format_level(&self, level: FormatLevel) -> Result<(), RootRejection> {
        let current = self.format_level();
        if level < current {
            return Err(RootRejection::FormatLevelLowered { current });
        }
        match self.brokers().find(|broker| !broker.format_levels.contains(level)) {
            Some(b) => Err(RootRejection::BrokerNotUpgraded { broker: b.id, level, supported: b.format_levels }),
            None => Ok(()),
        }
    }

    /// Checks whether a broker with these levels may register.
    pub(super) fn check_format_range(&self, supported: FormatRange) -> Result<(), RootRejection> {
        match self.feature_level(FORMAT_FEATURE.name).map(FormatLevel) {
            Some(level) if level > supported.max => Err(RootRejection::ReleaseTooOld { level, supported }),
            Some(level) if level < supported.min => Err(RootRejection::ReleaseTooNew { level, supported }),
            _ => Ok(()),
        }
    }

    /// A new cluster has the highest level of the broker that creates it, which is the first to register.
    pub(super) fn initialize_format_level(&mut self, supported: FormatRange) {
        self.features.entry(FORMAT_FEATURE.name.to_owned()).or_insert(supported.max.0);
    }

    pub(super) fn update_features(&mut self, levels: BTreeMap<String, i16>) -> RootResponse {
        if let Some(level) = levels.get(FORMAT_FEATURE.name)
            && let Err(rejection) = self.check_format_level(FormatLevel(*level))
        {
            return RootResponse::Rejected(rejection);
        }
        let was_first = self.format_level().is_first();
        self.features.extend(levels);
        if was_first && !self.format_level().is_first() {
            // The first level does not record which voter changes have started.
            self.shards.values_mut().for_each(|shard| Arc::make_mut(shard).record_start());
        }
        self.features_epoch += 1;
        RootResponse::Done
    }
}

#[cfg(test)]
mod tests {
    use milepost_raft::{LogPosition, NodeId, StateMachine};
    use milepost_types::BrokerId;

    use super::*;
    use crate::metadata::{FORMAT_LEVELS, RegistrationRequest, RootEntry, RootStateMachine, sample};

    fn range(min: i16, max: i16) -> FormatRange {
        FormatRange { min: FormatLevel(min), max: FormatLevel(max) }
    }

    /// The entries with which broker n, on node n, joins or restarts.
    fn start_entries(broker: i32, start_count: u64, format_levels: FormatRange) -> [RootEntry; 2] {
        let registration = RegistrationRequest {
            broker: BrokerId(broker),
            node: NodeId(broker as u64),
            start_count,
            format_levels,
            release: "1".repeat(1000),
            ..RegistrationRequest::default()
        };
        [RootEntry::AllocateNodeId { directory: broker.to_string() }, RootEntry::RegisterBroker(registration)]
    }

    fn rejection(response: RootResponse) -> Option<RootRejection> {
        if let RootResponse::Rejected(rejection) = response { Some(rejection) } else { None }
    }

    fn start(state: &mut RootState, broker: i32, levels: FormatRange) -> Option<RootRejection> {
        let start_count = state.broker(BrokerId(broker)).map_or(1, |broker| broker.start_count + 1);
        let [_, registered] = start_entries(broker, start_count, levels).map(|entry| state.apply(entry));
        rejection(registered)
    }

    fn set_level_entry(level: i16) -> RootEntry {
        let levels = [(FORMAT_FEATURE.name.to_owned(), level), ("other".to_owned(), level)];
        RootEntry::UpdateFeatures { levels: levels.into() }
    }

    fn set_level(state: &mut RootState, level: i16) -> Option<RootRejection> {
        rejection(state.apply(set_level_entry(level)))
    }

    #[test]
    fn a_new_cluster_has_the_highest_level_of_its_first_broker() {
        let mut state = RootState::default();
        assert_eq!(start(&mut state, 1, range(2, 3)), None);
        assert_eq!(start(&mut state, 2, range(1, 4)), None);
        let level = FormatLevel(3);
        assert_eq!(state.format_level(), level);
        let supported = range(1, 2);
        assert_eq!(start(&mut state, 3, supported), Some(RootRejection::ReleaseTooOld { level, supported }));
        let supported = range(4, 5);
        assert_eq!(start(&mut state, 3, supported), Some(RootRejection::ReleaseTooNew { level, supported }));
        assert_eq!(state.brokers().map(|broker| broker.release.len()).collect::<Vec<_>>(), [64, 64]);
    }

    #[test]
    fn the_level_rises_only_if_every_registered_broker_supports_it() {
        let (old, new, level) = (range(1, 1), range(1, 2), FormatLevel(2));
        let mut state = RootState::default();
        for (broker, levels) in [(1, old), (2, old), (3, new), (1, new), (2, new), (2, old)] {
            assert_eq!(start(&mut state, broker, levels), None);
        }
        let broker = BrokerId(2);
        let epoch = sample::stop(&mut state, broker);
        let not_upgraded = RootRejection::BrokerNotUpgraded { broker, level, supported: old };
        assert_eq!(set_level(&mut state, 2), Some(not_upgraded));
        assert_eq!((state.format_level(), state.feature_level("other")), (FormatLevel::FIRST, None));

        assert_eq!(state.apply(RootEntry::RemoveBroker { broker, epoch }), RootResponse::Done);
        assert_eq!(set_level(&mut state, 2), None);
        assert_eq!(state.format_level(), level);
        assert_eq!(start(&mut state, 1, old), Some(RootRejection::ReleaseTooOld { level, supported: old }));
        assert_eq!(set_level(&mut state, 1), Some(RootRejection::FormatLevelLowered { current: level }));
    }

    #[test]
    fn a_replica_stops_at_a_level_that_its_build_does_not_support() {
        let next = FORMAT_LEVELS.max.0 + 1;
        let machine = RootStateMachine::default();
        let apply = |entry: RootEntry| machine.apply(LogPosition::default(), entry.encode());
        for entry in [start_entries(1, 1, range(1, 1)), start_entries(1, 2, range(1, next))].concat() {
            apply(entry).unwrap();
        }
        let message = format!("the cluster has format level {next}");
        assert!(apply(set_level_entry(next)).unwrap_err().0.contains(&message));
        let mut snapshot = Vec::new();
        machine.snapshot()(&mut snapshot).unwrap();
        let restored = RootStateMachine::default().restore(LogPosition::default(), &mut &snapshot[..]);
        assert!(restored.unwrap_err().0.contains(&message));
    }
}
