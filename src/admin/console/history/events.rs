//! Changes of the cluster, found by comparing the metadata that this broker has applied. Needs no requests.

use std::collections::VecDeque;

use milepost_cluster::metadata::RootState;
use milepost_types::BrokerId;
use serde::Serialize;

use crate::console::html::units::named;
use crate::console::screens::Severity;

const EVENTS_MAX: usize = 200;
/// More than a text names.
const TOPICS_MAX: usize = 10;
const AGE_MAX_MS: i64 = 24 * 3600 * 1000;

#[derive(Debug, Clone, Serialize)]
pub struct Event {
    pub time_ms: i64,
    pub severity: Severity,
    pub text: String,
    /// At least those that the text names.
    #[serde(skip)]
    pub topics: Vec<String>,
}

/// The severity, text and topics of an event.
type Change = (Severity, String, Vec<String>);

/// The latest events, newest first.
#[derive(Default)]
pub struct EventLog(VecDeque<Event>);

impl EventLog {
    pub fn push(&mut self, time_ms: i64, (severity, text, topics): Change) {
        // Applications that create topics all the time must not displace failures.
        if self.0.len() == EVENTS_MAX {
            let routine = self.0.iter().rposition(|event| event.severity == Severity::Info);
            self.0.remove(routine.unwrap_or(EVENTS_MAX - 1));
        }
        self.0.push_front(Event { time_ms, severity, text, topics });
    }

    pub fn recent(&self, now_ms: i64) -> Vec<Event> {
        self.0.iter().filter(|event| now_ms - event.time_ms <= AGE_MAX_MS).cloned().collect()
    }
}

pub(super) fn metadata_changes(before: &RootState, after: &RootState) -> Vec<Change> {
    let mut changes = Vec::new();
    for broker in after.brokers() {
        let mut push = |severity, what| {
            changes.push((severity, format!("Broker {} in {} {what}.", broker.id, broker.zone), Vec::new()))
        };
        match before.broker(broker.id) {
            None => push(Severity::Ok, "joined the cluster"),
            Some(old) if old.alive && !broker.alive => push(Severity::Warning, "went down"),
            Some(old) if old.epoch != broker.epoch => push(Severity::Ok, "started again"),
            Some(old) if !old.alive && broker.alive => push(Severity::Ok, "is up"),
            Some(_) => {}
        }
        match (before.impairment(broker.id), after.impairment(broker.id)) {
            (None, Some(_)) => push(Severity::Warning, "is impaired"),
            (Some(_), None) if broker.alive => push(Severity::Ok, "is no longer impaired"),
            _ => {}
        }
        match (before.is_draining(broker.id), after.is_draining(broker.id)) {
            (false, true) => push(Severity::Info, "started draining"),
            (true, false) => push(Severity::Info, "stopped draining"),
            _ => {}
        }
    }
    for broker in before.brokers().filter(|broker| after.broker(broker.id).is_none()) {
        changes.push((Severity::Info, format!("Broker {} was unregistered.", broker.id), Vec::new()));
    }
    let mut topics = [("Created", Vec::new()), ("Deleted", Vec::new()), ("Changed the configs of", Vec::new())];
    for change in after.changed_topics(before) {
        match (change.0.filter(|topic| !topic.deleting), change.1.filter(|topic| !topic.deleting)) {
            (None, Some(topic)) => topics[0].1.push(&topic.name),
            (Some(topic), None) => topics[1].1.push(&topic.name),
            (Some(old), Some(topic)) if old.configs != topic.configs => topics[2].1.push(&topic.name),
            _ => {}
        }
    }
    for (verb, names) in topics.iter().filter(|(_, names)| !names.is_empty()) {
        let topics = names.iter().take(TOPICS_MAX).map(|name| name.to_string()).collect();
        changes.push((Severity::Info, format!("{verb} {}.", named("topic", names)), topics));
    }
    changes
}

pub(super) fn controller_change(controller: Option<BrokerId>) -> Change {
    match controller {
        Some(broker) => (Severity::Info, format!("Broker {broker} became the controller."), Vec::new()),
        None => (Severity::Warning, "The root shard lost its leader.".to_owned(), Vec::new()),
    }
}

#[cfg(test)]
mod tests {
    use milepost_cluster::metadata::sample;

    use super::*;

    #[test]
    fn many_new_topics_are_one_event() {
        let before = sample::cluster(&["a", "b", "c"]);
        let mut after = before.clone();
        for index in 0..8 {
            sample::topic(&mut after, &format!("t{index}"), index + 1, 1, 3);
        }
        let changes = metadata_changes(&before, &after);
        assert!(matches!(&changes[..], [(_, text, _)] if text.ends_with("and 3 more.")), "{changes:?}");
    }

    #[test]
    fn routine_events_do_not_displace_a_failure() {
        let mut log = EventLog::default();
        log.push(0, (Severity::Warning, "failure".to_owned(), Vec::new()));
        (1..1000).for_each(|time| log.push(time, (Severity::Info, String::new(), Vec::new())));
        let events = log.recent(1000);
        assert_eq!((events.len(), events[EVENTS_MAX - 1].text.as_str()), (EVENTS_MAX, "failure"));
        assert!(log.recent(AGE_MAX_MS + 1000).is_empty());
    }
}
