//! Arguments of the commands `users`, `acls` and `quotas`.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand, ValueEnum, value_parser};
use ipnet::IpNet;

use super::command_values::{byte_rate, key_and_value, name, without_per_second};
use super::connection_args::{path, sasl_mechanism};
use super::{ByteSize, ChangeArgs};
use crate::security::{Operation, SaslMechanism, ScramMechanism, WILDCARD};
use crate::types::input;

#[derive(Debug, Subcommand)]
pub(crate) enum UsersCommand {
    /// Show the users that have a password
    List(ChangeArgs),
    /// Create a user with a password
    Create(PasswordArgs),
    /// Change the password of a user
    Alter(PasswordArgs),
    /// Delete the password of a user. The ACLs and quotas stay
    Delete {
        #[arg(value_parser = user)]
        name: String,
        /// Succeed if there is no such user
        #[arg(long)]
        if_exists: bool,
        #[command(flatten)]
        args: ChangeArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct PasswordArgs {
    #[arg(value_parser = user)]
    pub name: String,
    /// File with the new password, or - for the standard input. A terminal does not show what is typed
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub password_file: PathBuf,
    /// Only SCRAM-SHA-256 or SCRAM-SHA-512 [default: both for a new user, otherwise those that the user has]
    #[arg(long, value_name = "NAME", value_parser = scram_mechanism)]
    pub mechanism: Option<ScramMechanism>,
    /// Iterations of the password hash [default: 4096 for a new user, otherwise unchanged]
    #[arg(long, value_parser = value_parser!(u32).range(4096..=16_384))]
    pub iterations: Option<u32>,
    #[command(flatten)]
    pub args: ChangeArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AclsCommand {
    /// Show all ACLs, or those that match the flags
    List(AclArgs),
    /// Allow or deny users operations on resources
    #[command(group = any_of("who", &["user"]), group = any_of("what", &["operation"]))]
    #[command(group = any_of("resource", &["topic", "group", "transactional_id", "cluster"]))]
    Create(AclArgs),
    /// Show the ACLs that match the flags; delete them with --execute
    #[command(group = any_of("filter", &["user", "topic", "group", "transactional_id", "cluster"]))]
    Delete {
        /// Delete the ACLs
        #[arg(long)]
        execute: bool,
        #[command(flatten)]
        acls: AclArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct AclArgs {
    /// A user, as alice or User:alice, or * for everyone. May be repeated
    #[arg(long, alias = "principal", value_parser = user)]
    pub user: Vec<String>,
    /// Operations, separated by commas: read, write, create, delete, alter, describe, describe-configs, alter-configs,
    /// cluster-action, idempotent-write or all
    #[arg(long, value_parser = operations)]
    pub operation: Vec<Operations>,
    /// Topics, separated by commas, or * for all
    #[arg(long, value_delimiter = ',', value_parser = name)]
    pub topic: Vec<String>,
    /// A group, or * for all. May be repeated
    #[arg(long, value_parser = name)]
    pub group: Vec<String>,
    /// A transactional id, or * for all. May be repeated
    #[arg(long, value_name = "ID", value_parser = name)]
    pub transactional_id: Vec<String>,
    /// The cluster
    #[arg(long)]
    pub cluster: bool,
    /// The names of the resources are prefixes
    #[arg(long)]
    pub prefixed: bool,
    /// The IP address of the client, a network such as 192.0.2.0/24, or * for all [default for create: *]
    #[arg(long, value_parser = host)]
    pub host: Option<String>,
    /// ACLs that allow [default for create]
    #[arg(long, conflicts_with = "deny")]
    pub allow: bool,
    /// ACLs that deny. They override those that allow
    #[arg(long)]
    pub deny: bool,
    #[command(flatten)]
    pub args: ChangeArgs,
}

type Operations = Vec<Operation>;

#[derive(Debug, Subcommand)]
pub(crate) enum QuotasCommand {
    /// Show all quotas
    List(ChangeArgs),
    /// Set quotas. They apply to each broker separately
    Set {
        /// producer_byte_rate or consumer_byte_rate (per second, such as 10MB), request_percentage,
        /// controller_mutation_rate; for an address connection_creation_rate
        #[arg(required = true, value_name = "KEY=VALUE", value_delimiter = ',', value_parser = quota)]
        quotas: Vec<(String, f64)>,
        #[command(flatten)]
        entity: QuotaEntity,
        #[command(flatten)]
        args: ChangeArgs,
    },
    /// Delete quotas
    Delete {
        /// The quotas to delete [default: all of this user, client id or address]
        #[arg(value_name = "KEY", value_delimiter = ',', value_parser = quota_key)]
        keys: Vec<String>,
        #[command(flatten)]
        entity: QuotaEntity,
        #[command(flatten)]
        args: ChangeArgs,
    },
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct QuotaEntity {
    /// For this user
    #[arg(long, value_parser = user)]
    pub user: Option<String>,
    /// For this client id. Can be combined with a user
    #[arg(long, value_parser = name)]
    pub client_id: Option<String>,
    /// For this IP address
    #[arg(long, value_parser = name)]
    pub ip: Option<String>,
    /// For each one that has no quota of its own. May be repeated
    #[arg(long, value_name = "KIND", value_delimiter = ',')]
    pub default: Vec<EntityKind>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum EntityKind {
    User,
    ClientId,
    Ip,
}

fn any_of(id: &'static str, flags: &[&'static str]) -> ArgGroup {
    ArgGroup::new(id).args(flags).required(true).multiple(true)
}

/// The name without `User:`.
pub(super) fn user(text: &str) -> Result<String, &'static str> {
    name(text.split_once(':').filter(|(kind, _)| input::is_keyword(kind, "User")).map_or(text, |(_, name)| name))
}

/// Brokers compare addresses, so an ACL with a host name would never apply.
fn host(text: &str) -> Result<String, &'static str> {
    match input::trim(text) {
        WILDCARD => Ok(WILDCARD.to_owned()),
        // It keeps its notation, because filters compare the text.
        text if is_acl_network(text) => Ok(text.to_owned()),
        text => {
            let address: IpAddr =
                text.parse().map_err(|_| "expected an IP address, a network such as 192.0.2.0/24, or *")?;
            Ok(address.to_canonical().to_string())
        }
    }
}

/// Whether an ACL can have this network as its host. One like `::ffff:192.0.2.0/120` would apply to no client.
pub(crate) fn is_acl_network(host: &str) -> bool {
    host.parse().is_ok_and(|network: IpNet| network.addr() == network.addr().to_canonical())
}

fn scram_mechanism(text: &str) -> Result<ScramMechanism, &'static str> {
    match sasl_mechanism(text) {
        Ok(SaslMechanism::Scram(mechanism)) => Ok(mechanism),
        _ => Err("must be SCRAM-SHA-256 or SCRAM-SHA-512; PLAIN accepts the password of either"),
    }
}

fn operations(text: &str) -> Result<Operations, String> {
    let operation = |item: &str| {
        let is_named = |known: &Operation| input::is_keyword(&item.replace(['-', '_'], ""), &format!("{known:?}"));
        Operation::ALL.iter().copied().find(is_named)
    };
    let operations: Option<Operations> = input::items(text, ',').map(operation).collect();
    operations.filter(|list| !list.is_empty()).ok_or_else(|| format!("expected some of {:?}", Operation::ALL))
}

fn quota_key(text: &str) -> Result<String, &'static str> {
    Ok(name(text)?.to_ascii_lowercase().replace(['-', '.'], "_"))
}

fn quota(text: &str) -> Result<(String, f64), &'static str> {
    let (key, value) = key_and_value(text)?;
    let key = quota_key(&key)?;
    let size = byte_rate(&value).ok().filter(|_| key.ends_with("byte_rate")).map(|ByteSize(bytes)| bytes as f64);
    let number = if key.ends_with("percentage") { value.trim_end_matches('%') } else { without_per_second(&value) };
    let value = number.trim_end().parse().ok().or(size).filter(|value| value.is_finite() && *value > 0.0);
    Ok((key, value.ok_or("expected a number above 0, or for a byte rate a size such as 10MB")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_of_an_acl_can_be_a_valid_network() {
        for network in ["192.0.2.7/24", "0.0.0.0/0", "2001:0DB8::/32", "::1/128"] {
            assert_eq!(host(&format!(" {network} ")).as_deref(), Ok(network));
        }
        for invalid in ["192.0.2.0/33", "192.0.2/24", "192.0.2.0/", "::/129", "::ffff:192.0.2.0/120", "kafka/8", "*/0"]
        {
            assert!(host(invalid).is_err(), "{invalid}");
        }
    }
}
