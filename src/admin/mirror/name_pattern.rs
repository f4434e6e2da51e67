//! The values of `--topics` and `--groups`.

use anyhow::anyhow;
use milepost_coordinator::group::consumer::TopicPattern;
use milepost_types::input::trim;
use regex::{RegexSet, RegexSetBuilder};

/// `--groups` of a new mirror by default. As a pattern it selects the offsets of all groups. Unlike `.*`, it selects the ACLs
/// of only those groups that have offsets in the mirror's topics.
pub const GROUPS_OF_TOPICS: &str = "(.*)";

/// Selects topics or groups by their whole names. The id of a group may have any length and any characters.
pub struct NamePattern {
    items: Vec<Item>,
    /// In the order of `items`.
    expressions: RegexSet,
}

struct Item {
    text: String,
    is_exclusion: bool,
}

impl NamePattern {
    /// Regular expressions, separated by `|` or by commas outside of brackets. One that begins with `!` excludes names.
    pub fn parse(text: &str) -> anyhow::Result<NamePattern> {
        let mut depth = 0;
        let is_separator = |c: char| {
            depth += i32::from("([{".contains(c)) - i32::from(")]}".contains(c));
            c == ',' && depth == 0
        };
        let items = text.split(is_separator).map(trim).filter(|item| !item.is_empty()).map(|item| Item {
            text: trim(item.strip_prefix('!').unwrap_or(item)).to_owned(),
            is_exclusion: item.starts_with('!'),
        });
        let items: Vec<Item> = items.collect();
        let invalid =
            |reason: String| anyhow!("{text:?} is no regular expression, such as 'orders.*' or '.*,!canary': {reason}");
        if items.iter().all(|item| item.is_exclusion) {
            return Err(invalid(if items.is_empty() { "it is empty" } else { "it only excludes" }.to_owned()));
        }
        let whole = |item: &Item| TopicPattern::translate(&item.text).map(|text| format!(r"\A(?s:{text})\z"));
        let expressions: Vec<String> = items.iter().map(whole).collect::<Result<_, _>>().map_err(invalid)?;
        // `translate` has limited the nesting.
        let expressions = RegexSetBuilder::new(expressions).nest_limit(u32::MAX).build();
        Ok(NamePattern { items, expressions: expressions.map_err(|e| invalid(e.to_string()))? })
    }

    pub fn has_exclusions(&self) -> bool {
        self.items.iter().any(|item| item.is_exclusion)
    }

    pub fn matches(&self, name: &str) -> bool {
        let matched = self.expressions.matches(name);
        matched.matched_any() && !matched.iter().any(|position| self.items[position].is_exclusion)
    }

    /// Whether every name with this prefix matches. Only recognises the form `orders.*`, and is false in doubt.
    pub fn matches_all_with(&self, prefix: &str) -> bool {
        self.expressions.matches(prefix).iter().any(|position| self.items[position].has_open_end())
            && !self.items.iter().any(|item| item.is_exclusion && item.may_match_one_with(prefix))
    }
}

impl Item {
    fn has_open_end(&self) -> bool {
        self.text.split('|').all(|choice| choice.strip_suffix(".*").is_some_and(is_plain))
    }

    fn may_match_one_with(&self, prefix: &str) -> bool {
        let start = self.text.split(['.', '\\']).next().unwrap_or_default();
        !is_plain(self.text.trim_end_matches(".*")) || start.starts_with(prefix) || prefix.starts_with(start)
    }
}

/// Whether it has no operator except `.`.
fn is_plain(text: &str) -> bool {
    text.replace(r"\.", ".").chars().all(|c| c.is_alphanumeric() || "._-".contains(c))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_prefix_is_selected_only_with_all_its_names() {
        let pattern = NamePattern::parse(r"shop\..*|pay.*, orders, !pay-test.*").unwrap();
        let all = ["", "shop", "shop.", "shop.eu", "orders", "pay", "pay-eu", "pay-test-1"];
        let selected: Vec<_> = all.into_iter().filter(|prefix| pattern.matches_all_with(prefix)).collect();
        assert_eq!(selected, ["shop.", "shop.eu", "pay-eu"]);
    }

    #[test]
    fn expressions_above_the_limits_are_refused() {
        let nested = |depth| "(".repeat(depth) + "a" + &")".repeat(depth);
        assert!(NamePattern::parse(&nested(900)).unwrap().matches("a"));
        assert!(NamePattern::parse(&nested(2000)).is_err());
        assert!(NamePattern::parse("((a{1000}){1000}){1000}").is_err());
    }

    proptest! {
        #[test]
        fn any_text_is_refused_or_selects_whole_prefixes(
            text in r"([ab]|\.\*|\.\*,!|[,!|.*?$()\\\[\]{}]){0,7}",
            prefix in "[ab.]{0,2}",
            rest in "[ab.\n]{0,3}",
        ) {
            if let Ok(pattern) = NamePattern::parse(&text) {
                prop_assert!(!pattern.matches_all_with(&prefix) || pattern.matches(&(prefix + &rest)));
            }
        }
    }
}
