//! Regular expressions that match client properties. No pattern can cause excessive work.

use std::collections::BTreeMap;
use std::sync::Mutex;

use regex::{Regex, RegexBuilder};

const PATTERN_BYTES_MAX: usize = 1024;
/// Longer texts never match.
const TEXT_BYTES_MAX: usize = 1024;
/// The work of a match is proportional to the compiled size times the length of the text.
const COMPILED_BYTES_MAX: usize = 2 << 20;
const CACHED_PATTERNS_MAX: usize = 32;

/// Every telemetry request needs the patterns of all subscriptions.
static CACHE: Mutex<BTreeMap<String, ClientPattern>> = Mutex::new(BTreeMap::new());

/// A parsed pattern.
#[derive(Debug, Clone)]
pub struct ClientPattern(Option<Regex>);

impl ClientPattern {
    /// `None` if the pattern is not a valid regular expression, or too long.
    pub fn parse(pattern: &str) -> Option<ClientPattern> {
        if pattern.len() > PATTERN_BYTES_MAX {
            return None;
        }
        if let Some(cached) = CACHE.lock().expect("no holder panics").get(pattern) {
            return Some(cached.clone());
        }
        // Checked alone, because `a)(b` would be valid inside the group.
        regex_syntax::parse(pattern).ok()?;
        // The line break ends a comment of the pattern. `(?x)` makes it match nothing.
        let whole = format!("\\A(?:{pattern}(?x)\n)\\z");
        let compiled = ClientPattern(RegexBuilder::new(&whole).size_limit(COMPILED_BYTES_MAX).build().ok());
        let mut cache = CACHE.lock().expect("no holder panics");
        if cache.len() >= CACHED_PATTERNS_MAX {
            // Requests use the patterns in a cycle, so removing the oldest would make every lookup a miss.
            cache.pop_last();
        }
        cache.insert(pattern.to_owned(), compiled.clone());
        Some(compiled)
    }

    /// Whether the pattern matches the whole text (Java's `Matcher.matches`). One that is too large to compile matches
    /// nothing.
    pub fn matches(&self, text: &str) -> bool {
        text.len() <= TEXT_BYTES_MAX && self.0.as_ref().is_some_and(|regex| regex.is_match(text))
    }

    pub(super) fn is_too_large(&self) -> bool {
        self.0.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_whole_text_has_to_match() {
        let matches = |pattern: &str, text: &str| ClientPattern::parse(pattern).unwrap().matches(text);
        for (pattern, text) in [
            ("abc", "abc"),
            ("a.c", "abc"),
            ("3\\.9\\..*", "3.9.1"),
            ("a*", ""),
            ("(a|bc)+", "abcbca"),
            ("[a-f0-9]{4,}", "00ff0"),
            ("a{2,3}", "aaa"),
            ("^x$", "x"),
            ("ü+", "üü"),
            ("(a*)*b", "aab"),
            ("a|ab", "ab"),
            ("(?x) a b # comment", "ab"),
            ("[\\w-]{1,36}", "a-1"),
        ] {
            assert!(matches(pattern, text), "{pattern} {text}");
        }
        for (pattern, text) in [("abc", "abcd"), ("b", "abc"), ("a{2,3}", "aaaa"), ("a+", ""), ("[^a]", "a")] {
            assert!(!matches(pattern, text), "{pattern} {text}");
        }
        assert!(ClientPattern::parse("(a").is_none() && ClientPattern::parse("a)(b").is_none());
    }

    #[test]
    fn texts_patterns_and_the_cache_are_limited() {
        let any = ClientPattern::parse(".*").unwrap();
        assert!(any.matches(&"a".repeat(TEXT_BYTES_MAX)) && !any.matches(&"a".repeat(TEXT_BYTES_MAX + 1)));
        assert!(ClientPattern::parse(&"a".repeat(PATTERN_BYTES_MAX + 1)).is_none());
        for text in (0..=CACHED_PATTERNS_MAX).map(|number| number.to_string()) {
            assert!(ClientPattern::parse(&text).unwrap().matches(&text));
        }
        assert!(CACHE.lock().unwrap().len() <= CACHED_PATTERNS_MAX);
    }

    #[test]
    fn hostile_patterns_are_bounded() {
        let hostile = ClientPattern::parse("((a*)*)*((a{1000}){1000})*c").unwrap();
        assert!(!hostile.matches(&"a".repeat(200)));
    }

    #[test]
    fn nested_repetitions_do_not_take_exponential_time() {
        let nested = ClientPattern::parse(&format!("{}a*{}", "(".repeat(60), ")+".repeat(60))).unwrap();
        let (sender, result) = std::sync::mpsc::channel();
        std::thread::spawn(move || sender.send([nested.matches("aaaa"), nested.matches("aaab")]));
        assert_eq!(result.recv_timeout(std::time::Duration::from_secs(10)), Ok([true, false]));
    }
}
