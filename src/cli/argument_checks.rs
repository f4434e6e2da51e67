//! Checks that apply to the arguments of all commands, by the ids of these arguments.

use clap::ArgMatches;
use clap::error::ErrorKind;
use milepost_base::config::command_values::{byte_rate, has_ambiguous_unit, timestamp, user};
use milepost_base::config::mistakes;
use milepost_base::runtime::now_ms;
use milepost_types::input;

/// Brokers close the connection after a longer string.
const STRING_BYTES_MAX: usize = i16::MAX as usize;
/// The limit of brokers for the names in credentials, ACLs and quotas.
const ACCESS_NAME_BYTES_MAX: usize = 1024;
const TOPIC_BYTES_MAX: usize = 249;
/// A lower rate in bytes per second probably lacks its unit.
const PLAUSIBLE_RATE_MIN: usize = 1000;

/// Prints warnings. Ends the process like the parser if a name is too long.
pub fn check_arguments(matches: &ArgMatches) {
    match warnings(matches) {
        Ok(warnings) => warnings.iter().for_each(|warning| eprintln!("warning: {warning}")),
        Err(reason) => clap::Error::raw(ErrorKind::InvalidValue, reason + "\n").exit(),
    }
}

fn warnings(matches: &ArgMatches) -> Result<Vec<String>, String> {
    let mut warnings = Vec::new();
    let Some((command, arguments)) = matches.subcommand() else { return Ok(warnings) };
    let (action, arguments) = arguments.subcommand().unwrap_or(("", arguments));
    // Settings have their own warnings.
    if matches!((command, action), ("serve", _) | ("config", "check" | "show")) {
        return Ok(warnings);
    }
    for id in arguments.ids().map(clap::Id::as_str) {
        for value in arguments.get_raw(id).into_iter().flatten().filter_map(|value| value.to_str()) {
            check_length(command, id, value)?;
            if mistakes::has_variable(value) {
                // Without the value, which may be a URL with a secret.
                warnings.push(format!("the argument {} {}", id.replace('_', "-"), mistakes::UNEXPANDED));
            } else if let Some(reason) = mistake(command, id, value) {
                warnings.push(format!("{value:?} {reason}"));
            }
        }
    }
    Ok(warnings)
}

fn check_length(command: &str, id: &str, value: &str) -> Result<(), String> {
    let (subject, bytes, max) = match (command, id) {
        (
            "users" | "acls" | "quotas",
            "name" | "user" | "topic" | "group" | "transactional_id" | "client_id" | "ip",
        ) => ("a name", user(value).map_or(0, |name| name.len()), ACCESS_NAME_BYTES_MAX),
        ("mirror", _) => return Ok(()),
        (_, "name" | "new_name" | "topic" | "topics") => {
            let names = value.split([',', ':', '|']).map(|name| input::trim(name).len());
            ("the name of a topic", names.max().unwrap_or(0), TOPIC_BYTES_MAX)
        }
        (_, "group" | "transactional_id" | "deleted_configs" | "quotas") => ("a name", value.len(), STRING_BYTES_MAX),
        (_, "configs") => ("a config", value.splitn(2, '=').map(str::len).max().unwrap_or(0), STRING_BYTES_MAX),
        _ => return Ok(()),
    };
    if bytes > max { Err(format!("{subject} has at most {max} bytes, but this one has {bytes}")) } else { Ok(()) }
}

fn mistake(command: &str, id: &str, value: &str) -> Option<&'static str> {
    match (command, id) {
        ("users", "name") | (_, "user") => mistakes::of_user(&user(value).ok()?),
        ("acls", "topic") => mistakes::of_topic(input::trim(value)),
        ("acls" | "quotas", "group" | "transactional_id" | "client_id") => mistakes::of_name(input::trim(value)),
        (_, "group" | "ignored_groups") if value == "*" => Some("is one name, not a pattern"),
        (_, "group" | "ignored_groups") if value.is_empty() => Some("is the group with an empty name"),
        (_, "group" | "ignored_groups" | "transactional_id") => mistakes::of_name(value),
        ("mirror", "topics" | "groups") => mistakes::is_shell_pattern(value).then_some(mistakes::SHELL_PATTERN),
        ("mirror", "quiet" | "timeout") => has_ambiguous_unit(value).then_some("means months: write min for minutes"),
        ("mirror", "rate") => low_rate(value),
        (_, "quotas") => low_rate(value.split_once('=').filter(|(key, _)| key.to_lowercase().contains("byte"))?.1),
        ("topics", "to_time") if value.strip_suffix('m').is_some_and(|rest| rest.parse::<f64>().is_ok()) => {
            Some("means minutes: write min or months")
        }
        (_, "from" | "to_time") => (timestamp(input::trim(value))? > now_ms())
            .then_some("is in the future: a time without an offset is in UTC"),
        _ => None,
    }
}

fn low_rate(text: &str) -> Option<&'static str> {
    let is_low = (1..PLAUSIBLE_RATE_MIN).contains(&byte_rate(text).ok()?.0);
    is_low.then_some("is in bytes per second; larger units are kB, MB and MiB")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::Cli;

    /// `~` is a space within an argument.
    fn check(line: &str) -> Result<Vec<String>, String> {
        let words = ["milepost"].into_iter().chain(line.split(' ')).map(|word| word.replace('~', " "));
        warnings(&Cli::command().try_get_matches_from(words).unwrap())
    }

    #[test]
    fn a_doubtful_argument_has_one_warning() {
        for (line, expected) in [
            ("acls create --deny --user alice,bob --operation read --topic a,b", "not a list"),
            ("acls create --user CN=a,OU=b --operation read --group g1,g2", "not a list"),
            ("acls create --user User:svc-* --operation read --topic *", "not a pattern"),
            ("acls create --user CN=a,~OU=b --operation read --group *", "CN=a,OU=b"),
            ("acls delete --topic a~b", "matches no topic"),
            ("acls list --user ${USER}", "not expanded"),
            ("users delete a,b --if-exists", "not a list"),
            ("quotas set --user <default> producer_byte_rate=10MB/s", "--default"),
            ("quotas set --client-id app,zone=a producer_byte_rate=10,request_percentage=10%", "bytes per second"),
            ("groups reset a,b --to-time -2h", "not a list"),
            ("topics trim t --to-time 2999-01-01", "future"),
            ("topics trim t --to-time 6m", "means minutes"),
            ("mirror create m --topics orders* --rate 1MiB/s", "orders.*"),
            ("mirror alter m --rate 200", "bytes per second"),
            ("mirror promote --topics .* --quiet 1M", "months"),
            ("mirror promote --topics t --ignore-group a,b", "not a list"),
            ("read t --output $(DIR)", "not expanded"),
        ] {
            let warnings = check(line).unwrap();
            assert!(matches!(&warnings[..], [one] if one.contains(expected)), "{line}: {warnings:?}");
        }
    }

    #[test]
    fn the_limit_of_a_name_is_named() {
        for (line, max) in [
            ("users create --password-file -", 1024),
            ("acls create --operation read --topic t --user", 1024),
            ("quotas delete --client-id", 1024),
            ("topics create", 249),
            ("read", 249),
            ("groups delete", 32_767),
            ("transactions abort", 32_767),
        ] {
            assert_eq!(check(&format!("{line} {}", "a".repeat(max))), Ok(Vec::new()));
            let error = check(&format!("{line} {}", "a".repeat(40_000))).unwrap_err();
            assert!(error.contains(&format!("at most {max} bytes")), "{line}: {error}");
        }
    }
}
