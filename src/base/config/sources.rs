//! Reads settings from the environment and from the file.

use std::error::Error;
use std::ffi::OsString;
use std::path::Path;

use clap::{CommandFactory, FromArgMatches, Parser};
use milepost_types::input;

use super::{ConfigError, ENVIRONMENT_PREFIX, PartialConfig, ServeArgs};

/// An empty zone means none. An empty issuer or audience must not disable the check of tokens.
const MAY_BE_EMPTY: [&str; 3] = ["zone", "sasl-oauthbearer-expected-issuer", "sasl-oauthbearer-expected-audience"];

/// Their defaults turn a protection off, or select other data. An empty value is more likely a failed substitution.
const NEED_A_VALUE: &[&str] = &[
    "archive-key-file",
    "audit-log",
    "authorizer",
    "broker-id",
    "cluster-id",
    "config",
    "connections-max-reauth",
    "console",
    "console-keystore",
    "console-login",
    "data-dir",
    "initial-credentials-file",
    "internal-tls",
    "journal-dir",
    "listener-security-protocol-map",
    "listeners",
    "metrics-login",
    "ssl-client-auth",
    "ssl-enabled-protocols",
    "store",
];

/// Variables that are no settings, without the prefix.
const COMMAND_VARIABLES: &[&str] = &[
    "BOOTSTRAP",
    "CLIENT_TLS_CA",
    "CLIENT_TLS_CERTIFICATE",
    "CLIENT_TLS_KEY",
    "COMMAND_CONFIG",
    "CONFIG_WAIT",
    "SASL_MECHANISM",
    "SASL_PASSWORD",
    "SASL_PASSWORD_FILE",
    "SASL_USERNAME",
];

/// An environment variable is parsed like the flag of the same name.
#[derive(Parser)]
#[command(no_binary_name = true, disable_help_flag = true)]
struct FlagsParser {
    #[command(flatten)]
    args: ServeArgs,
}

impl ServeArgs {
    /// Parses the flags of `milepost serve`.
    pub fn from_flags(flags: impl IntoIterator<Item: Into<OsString> + Clone>) -> Result<ServeArgs, clap::Error> {
        Ok(FlagsParser::try_parse_from(flags)?.args)
    }
}

/// Returns the settings in the environment, and the names of unknown variables with our prefix.
pub(super) fn from_environment(
    variables: impl IntoIterator<Item = (String, String)>,
) -> Result<(ServeArgs, Vec<String>), ConfigError> {
    let command = FlagsParser::command();
    let flags: Vec<&str> = command.get_arguments().filter_map(|argument| argument.get_long()).collect();
    let mut settings = ServeArgs::default();
    let mut unknown = Vec::new();
    for (variable, value) in variables {
        let Some(name) = variable.strip_prefix(ENVIRONMENT_PREFIX) else {
            continue;
        };
        let flag = name.to_lowercase().replace('_', "-");
        if !flags.contains(&flag.as_str()) {
            if !is_service_link(&variable, &value) && !COMMAND_VARIABLES.contains(&name) {
                unknown.push(variable);
            }
            continue;
        }
        if input::trim(&value).is_empty() && !MAY_BE_EMPTY.contains(&flag.as_str()) {
            if NEED_A_VALUE.contains(&flag.as_str()) {
                let reason = "is empty: set a value, or remove the variable to use the default".to_owned();
                return Err(ConfigError::Environment { variable, reason });
            }
            continue;
        }
        let parsed = FlagsParser::try_parse_from([format!("--{flag}={value}")])
            .map_err(|error| ConfigError::Environment { variable, reason: flag_error(&error) })?;
        settings.config = settings.config.or(parsed.args.config);
        settings.settings = settings.settings.or(parsed.args.settings);
    }
    Ok((settings, unknown))
}

/// Whether Kubernetes has set this variable for a Service whose name begins with `milepost`.
pub fn is_service_link(variable: &str, value: &str) -> bool {
    let has_port_number = variable.split("_PORT_").skip(1).any(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
    has_port_number
        || variable.ends_with("_SERVICE_HOST")
        || variable.contains("_SERVICE_PORT")
        || (variable.ends_with("_PORT") && value.contains("://"))
}

/// The reason why a value was rejected. Unlike clap's message it does not repeat the value, which may be a secret.
fn flag_error(error: &clap::Error) -> String {
    error.source().map_or_else(|| "the value is invalid".to_owned(), ToString::to_string)
}

/// Parses pairs of a setting and its value like flags. Leaves out values that cannot be parsed.
pub(super) fn from_values<'a>(values: impl Iterator<Item = (&'a str, &'a str)>) -> PartialConfig {
    let mut command = FlagsParser::command();
    let parsed = values.filter_map(|(name, value)| {
        let matches = command.try_get_matches_from_mut([format!("--{}={value}", name.replace('_', "-"))]).ok()?;
        PartialConfig::from_arg_matches(&matches).ok()
    });
    parsed.fold(PartialConfig::default(), PartialConfig::or)
}

/// Reads the settings of a TOML file.
pub(super) fn from_file(path: &Path) -> Result<PartialConfig, ConfigError> {
    let text = input::read_text(path).map_err(|cause| ConfigError::Unreadable { path: path.to_owned(), cause })?;
    let invalid = |error| ConfigError::File { path: path.to_owned(), reason: file_error(&text, &error) };
    toml::from_str(&text).map_err(invalid)
}

/// Line, key and reason. Unlike the parser's message it does not quote the line, which may contain a secret.
fn file_error(text: &str, error: &toml::de::Error) -> String {
    let is_unknown = error.message().starts_with("unknown field");
    let reason = if is_unknown { "there is no such setting" } else { error.message() };
    let Some(before) = error.span().and_then(|span| text.get(..span.start)) else { return reason.to_owned() };
    let line = before.matches('\n').count();
    // Text from a web page has other spaces and quotes, which look correct.
    if let Some(odd) = text[before.len()..].chars().next().filter(|c| !c.is_ascii()) {
        return format!("line {}: unexpected character {odd:?}: use plain spaces and quotes", line + 1);
    }
    // A value can have several lines, so its key can be on an earlier one.
    let lines = text.lines().take(line + 1).map(str::trim).filter(|line| !line.starts_with(['"', '\'', '#', ']']));
    let statement = lines.filter(|line| !line.is_empty()).last().unwrap_or_default();
    let is_name = |key: &&str| key.chars().all(|c| c.is_ascii_alphanumeric() || "_-.[]".contains(c));
    let key = statement.split_once('=').map(|(key, _)| key.trim()).or(statement.starts_with('[').then_some(statement));
    // The search above skips keys in quotes.
    let unknown = error.message().split('`').nth(1).filter(|_| is_unknown);
    let key = key.filter(|key| unknown.is_none_or(|unknown| key.contains(unknown))).or(unknown);
    let Some(key) = key.filter(is_name) else { return format!("line {}: {reason}", line + 1) };
    let reason = match similar_setting(key) {
        Some(name) if name != key => format!("{reason}; did you mean {name}?"),
        Some(_) if is_unknown => "is no setting of a single listener: write it before the first table".to_owned(),
        _ => reason.to_owned(),
    };
    format!("line {}: {key}: {reason}", line + 1)
}

/// The setting for a key that is written like a flag, a variable or a property of Kafka.
pub fn similar_setting(key: &str) -> Option<&'static str> {
    let key = key.trim_start_matches(ENVIRONMENT_PREFIX).to_lowercase().replace(['.', '-'], "_");
    let key =
        ["_ms", "_minutes", "_enable"].into_iter().fold(key.trim_matches('_'), |key, end| key.trim_end_matches(end));
    let mut names = PartialConfig::default().texts().into_iter().map(|(name, _)| name);
    names.find(|name| *name == key || name.strip_suffix("_file") == Some(key))
}
