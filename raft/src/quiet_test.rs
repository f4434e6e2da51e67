//! Nodes that shut down cleanly log no warnings or errors. A node without a leader does.

use std::fmt::{self, Write as _};
use std::sync::{Arc, Mutex};

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::NodeId;
use crate::testing::{RaftTestCluster, eventually};

/// Collects the messages above "info" that the broker's own log filter passes: our warnings and errors of openraft.
#[derive(Clone, Default)]
struct CollectedWarnings(Arc<Mutex<Vec<String>>>);

impl Subscriber for CollectedWarnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let max_level = if metadata.target().starts_with("openraft") { Level::ERROR } else { Level::WARN };
        metadata.is_event() && *metadata.level() <= max_level
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut line = format!("{} {}", event.metadata().level(), event.metadata().target());
        event.record(&mut Fields(&mut line));
        self.0.lock().unwrap().push(line);
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

struct Fields<'a>(&'a mut String);

impl Visit for Fields<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        write!(self.0, " {}={value:?}", field.name()).expect("writing to a string does not fail");
    }
}

#[test]
fn a_clean_shutdown_logs_no_warnings() {
    let warnings = CollectedWarnings::default();
    let mut cluster = RaftTestCluster::start_with_subscriber(3, 4, |_| {}, warnings.clone());
    cluster.leader().write(b"x").expect("committed");
    while let Some(id) = cluster.nodes.first().map(|node| node.id()) {
        let node = cluster.take(id);
        let raft = node.raft.clone();
        // Runs on a thread of the runtime, because only those threads have the subscriber.
        let stopping = node.runtime.spawn(async move { raft.shutdown().await });
        node.run(stopping).expect("no panic");
    }
    assert_eq!(*warnings.0.lock().unwrap(), Vec::<String>::new());
}

#[test]
fn a_voter_warns_while_its_group_has_no_leader() {
    let warnings = CollectedWarnings::default();
    let mut cluster = RaftTestCluster::start_with_subscriber(3, 1, |_| {}, warnings.clone());
    [1, 2].into_iter().for_each(|id| cluster.take(NodeId(id)).kill());
    eventually(|| {
        warnings.0.lock().unwrap().iter().any(|line| line.contains("no leader") && line.contains("shards=[1]"))
    });
}
