//! The topics of a command: one name, a list, or regular expressions as for mirrors. No name of a topic has a comma or
//! an operator except the dot, so a name is never taken for a pattern.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};
use milepost_admin::mirror::NamePattern;
use milepost_base::config::mistakes::{SHELL_PATTERN, is_shell_pattern, is_topic_character};
use milepost_cluster::metadata::is_internal;
use milepost_types::input;

use crate::any_broker::AnyBroker;
use crate::kafka_client::metadata_request;
use crate::table::warn;

const OPERATORS: [char; 9] = ['*', '+', '?', '[', '(', '|', '\\', '^', '!'];

pub struct TopicNames {
    text: String,
    pattern: Option<NamePattern>,
}

impl TopicNames {
    pub fn parse(text: &str) -> anyhow::Result<TopicNames> {
        ensure!(input::items(text, ',').next().is_some(), "the name of the topic is empty");
        ensure!(!is_shell_pattern(text), "{text:?} {SHELL_PATTERN}");
        let mut exclusions = items(text, ',').skip_while(|item| !item.contains('!'));
        ensure!(
            exclusions.all(|item| item.rfind('!') == Some(0) && item != "!"),
            "{text:?}: exclusions come last, and each has its own ! and a name, as in 'shop-.*,!shop-a,!shop-b'"
        );
        let expression = |item: &str| {
            let is_name = item.trim_start_matches(['!', ' ']).chars().all(is_topic_character);
            if is_name { item.replace('.', r"\.") } else { item.to_owned() }
        };
        let expressions: Vec<String> = items(text, ',').map(expression).collect();
        let pattern = text.contains(OPERATORS).then(|| NamePattern::parse(&expressions.join(","))).transpose()?;
        Ok(TopicNames { text: text.to_owned(), pattern })
    }

    pub fn is_pattern(&self) -> bool {
        self.pattern.is_some()
    }

    /// The form of the output depends on this, and not on the number of matches.
    pub fn is_single(&self) -> bool {
        !self.is_pattern() && !self.text.contains(',')
    }

    pub fn matches(&self, name: &str) -> bool {
        match &self.pattern {
            Some(pattern) => pattern.matches(name),
            None => input::items(&self.text, ',').any(|item| item == name),
        }
    }

    /// For commands that take no pattern.
    pub fn named(&self) -> anyhow::Result<BTreeSet<String>> {
        ensure!(!self.is_pattern(), "{:?}: this command takes no pattern, only names as in a,b", self.text);
        Ok(input::items(&self.text, ',').map(str::to_owned).collect())
    }

    /// For changes that can delete or skip records.
    pub fn refuse_empty_prefix(&self) -> anyhow::Result<()> {
        if self.matches("") {
            bail!("{:?} may come from an empty variable, as in \"$PREFIX.*\": write .+ for all topics", self.text);
        }
        Ok(())
    }

    /// The matches without internal topics, at least one.
    ///
    /// # Errors
    /// Also if an exclusion has no effect, because a mistyped one leaves its topic selected.
    pub fn among(&self, existing: impl IntoIterator<Item = String>) -> anyhow::Result<BTreeSet<String>> {
        let existing = Vec::from_iter(existing);
        let mut included: Vec<&String> = Vec::new();
        for item in items(&self.text, ',') {
            if let Some(exclusion) = item.strip_prefix('!') {
                for choice in items(exclusion, '|') {
                    let part = TopicNames::parse(choice)?;
                    let has_effect = included.iter().any(|name| part.matches(name));
                    ensure!(has_effect, "no topic matches both the exclusion {choice:?} and the items before it");
                }
            } else {
                let part = TopicNames::parse(item)?;
                if item != self.text && !existing.iter().any(|name| part.matches(name)) {
                    warn(format!("no topic matches {item:?}"));
                }
                included.extend(existing.iter().filter(|name| part.matches(name)));
            }
        }
        let names: BTreeSet<_> = existing.into_iter().filter(|name| self.matches(name) && !is_internal(name)).collect();
        ensure!(!names.is_empty(), "no topic matches {:?}", self.text);
        Ok(names)
    }

    /// At least one topic. Those that are named need not exist.
    pub(super) async fn resolve(&self, broker: &AnyBroker) -> anyhow::Result<BTreeSet<String>> {
        if self.is_pattern() { self.among(existing(broker).await?) } else { self.named() }
    }
}

/// Splits outside of brackets.
fn items(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut depth = 0;
    let is_separator = move |c: char| {
        depth += i32::from("([{".contains(c)) - i32::from(")]}".contains(c));
        c == separator && depth == 0
    };
    text.split(is_separator).map(input::trim).filter(|item| !item.is_empty())
}

/// All topics that the user may describe.
pub(super) async fn existing(broker: &AnyBroker) -> anyhow::Result<Vec<String>> {
    let topics = broker.send(&metadata_request(&[]).with_topics(None)).await?.topics;
    Ok(topics.into_iter().filter_map(|topic| Some(topic.name?.to_string())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dot_in_a_name_is_literal_and_a_pattern_matches_whole_names() {
        let existing = ["a.b", "a-b", "a-bb", "ca-b", "__consumer_offsets"].map(str::to_owned);
        for (text, expected) in [
            ("a.b", "a.b"),
            (" a.b, a-b,a.b,", "a-b a.b"),
            ("a.b,c.*", "a.b ca-b"),
            ("a.*,other.*,!a-b|a-bb", "a.b"),
            ("a-[b]{1,2}", "a-b a-bb"),
            (".*,!a.b", "a-b a-bb ca-b"),
        ] {
            let names = TopicNames::parse(text).unwrap().among(existing.clone()).unwrap();
            assert_eq!(Vec::from_iter(names).join(" "), expected);
        }
        for text in [
            "",
            " , ",
            "*",
            "a*",
            "a(",
            "!a",
            "a.*,!",
            "a.*|!a-b",
            "a.*,!a-b,a-bb",
            "a.*,!A-B",
            "a.*,!ca-b",
            "a.*,!a-b|typo",
        ] {
            assert!(TopicNames::parse(text).and_then(|names| names.among(existing.clone())).is_err(), "{text}");
        }
    }
}
