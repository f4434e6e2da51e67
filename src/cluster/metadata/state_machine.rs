use std::io::{self, BufReader, Read, Write};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, RwLock};

use bytes::Bytes;
use milepost_raft::{LogPosition, StateMachine, StateMachineError, WriteSnapshot};
use milepost_types::{FormatLevel, FormatVersions};

use crate::metadata::format_level::check_readable;
use crate::metadata::service_epoch::{ServiceEpoch, Stamp};
use crate::metadata::{CLAIMS, ConfigResourceId, RootEntry, RootResponse, RootState};

const SNAPSHOT_VERSIONS: FormatVersions = FormatVersions(&[
    (6, FormatLevel::FIRST),
    (7, FormatLevel::SECOND),
    (8, FormatLevel::FIFTH),
    #[cfg(feature = "test-format-level")]
    (255, FormatLevel::TEST),
]);

/// The state machine of the root shard. Readers get the applied state without copying it.
#[derive(Default)]
pub struct RootStateMachine {
    state: RwLock<Arc<RootState>>,
    /// Of the last entry in the state. Written under its lock.
    index: AtomicU64,
    /// Of the last entry that may have changed a serving broker. Also written under that lock.
    serving_index: AtomicU64,
    /// The same without snapshots, which may hide a change. So all brokers that apply this entry count it as a change.
    change_index: AtomicU64,
    /// Ends under that lock too. So the epoch has ended before a stamp can have the index of the entry that ends it.
    pub(crate) service_epoch: ServiceEpoch,
}

impl RootStateMachine {
    pub fn view(&self) -> Arc<RootState> {
        self.state.read().expect("no writer panics").clone()
    }

    /// The applied index, and the state at this index.
    pub fn applied(&self) -> (u64, Arc<RootState>) {
        let state = self.state.read().expect("no writer panics");
        (self.index.load(Relaxed), state.clone())
    }

    /// The state, and the index since which it has had the same serving brokers.
    pub fn serving(&self) -> (u64, Arc<RootState>) {
        let state = self.state.read().expect("no writer panics");
        (self.serving_index.load(Relaxed), state.clone())
    }

    pub fn stamp(&self) -> Stamp {
        let _state = self.state.read().expect("no writer panics");
        Stamp { applied: self.index.load(Relaxed), change: self.change_index.load(Relaxed) }
    }

    /// Whether a request with this stamp may be executed.
    pub fn accepts(&self, received: Stamp) -> bool {
        self.service_epoch.accepts(self.serving_index.load(Relaxed), received)
    }

    /// # Errors
    /// The snapshot is damaged or has an unknown version.
    pub fn read_snapshot(snapshot: impl Read) -> Result<RootState, StateMachineError> {
        let mut snapshot = BufReader::new(snapshot);
        let mut version = [0];
        snapshot.read_exact(&mut version).map_err(|e| StateMachineError(e.to_string()))?;
        if !SNAPSHOT_VERSIONS.contains(version[0]) {
            return Err(StateMachineError(format!(
                "the cluster metadata has snapshot version {}, which this build does not support: use the release that \
                 the brokers run",
                version[0]
            )));
        }
        let mut state: RootState = rmp_serde::from_read(snapshot).map_err(|e| StateMachineError(e.to_string()))?;
        state.rebuild_indexes();
        Ok(state)
    }
}

pub fn write_state(state: &RootState, out: &mut dyn Write) -> io::Result<()> {
    out.write_all(&[SNAPSHOT_VERSIONS.at(state.format_level())])?;
    rmp_serde::encode::write(out, state).map_err(io::Error::other)
}

/// Stops the replica before the first entry of a level that this build does not support. This happens to a broker that
/// was down when the level was raised, and starts with an older release while it cannot reach the leader.
fn check_format_level(state: &RootState) -> Result<(), StateMachineError> {
    check_readable(state.format_level()).map_err(|e| StateMachineError(e.to_string()))
}

/// A restore relies on all brokers having the same result (`service_epoch.rs`). So another one needs a new format level.
pub(super) fn may_change_serving_brokers(entry: &RootEntry) -> bool {
    match entry {
        RootEntry::AlterConfigs { resource: CLAIMS, .. } => false,
        // Drains and impairments.
        RootEntry::AlterConfigs { resource: ConfigResourceId::Broker(_) | ConfigResourceId::AllBrokers, .. }
        | RootEntry::SetServing { .. }
        | RootEntry::RegisterBroker(_)
        | RootEntry::SetBrokerReady { .. }
        | RootEntry::SetBrokerAlive { .. }
        | RootEntry::DeregisterBroker { .. }
        | RootEntry::RemoveBroker { .. } => true,
        _ => false,
    }
}

impl StateMachine for RootStateMachine {
    type Response = RootResponse;

    fn apply(&self, at: LogPosition, payload: Bytes) -> Result<RootResponse, StateMachineError> {
        let entry = RootEntry::decode(&payload).map_err(|e| StateMachineError(e.to_string()))?;
        let mut state = self.state.write().expect("no writer panics");
        if may_change_serving_brokers(&entry) {
            self.serving_index.store(at.index, Relaxed);
            self.change_index.store(at.index, Relaxed);
        }
        let was_down = self.service_epoch.is_down(&state);
        let response = Arc::make_mut(&mut state).apply(entry);
        if self.service_epoch.is_down(&state) && !was_down {
            self.service_epoch.end();
        }
        self.index.store(at.index, Relaxed);
        check_format_level(&state)?;
        Ok(response)
    }

    fn snapshot(&self) -> WriteSnapshot {
        let state = self.view();
        Box::new(move |out| write_state(&state, out))
    }

    fn snapshot_without_secrets(&self) -> Option<WriteSnapshot> {
        let state = self.view();
        Some(Box::new(move |out| write_state(&state.without_secrets(), out)))
    }

    fn restore(&self, at: LogPosition, snapshot: &mut dyn Read) -> Result<(), StateMachineError> {
        let state = Self::read_snapshot(snapshot)?;
        check_format_level(&state)?;
        let mut current = self.state.write().expect("no writer panics");
        *current = Arc::new(state);
        // The broker may have been out of service in the skipped entries.
        self.service_epoch.end();
        self.serving_index.store(at.index, Relaxed);
        self.index.store(at.index, Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use milepost_security::{ClusterSecret, ScramChange, ScramCredential, ScramMechanism};
    use milepost_types::BrokerId;

    use super::*;
    use crate::metadata::{Configs, DRAIN_CONFIG};

    #[test]
    fn readers_get_the_state_without_secrets() {
        let mechanism = ScramMechanism::Sha256;
        let credential = ScramCredential::new(mechanism, b"salted password", b"some salt".to_vec(), 4096);
        let change = ScramChange { user: "alice".to_owned(), mechanism, credential: Some(credential.clone()) };
        let configs = [("ssl.key.password", "letmein"), (DRAIN_CONFIG, "true")];
        let entries = [
            RootEntry::AlterScramCredentials {
                changes: vec![change],
                secret: Some(ClusterSecret::from_bytes(*b"a secret that only brokers know.")),
            },
            RootEntry::AlterConfigs {
                resource: ConfigResourceId::Broker(BrokerId(1)),
                before: Configs::new(),
                after: configs.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            },
        ];
        let machine = RootStateMachine::default();
        for entry in entries {
            machine.apply(LogPosition::default(), entry.encode()).unwrap();
        }
        let ScramCredential { salt, stored_key, server_key, .. } = &credential;
        let secrets: [&[u8]; 5] = [salt, stored_key, server_key, b"a secret that only", b"letmein"];
        let write = |write: WriteSnapshot| {
            let mut bytes = Vec::new();
            write(&mut bytes).unwrap();
            bytes
        };
        let count = |bytes: &[u8]| {
            let is_contained = |secret: &&&[u8]| bytes.windows(secret.len()).any(|window| window == **secret);
            secrets.iter().filter(is_contained).count()
        };
        assert_eq!(count(&write(machine.snapshot())), secrets.len());
        let for_readers = write(machine.snapshot_without_secrets().unwrap());
        assert_eq!(count(&for_readers), 0);
        assert!(RootStateMachine::read_snapshot(&for_readers[..]).unwrap().is_draining(BrokerId(1)));
    }
}
