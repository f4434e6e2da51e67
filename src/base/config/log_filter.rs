//! The setting `log_filter`. Its library takes every unknown word for a module, and then logs only that module.

use milepost_types::input;
use tracing::level_filters::LevelFilter;

/// Trims all parts, and accepts `warning` for `warn`.
pub(super) fn normalize(filter: &str) -> String {
    let part = |part| if input::is_keyword(part, "warning") { "warn" } else { input::trim(part) };
    let directives = input::items(filter, ',').map(|item| item.split('=').map(part).collect::<Vec<_>>().join("="));
    directives.collect::<Vec<_>>().join(",")
}

/// The words that are neither a level nor clearly a module.
pub(super) fn unknown_words(filter: &str) -> impl Iterator<Item = &str> {
    let is_module = |word: &str| word.contains(['=', '[', ']']) || word.contains("::") || word.starts_with("milepost");
    input::items(filter, ',').filter(move |word| !is_module(word) && word.parse::<LevelFilter>().is_err())
}
