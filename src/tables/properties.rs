//! The files of `--catalog-config` and `--registry-config`.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};

/// A key with more is not taken for a mistyped one.
const TYPOS_MAX: usize = 3;

pub type Properties = BTreeMap<String, String>;

/// Empty without a path.
pub fn read(flag: &str, path: Option<&Path>) -> Result<Properties> {
    let Some(path) = path else { return Ok(Properties::new()) };
    let read = || milepost_connection::Properties::decode(&std::fs::read(path)?);
    let file = read().with_context(|| format!("{flag} {}", path.display()))?;
    Ok(file.keys().filter_map(|key| Some((key.to_owned(), file.get(key)?.to_owned()))).collect())
}

/// A known key that ends with a dot is a prefix.
pub fn warn_of_unused(flag: &str, properties: &Properties, known: &[&str]) {
    let is_known =
        |key: &str| known.iter().any(|known| key == *known || known.ends_with('.') && key.starts_with(known));
    for key in properties.keys().filter(|key| !is_known(key)) {
        match known.iter().map(|known| (strsim::osa_distance(key, known), known)).min() {
            Some((..=TYPOS_MAX, meant)) => {
                tracing::warn!("{flag}: the property {key:?} is not used; did you mean {meant}?")
            }
            _ => tracing::warn!("{flag}: the property {key:?} is not used"),
        }
    }
}
