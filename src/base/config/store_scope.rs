//! The smallest failure that loses the store, as far as its URLs show that.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use url::Url;

use super::Config;

/// The smallest one is the least.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoreScope {
    /// In the data directory, or in memory.
    Broker,
    Zone,
    /// A directory, a server with `endpoint`, or an Azure account, which may have LRS.
    #[default]
    Unknown,
    Region,
}

impl Config {
    /// Reads the file system.
    pub fn store_scope(&self) -> StoreScope {
        let is_known = |url: &Url| matches!(url.scheme(), "s3" | "gs");
        if self.has_store_in(&self.data_dir) || self.store.all().any(|url| url.scheme() == "memory") {
            StoreScope::Broker
        } else if self.store_zone().is_some() {
            StoreScope::Zone
        } else if self.store.all().all(is_known) && self.store.endpoints().next().is_none() {
            StoreScope::Region
        } else {
            StoreScope::Unknown
        }
    }

    /// The id of a zone that has the regional bucket, or without which the zonal buckets have no majority.
    pub fn store_zone(&self) -> Option<&str> {
        let zones = || self.store.zonal.values().filter_map(zone_id);
        let is_needed = |zone: &&str| zones().filter(|other| other == zone).count() * 2 >= self.store.zonal.len();
        self.store.regional.as_ref().and_then(zone_id).or_else(|| zones().find(is_needed))
    }

    fn has_store_in(&self, directory: &Path) -> bool {
        let directories = self.store.all().filter(|url| url.scheme() == "file");
        directories.filter_map(|url| url.to_file_path().ok()).any(|store| contains(directory, &store))
    }
}

pub(super) fn warnings(config: &Config) -> Vec<String> {
    let mut warnings = Vec::from_iter(config.store_zone().map(|zone| {
        format!("store: is lost with zone {zone}; use a regional bucket, or a directory bucket in each of three zones")
    }));
    if config.auto_restore && config.store_scope() == StoreScope::Broker {
        warnings.push("auto_restore: has no effect, because the store is lost with the data directory".to_owned());
    }
    if let Some(cache) = config.cache_disk.as_ref().map(|disk| &disk.dir)
        && (config.has_store_in(cache) || contains(cache, &config.data_dir) || contains(cache, &config.journal_dir))
    {
        warnings.push("cache_disk_dir: contains data_dir, journal_dir or the store, so never empty it".to_owned());
    }
    warnings
}

/// Directory buckets of S3 are named `NAME--ZONE--x-s3`, and their access points `NAME--ZONE--xa-s3`.
fn zone_id(url: &Url) -> Option<&str> {
    let (rest, suffix) = url.host_str().filter(|_| url.scheme() == "s3")?.rsplit_once("--")?;
    matches!(suffix, "x-s3" | "xa-s3").then_some(rest.rsplit_once("--")?.1)
}

fn contains(outer: &Path, inner: &Path) -> bool {
    resolved(outer).zip(resolved(inner)).is_some_and(|(outer, inner)| inner.starts_with(outer))
}

/// Follows the links in the part that exists.
fn resolved(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    path.ancestors().find_map(|part| Some(part.canonicalize().ok()?.join(path.strip_prefix(part).ok()?)))
}
