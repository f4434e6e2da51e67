//! Values that are valid, but probably mistakes. A broker starts with them.

use milepost_types::input;

use super::{ByteSize, Config, ENVIRONMENT_PREFIX, SettingSource, log_filter, mistakes};

/// 30.44 days, as in humantime.
const MONTH_SECONDS: u64 = 2_630_016;

/// Many containers get 1,024 or 4,096 open files.
const CONNECTIONS_FEW: usize = 4096;

/// Each warning is one line that begins with the setting. Values have no secrets, because they are those of `config show`.
pub(super) fn find(config: &Config, environment: &[(String, String)]) -> Vec<String> {
    let mut warnings = Vec::new();
    for setting in &config.settings {
        let (name, Some(value)) = (setting.name.as_str(), setting.value.as_deref()) else { continue };
        let reasons = if setting.source == SettingSource::Default {
            vec![empty_variable(name, value, environment)]
        } else {
            vec![
                odd_characters(name, value),
                variable(name, value),
                list(name, value),
                months(value),
                small_size(name, value),
                above_memory(name, value, config),
            ]
        };
        warnings.extend(reasons.into_iter().flatten().map(|reason| format!("{name}: {reason}")));
    }
    warnings.extend(config.authorizer.super_users.iter().filter_map(|user| super_user(&user.to_string())));
    warnings.extend(log_filter::unknown_words(&config.log_filter).map(|word| {
        format!("log_filter: {word:?} is taken for a module; the levels are off, error, warn, info, debug and trace")
    }));
    warnings.extend(config.store.all().filter_map(store_url));
    warnings.extend(config.store.all().filter_map(bucket_name));
    warnings.extend(config.store.all().filter_map(region));
    warnings.extend(zone_case(config));
    warnings.extend(empty_zone(config));
    warnings.extend(few_files(config));
    warnings
}

/// For files that a broker does not open at its start.
pub(super) fn of_files(config: &Config) -> Vec<String> {
    let missing = config.mirror_sources_dir.iter().filter(|dir| !dir.is_dir());
    missing.map(|dir| format!("mirror_sources_dir: {dir:?} is no directory, so no mirror finds its source")).collect()
}

fn variable(name: &str, value: &str) -> Option<String> {
    // Rules refer to the groups of their expressions in the same way.
    (mistakes::has_variable(value) && !name.ends_with("mapping_rules"))
        .then(|| format!("{value:?} {}", mistakes::UNEXPANDED))
}

/// Kafka's `log.dirs` is a list, for example.
fn list(name: &str, value: &str) -> Option<String> {
    let is_single = name == "zone" || ["_dir", "_issuer", "_claim_name"].iter().any(|end| name.ends_with(end));
    (is_single && value.contains(',')).then(|| format!("{value:?} is one value, not a list"))
}

fn empty_variable(name: &str, default: &str, environment: &[(String, String)]) -> Option<String> {
    let variable = format!("{ENVIRONMENT_PREFIX}{}", name.to_uppercase());
    let is_present = environment.iter().any(|(own, _)| *own == variable);
    is_present.then(|| format!("{variable} is empty, so the default {default:?} applies"))
}

fn odd_characters(name: &str, value: &str) -> Option<String> {
    if value.is_empty() && name.contains("sasl_oauthbearer_expected") {
        return Some("is empty, so tokens are rejected".to_owned());
    }
    // Rules are often written one per line.
    let has_control = value.contains(char::is_control) && !name.ends_with("mapping_rules");
    let is_odd = has_control || value != input::trim(value) || value.starts_with(['"', '\'', '“', '‘', '~']);
    (is_odd || value.contains(" #")).then(|| format!("{value:?} is used literally, with all of these characters"))
}

/// Finds `10M` and `1h 30M`.
fn months(value: &str) -> Option<String> {
    let seconds = humantime::parse_duration(value).ok()?.as_secs();
    let (months, rest) = (seconds / MONTH_SECONDS, seconds % MONTH_SECONDS);
    (months > 0 && rest < 24 * 3600 && rest.is_multiple_of(3600))
        .then(|| format!("M means months; write {months}min for minutes, or a number of days"))
}

fn small_size(name: &str, value: &str) -> Option<String> {
    let plausible_min = match name {
        "memory" => 16 << 20,
        "message_max_bytes" | "socket_buffer_bytes" => 1 << 10,
        _ if name.contains("_bytes") => 32 << 10,
        _ => return None,
    };
    let ByteSize(bytes) = value.parse().ok()?;
    let is_automatic = name == "socket_buffer_bytes" && bytes == 0;
    (bytes < plausible_min && !is_automatic)
        .then(|| format!("is only {bytes} bytes; larger units are KiB, MiB and GiB"))
}

fn above_memory(name: &str, value: &str, config: &Config) -> Option<String> {
    let memory = config.settings.iter().find(|setting| setting.name == "memory")?.value.as_ref()?;
    let is_in_memory = name.contains("_bytes") && name != "cache_disk_bytes";
    (is_in_memory && value.parse::<ByteSize>().ok()?.0 >= memory.parse::<ByteSize>().ok()?.0)
        .then(|| format!("{value} does not fit into the memory of the process, {memory}"))
}

fn few_files(config: &Config) -> Option<String> {
    let setting = config.settings.iter().find(|setting| setting.name == "connections_max")?;
    let count = config.connections_max;
    (setting.source == SettingSource::Default && count < CONNECTIONS_FEW).then(|| {
        format!("connections_max: the limit of open files allows only {count} clients; raise it, as with `--ulimit nofile=65536`")
    })
}

/// The store itself refuses such a region in a URL for AWS.
fn region(url: &url::Url) -> Option<String> {
    let parameter = |key: &str| url.query_pairs().find(|(name, _)| name == key).map(|(_, value)| value.into_owned());
    let has_endpoint = parameter("endpoint").is_some() || mistakes::has_endpoint_variable();
    let (place, region) = match parameter("region") {
        _ if url.scheme() != "s3" => return None,
        Some(region) if has_endpoint && input::trim(&region).is_empty() => ("store", region),
        None if !has_endpoint => {
            ["AWS_REGION", "AWS_DEFAULT_REGION"].into_iter().find_map(|name| Some((name, input::variable(name)?)))?
        }
        _ => return None,
    };
    Some(format!("{place}: {}", mistakes::of_region(input::trim(&region))?))
}

/// Kubernetes sets an empty variable if the pod lacks the label.
fn empty_zone(config: &Config) -> Option<String> {
    let setting = config.settings.iter().find(|setting| setting.name == "zone")?;
    (config.zone.is_none() && setting.source == SettingSource::Variable)
        .then(|| format!("zone: {ENVIRONMENT_PREFIX}ZONE is empty, so the broker has no zone"))
}

fn zone_case(config: &Config) -> Option<String> {
    let own = config.zone.as_ref()?;
    let of_networks = config.zone_cidrs.iter().map(|cidr| ("zone_cidrs", &cidr.zone));
    let of_aliases = config.zone_aliases.iter().map(|alias| ("zone_aliases", &alias.zone));
    let mut named = of_networks.chain(of_aliases).chain(config.store.zonal.keys().map(|zone| ("store", zone)));
    let (setting, zone) = named.find(|(_, zone)| *zone != own && zone.eq_ignore_ascii_case(own))?;
    Some(format!("{setting}: {zone:?} is not the zone {own:?}: the letter case counts"))
}

fn super_user(principal: &str) -> Option<String> {
    let reason = match principal.strip_prefix("User:") {
        None => "matches no client; write User:NAME",
        Some(name) if name.to_lowercase().contains("user:") => "is one principal; separate several by semicolons",
        Some(name) if name.starts_with(char::is_whitespace) => "has a name that begins with a space",
        Some("*") => "is one name, not a wildcard",
        Some(name) => mistakes::of_user(name)?,
    };
    Some(format!("super_users: {principal:?} {reason}"))
}

fn store_url(url: &url::Url) -> Option<String> {
    let is_joined = url.query_pairs().any(|(_, value)| value.contains('='));
    let is_parameter = |name: &str| url.path().contains(&format!("{name}="));
    let has_parameter = url.path().contains('&') || ["region", "endpoint"].into_iter().any(is_parameter);
    if has_parameter && url.scheme() != "file" {
        return Some(
            "store: the parameters are a part of the prefix; begin them with ?, as in ?region=NAME".to_owned(),
        );
    }
    (is_joined || url.fragment().is_some())
        .then(|| "store: a part of the URL has no effect; write parameters as ?region=NAME&endpoint=URL".to_owned())
}

fn bucket_name(url: &url::Url) -> Option<String> {
    let punctuation = match url.scheme() {
        "az" => "-",
        "gs" => "-._",
        // Other servers have other rules.
        "s3" if !url.query_pairs().any(|(name, _)| name == "endpoint") => "-.",
        _ => return None,
    };
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || punctuation.contains(c);
    (!url.host_str()?.chars().all(is_allowed)).then(|| {
        format!(
            "store: the name of a bucket or container has only lowercase letters, digits and any of {punctuation:?}"
        )
    })
}
