//! Prints the command that undoes a change, on the standard error.

use milepost_admin::mirror::MirrorRequest;
use milepost_admin::mirror::undo::UndoRequest;
use milepost_admin::restore::format_time;
use milepost_base::runtime::now_ms;
use milepost_types::Timestamp;
use uuid::Uuid;

use crate::any_broker::AnyBroker;
use crate::mirror::requests::read;
use crate::table::{is_hidden, warn};

/// The flags with these prefixes select the cluster and the user. Each has one value, which is no secret.
const CONNECTION_FLAGS: [&str; 4] = ["--bootstrap", "--command-config", "--client-tls-", "--sasl-"];
/// Leaves room for the suffix in the name of a topic.
const STEM_BYTES_MAX: usize = 230;

/// A restore point with all that was acknowledged before a change, if the cluster has one.
#[derive(Default)]
pub(crate) struct UndoPoint(Option<String>);

impl UndoPoint {
    pub async fn before_change(broker: &AnyBroker) -> UndoPoint {
        let time = read::<Option<Timestamp>>(broker, &MirrorRequest::Undo(UndoRequest::Point)).await;
        let time = time.unwrap_or_else(|error| {
            warn(format!("a restore may not undo this change: {error}"));
            Some(now_ms())
        });
        UndoPoint(time.map(format_time))
    }

    pub fn hint_at_topic(&self, topic: &str) {
        let Some(time) = &self.0 else { return };
        let time_of_day: String = time.chars().skip_while(|c| *c != 'T').filter(char::is_ascii_digit).take(6).collect();
        let new_name = format!("--as={}-before-{time_of_day}", topic.get(..STEM_BYTES_MAX).unwrap_or(topic));
        eprintln!(
            "to get the topic's former records back: {}",
            command("topics restore", topic, &["--to", time, &new_name, "--execute"])
        );
    }

    pub fn hint_at_group(&self, group: &str, selection: &[String]) {
        let Some(time) = &self.0 else { return };
        let flags = Vec::from_iter(selection.iter().map(String::as_str).chain(["--to", time, "--execute"]));
        eprintln!("to undo this: {}", command("groups restore", group, &flags));
    }
}

/// Earlier topics of this name may be deleted too, hence the id.
pub(crate) fn hint_at_undelete(topic: &str, id: Uuid) {
    let command = command("topics undelete", topic, &["--id", &id.to_string()]);
    eprintln!("to undo this within deleted_topic_retention: {command}");
}

/// For the cluster of the running command.
pub(super) fn command(name: &str, subject: &str, flags: &[&str]) -> String {
    let own = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    command_with(name, subject, flags, own)
}

fn command_with(name: &str, subject: &str, flags: &[&str], mut own: impl Iterator<Item = String>) -> String {
    let mut words = Vec::from_iter(flags.iter().copied().map(str::to_owned));
    while let Some(word) = own.next().filter(|word| word != "--") {
        if CONNECTION_FLAGS.iter().any(|flag| word.starts_with(flag)) {
            let value = if word.contains('=') { None } else { own.next() };
            words.extend([word].into_iter().chain(value));
        }
    }
    if subject.starts_with('-') {
        words.extend(["--".to_owned(), subject.to_owned()]);
    } else {
        words.insert(0, subject.to_owned());
    }
    format!("milepost {name} {}", Vec::from_iter(words.iter().map(|word| quoted(word))).join(" "))
}

fn quoted(word: &str) -> String {
    if !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "/._-:,=".contains(c)) {
        word.to_owned()
    } else if word.chars().any(is_hidden) {
        format!("$'{}'", word.as_bytes().escape_ascii())
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(subject: &str, own: &str) -> String {
        command_with("groups restore", subject, &["--execute"], own.split(' ').map(str::to_owned))
    }

    #[test]
    fn the_command_goes_to_the_same_cluster() {
        let own = "milepost groups reset g --bootstrap a:1,b:2 --to-latest --command-config=my.properties --json";
        assert_eq!(
            printed("g", own),
            "milepost groups restore g --execute --bootstrap a:1,b:2 --command-config=my.properties"
        );
    }

    #[test]
    fn a_name_stays_one_word_of_text() {
        assert_eq!(printed("it's $(id)", ""), r"milepost groups restore 'it'\''s $(id)' --execute");
        assert_eq!(printed("a'\x1b[2J", ""), r"milepost groups restore $'a\'\x1b[2J' --execute");
        assert_eq!(printed("--bootstrap=x", "-- --bootstrap=x"), "milepost groups restore --execute -- --bootstrap=x");
    }
}
