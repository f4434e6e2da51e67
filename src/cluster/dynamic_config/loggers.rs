//! The log levels of this process, as Kafka's resource BROKER_LOGGER (KIP-412). Changes last until a restart.

use std::collections::BTreeMap;
use std::sync::Mutex;

use tracing::Level;
use tracing_subscriber::filter::Targets;

const ROOT: &str = "root";
const LEVELS: [Level; 5] = [Level::TRACE, Level::DEBUG, Level::INFO, Level::WARN, Level::ERROR];
/// Its level is not changed by that of its parents, so no client turns it off.
const AUDIT: &str = "milepost::audit";
const CRATES: [&str; 4] = [ROOT, "milepost", "milepost_raft", "openraft"];
/// The loggers below `milepost`, with their log targets.
const MODULES: &[(&str, &[&str])] = &[
    ("milepost.api", &["milepost_api"]),
    ("milepost.archive", &["milepost_cluster::archive"]),
    ("milepost.broker", &["milepost::broker"]),
    ("milepost.cache", &["milepost_cluster::cache"]),
    ("milepost.commit", &["milepost_records::commit"]),
    ("milepost.controller", &["milepost_cluster::controller"]),
    ("milepost.coordinator", &["milepost_coordinator"]),
    ("milepost.fetch", &["milepost_records::fetch"]),
    ("milepost.impairment", &["milepost_cluster::impairment"]),
    ("milepost.journal", &["milepost_cluster::journal"]),
    ("milepost.lifecycle", &["milepost_records::lifecycle"]),
    ("milepost.mirror", &["milepost_admin::mirror"]),
    ("milepost.produce", &["milepost_records::produce", "milepost_records::ingest"]),
    ("milepost.replica", &["milepost_cluster::replica"]),
    ("milepost.server", &["milepost_wire::server"]),
    ("milepost.storage", &["milepost_storage"]),
    ("milepost.upload", &["milepost_records::upload"]),
];

/// `None` in a program that has its own subscriber.
static LOGGERS: Mutex<Option<Loggers>> = Mutex::new(None);

struct Loggers {
    /// The setting `log_filter`.
    base: String,
    changed: BTreeMap<String, Level>,
    apply: Box<dyn Fn(&str) + Send>,
}

/// `apply` replaces the filter of the log.
pub fn enable(base: String, apply: impl Fn(&str) + Send + 'static) {
    let loggers = Loggers { base, changed: BTreeMap::new(), apply: Box::new(apply) };
    *LOGGERS.lock().expect("no holder panics") = Some(loggers);
}

/// Kafka's tools accept no colon in a name.
fn names() -> impl Iterator<Item = &'static str> {
    CRATES.into_iter().chain(MODULES.iter().map(|(name, _)| *name))
}

/// A target is a prefix, so `milepost` covers all crates of the broker.
fn targets(name: &str) -> Vec<&str> {
    MODULES.iter().find(|(own, _)| *own == name).map_or(vec![name], |(_, targets)| targets.to_vec())
}

fn level_of(filter: &str, target: &str) -> &'static str {
    let targets: Targets = filter.parse().unwrap_or_else(|_| Targets::new().with_default(Level::INFO));
    LEVELS.iter().find(|level| targets.would_enable(target, level)).map_or("OFF", Level::as_str)
}

/// A later directive replaces an earlier one with the same target.
fn filter(base: &str, changed: &BTreeMap<String, Level>) -> String {
    let directives = changed.iter().map(|(name, level)| match name.as_str() {
        ROOT => format!(",{level}"),
        _ => targets(name).iter().map(|target| format!(",{target}={level}")).collect(),
    });
    format!("{base}{},{AUDIT}={}", String::from_iter(directives), level_of(base, AUDIT))
}

pub fn levels() -> Vec<(String, &'static str)> {
    let Some(loggers) = &*LOGGERS.lock().expect("no holder panics") else { return Vec::new() };
    let filter = filter(&loggers.base, &loggers.changed);
    names().map(|name| (name.to_owned(), level_of(&filter, targets(name)[0]))).collect()
}

/// `None` restores the level of the setting.
///
/// # Errors
/// An unknown logger or level. Nothing is changed.
pub fn alter(changes: &[(&str, Option<&str>)], validate_only: bool) -> Result<(), String> {
    let mut loggers = LOGGERS.lock().expect("no holder panics");
    let loggers = loggers.as_mut().ok_or("The program that runs this broker sets its log levels.")?;
    let mut changed = loggers.changed.clone();
    for &(name, level) in changes {
        if names().all(|known| known != name) {
            return Err(format!("There is no logger {name}. There are: {}.", Vec::from_iter(names()).join(", ")));
        }
        changed.remove(name);
        if let Some(text) = level {
            let level = LEVELS.into_iter().find(|level| level.as_str().eq_ignore_ascii_case(text.trim()));
            let level = level.ok_or_else(|| format!("{text} is none of TRACE, DEBUG, INFO, WARN and ERROR."))?;
            // Libraries log the headers and bodies of requests to the store.
            if name == ROOT && level > Level::INFO {
                return Err(format!("At {level}, libraries would log credentials. Set the logger milepost instead."));
            }
            changed.insert(name.to_owned(), level);
        }
    }
    if !validate_only {
        (loggers.apply)(&filter(&loggers.base, &changed));
        loggers.changed = changed;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_levels_replace_those_of_the_setting_except_for_the_audit_log() {
        let changed = [(ROOT, Level::ERROR), ("openraft", Level::INFO), ("milepost.fetch", Level::DEBUG)];
        let filter = filter("info,openraft=off", &changed.map(|(name, level)| (name.to_owned(), level)).into());
        let levels =
            ["milepost_api", "openraft", "milepost_records::fetch::read", AUDIT].map(|of| level_of(&filter, of));
        assert_eq!(levels, ["ERROR", "INFO", "DEBUG", "INFO"]);
    }
}
