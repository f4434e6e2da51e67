//! The reference of all settings, generated from their declarations.

use std::fmt::Write;

use clap::{Arg, Args, Command};

use super::{ListenerSettings, PartialConfig};

/// The text before the settings in docs/configuration.md.
const INTRODUCTION: &str = include_str!("reference_introduction.md");

/// The title of each section, and the setting with which it begins.
const SECTIONS: &[(&str, &str)] = &[
    ("Broker", "broker_id"),
    ("Listeners for clients", "listen"),
    ("TLS for clients", "ssl_keystore_location"),
    ("Authentication", "sasl_enabled_mechanisms"),
    ("Cluster", "internal_listen"),
    ("Object store", "store"),
    ("Memory and cache", "memory"),
    ("Cluster id and new topics", "cluster_id"),
    ("Groups", "group_initial_rebalance_delay"),
    ("Transactions", "transaction_max_timeout"),
    ("Requests and connections", "message_max_bytes"),
    ("Monitoring", "metrics_listen"),
    ("Zones of clients", "zone_cidrs"),
    ("Authorization", "authorizer"),
    ("Logs", "log_filter"),
];

/// A setting as its help text describes it.
pub struct Declaration {
    pub name: String,
    pub description: String,
    /// A value, or words such as "that of listen".
    pub default: String,
    /// Empty if the type is no enumeration.
    pub possible_values: Vec<String>,
}

impl Declaration {
    fn new(argument: &Arg) -> Declaration {
        let help = help(argument);
        let (description, default) = help.rsplit_once(" [default: ").unwrap_or((&help, "none]"));
        Declaration {
            name: argument.get_id().to_string(),
            description: description.to_owned(),
            default: default.trim_end_matches(']').to_owned(),
            possible_values: possible_values(argument),
        }
    }

    /// The default, unless words describe it.
    pub fn default_value(&self) -> Option<&str> {
        let is_words = self.default.contains(' ') || ["none", "any", "disabled"].contains(&self.default.as_str());
        (!is_words || self.possible_values.contains(&self.default)).then_some(&self.default)
    }

    pub fn section(&self) -> Option<&'static str> {
        SECTIONS.iter().find(|(_, first)| *first == self.name).map(|(title, _)| *title)
    }
}

pub fn declarations() -> Vec<Declaration> {
    PartialConfig::augment_args(Command::new("settings")).get_arguments().map(Declaration::new).collect()
}

pub fn help(argument: &Arg) -> String {
    let help = argument.get_long_help().or(argument.get_help()).map(ToString::to_string).unwrap_or_default();
    help.split_whitespace().collect::<Vec<_>>().join(" ")
}

pub fn possible_values(argument: &Arg) -> Vec<String> {
    let names: Vec<String> = argument.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
    if names == ["true", "false"] { Vec::new() } else { names }
}

/// The content of docs/configuration.md.
pub fn markdown_reference() -> String {
    let of_listeners = Vec::from_iter(ListenerSettings::default().texts().into_iter().map(|(name, _)| name));
    let mut page = INTRODUCTION.to_owned();
    for setting in declarations() {
        if let Some(title) = setting.section() {
            let _ = write!(page, "\n## {title}\n\n| setting | default | meaning |\n|---|---|---|\n");
        }
        let name = &setting.name;
        let mark = if of_listeners.contains(&name.as_str()) { " †" } else { "" };
        let default = setting.default_value().map_or_else(|| markdown(&setting.default), |value| format!("`{value}`"));
        let mut meaning = markdown(&setting.description);
        if !setting.possible_values.is_empty() {
            let _ = write!(meaning, ". Values: `{}`", setting.possible_values.join("`, `"));
        }
        let _ = writeln!(page, "| `{name}`{mark} | {default} | {meaning} |");
    }
    page
}

/// Formats names of settings, URLs and examples as code, which also keeps Markdown from interpreting them.
fn markdown(text: &str) -> String {
    let words = text.split(' ').map(|word| {
        let bare = word.trim_end_matches([',', '.', ';', ':', ')']);
        let is_code = bare.contains(['_', '=', '<', '*', '^']) || bare.contains("://");
        if is_code && !word.contains('`') { format!("`{bare}`{}", &word[bare.len()..]) } else { word.to_owned() }
    });
    words.collect::<Vec<_>>().join(" ").replace('|', "\\|")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_in_docs_is_up_to_date() {
        let page =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/configuration.md")).unwrap();
        assert!(page == markdown_reference(), "run `cargo run -- config reference > docs/configuration.md`");
    }

    #[test]
    fn sections_begin_with_declared_settings_in_their_order() {
        let declared = declarations();
        assert!(declared[0].section().is_some());
        assert!(declared.iter().filter_map(Declaration::section).eq(SECTIONS.iter().map(|(title, _)| *title)));
    }

    #[test]
    fn examples_are_formatted_as_code() {
        let expected = "As `s3://bucket`, or `a=b`; see `data_dir`. `acl` or a\\|b";
        assert_eq!(markdown("As s3://bucket, or a=b; see data_dir. `acl` or a|b"), expected);
    }
}
