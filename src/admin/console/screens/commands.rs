//! The commands that change a topic or a group. The console itself changes nothing.

use maud::{Markup, html};
use milepost_security::Operation::{Alter, AlterConfigs, Delete, Read};
use milepost_security::{Operation, Resource};

use crate::console::access::Viewer;
use crate::console::html::parts::command;
use crate::console::html::units::sentence;

/// Permission, purpose, command and flags.
type Template = (Operation, &'static str, &'static str, &'static str);

const OF_TOPIC: [Template; 4] = [
    (AlterConfigs, "Set a config", "topics alter", "--config NAME=VALUE"),
    (Alter, "Raise the number of partitions", "topics alter", "--partitions COUNT"),
    (Delete, "Delete old records (a preview without --execute)", "topics trim", "--to-time TIME"),
    (Delete, "Delete the topic", "topics delete", ""),
];
const OF_GROUP: [Template; 4] = [
    (Read, "Read again from a time (a preview without --execute)", "groups reset", "--to-time TIME"),
    (Read, "Read everything again (a preview without --execute)", "groups reset", "--to-earliest"),
    (Read, "Skip the lag (a preview without --execute)", "groups reset", "--to-latest"),
    (Delete, "Delete the group", "groups delete", ""),
];

/// Those that the viewer may run, with their purposes.
#[derive(Default)]
pub(super) struct Commands(Vec<(&'static str, String)>);

impl Commands {
    /// `resource` is a topic or a group.
    pub fn new(resource: Resource<'_>, bootstrap: &str, viewer: &Viewer) -> Commands {
        let templates = if matches!(resource, Resource::Topic(_)) { OF_TOPIC } else { OF_GROUP };
        let allowed = templates.into_iter().filter(|(operation, ..)| viewer.permissions.includes(*operation, resource));
        let lines = allowed.filter_map(|(_, purpose, verb, flags)| {
            Some((purpose, command_line(verb, resource.name(), format!("{flags} {bootstrap}").trim())?))
        });
        Commands(lines.collect())
    }

    pub fn card(&self, title: &str, remark: &str) -> Markup {
        html! {
            @if !self.0.is_empty() {
                details.card.commands {
                    summary { (title) }
                    dl { @for (purpose, line) in &self.0 { dt { (purpose) } dd { (command(line)) } } }
                    p.note { "Replace the words in capitals. " (remark) }
                }
            }
        }
    }
}

/// `None` for a name that cannot be shown as it is, or that shells read differently inside of quotes.
fn command_line(verb: &str, name: &str, flags: &str) -> Option<String> {
    if sentence(name) != name || name.contains('\\') {
        return None;
    }
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    let word = if is_plain { name.to_owned() } else { format!("'{}'", name.replace('\'', r"'\''")) };
    let arguments = if name.starts_with('-') { format!("{flags} -- {word}") } else { format!("{word} {flags}") };
    Some(format!("milepost {verb} {}", arguments.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_one_argument() {
        let line = |name: &str| command_line("groups reset", name, "--to-latest");
        assert_eq!(line("a'; $(b)").unwrap(), r"milepost groups reset 'a'\''; $(b)' --to-latest");
        assert_eq!(line("--execute").unwrap(), "milepost groups reset --to-latest -- --execute");
        assert!(["", "a\nb", "a\u{202e}", "a\\"].into_iter().all(|name| line(name).is_none()));
    }
}
