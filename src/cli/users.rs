//! `milepost users`: SCRAM credentials. Passwords are salted here, and are not sent.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::{Args, Subcommand, value_parser};
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;
use kafka_protocol::messages::{AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest};
use milepost_base::config::command_values::user;
use milepost_base::config::{path, sasl_mechanism};
use milepost_base::kafka_client::{password_from, read_password};
use milepost_security::{SaslMechanism, ScramClient, ScramMechanism};
use milepost_wire::protocol::ErrorCode;
use serde_json::json;

use crate::any_broker::AnyBroker;
use crate::args::ChangeArgs;
use crate::kafka_client::{NO_RESULT, check_error, string};
use crate::table::{print_report, shortened, table};

#[derive(Debug, Subcommand)]
pub enum UsersCommand {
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
pub struct PasswordArgs {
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

fn scram_mechanism(text: &str) -> Result<ScramMechanism, &'static str> {
    match sasl_mechanism(text) {
        Ok(SaslMechanism::Scram(mechanism)) => Ok(mechanism),
        _ => Err("must be SCRAM-SHA-256 or SCRAM-SHA-512; PLAIN accepts the password of either"),
    }
}

/// The iterations of each mechanism of a user.
type Credentials = BTreeMap<ScramMechanism, u32>;

pub async fn run(command: UsersCommand) -> anyhow::Result<()> {
    match command {
        UsersCommand::List(args) => list(&args).await,
        UsersCommand::Create(args) => set_password(&args, true).await,
        UsersCommand::Alter(args) => set_password(&args, false).await,
        UsersCommand::Delete { name, if_exists, args } => delete(&name, if_exists, &args).await,
    }
}

async fn list(args: &ChangeArgs) -> anyhow::Result<()> {
    let (mut users, mut rows) = (Vec::new(), Vec::new());
    for (user, credentials) in describe(&AnyBroker::connect(args).await?, None).await? {
        let names: Vec<&str> = credentials.keys().map(|mechanism| mechanism.name()).collect();
        rows.push(vec![user.clone(), names.join(",")]);
        let credentials =
            credentials.iter().map(|(kind, count)| json!({ "mechanism": kind.name(), "iterations": count }));
        users.push(json!({ "user": user, "credentials": credentials.collect::<Vec<_>>() }));
    }
    print_report(&json!({ "users": users }), args.json, |_| table(&["USER", "MECHANISMS"], &rows))
}

async fn set_password(change: &PasswordArgs, is_new: bool) -> anyhow::Result<()> {
    let PasswordArgs { name, args, .. } = change;
    let password = new_password(&change.password_file)?;
    let broker = AnyBroker::connect(args).await?;
    let existing = describe(&broker, Some(name)).await?.remove(name).unwrap_or_default();
    ensure!(!is_new || existing.is_empty(), "user {name:?} exists already: `milepost users alter` sets the password");
    ensure!(is_new || !existing.is_empty(), "user {name:?} does not exist");
    let all = if is_new { ScramMechanism::ALL.to_vec() } else { existing.keys().copied().collect() };
    let mechanisms = change.mechanism.map_or(all, |mechanism| vec![mechanism]);
    for &mechanism in &mechanisms {
        let iterations = change.iterations.or(existing.get(&mechanism).copied());
        let iterations = iterations.unwrap_or(*ScramMechanism::ITERATIONS.start());
        let (salt, salted_password) = ScramClient::salt_password(mechanism, &password, iterations);
        let upsertion = ScramCredentialUpsertion::default()
            .with_name(string(name))
            .with_mechanism(mechanism.code())
            .with_iterations(iterations as i32)
            .with_salt(salt.into())
            .with_salted_password(salted_password.into());
        let altering = alter(&broker, AlterUserScramCredentialsRequest::default().with_upsertions(vec![upsertion]));
        altering.await.with_context(|| format!("cannot set the password of {name:?} for {}", mechanism.name()))?;
    }
    for unchanged in existing.keys().filter(|mechanism| !mechanisms.contains(mechanism)) {
        eprintln!("warning: the password for {} is unchanged, and PLAIN accepts it too", unchanged.name());
    }
    print_change(name, true, if is_new { "created" } else { "changed" }, args)
}

fn new_password(path: &Path) -> anyhow::Result<String> {
    let password =
        if path == Path::new("-") { password_from(std::io::stdin(), "new password")? } else { read_password(path)? };
    ensure!(
        !password.is_empty() && !password.contains(['\r', '\n', '\0']),
        "--password-file must have one line of text"
    );
    if password.trim() != password {
        eprintln!("warning: the password begins or ends with a space");
    }
    Ok(password)
}

async fn delete(name: &str, if_exists: bool, args: &ChangeArgs) -> anyhow::Result<()> {
    let broker = AnyBroker::connect(args).await?;
    let Some(credentials) = describe(&broker, Some(name)).await?.remove(name) else {
        ensure!(if_exists, "user {name:?} does not exist");
        return print_change(name, false, "does not exist", args);
    };
    for mechanism in credentials.keys() {
        let deletion = ScramCredentialDeletion::default().with_name(string(name)).with_mechanism(mechanism.code());
        let altering = alter(&broker, AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion]));
        altering.await.with_context(|| format!("cannot delete the password of {name:?} for {}", mechanism.name()))?;
    }
    print_change(name, true, "deleted", args)
}

pub(super) async fn describe(broker: &AnyBroker, user: Option<&str>) -> anyhow::Result<BTreeMap<String, Credentials>> {
    let names = user.map(|name| vec![UserName::default().with_name(string(name))]);
    let response = broker.send(&DescribeUserScramCredentialsRequest::default().with_users(names)).await?;
    check_error(response.error_code, response.error_message.as_deref()).context("cannot read the users")?;
    let mut users = BTreeMap::new();
    for result in response.results.iter().filter(|result| result.error_code != ErrorCode::ResourceNotFound.code()) {
        check_error(result.error_code, result.error_message.as_deref())?;
        let infos = result.credential_infos.iter();
        let known = infos.filter_map(|info| Some((ScramMechanism::from_code(info.mechanism)?, info.iterations as u32)));
        users.insert(result.user.to_string(), known.collect());
    }
    Ok(users)
}

/// A request can change only one mechanism of a user (KIP-554).
async fn alter(broker: &AnyBroker, request: AlterUserScramCredentialsRequest) -> anyhow::Result<()> {
    let result = broker.send(&request).await?.results.pop().context(NO_RESULT)?;
    check_error(result.error_code, result.error_message.as_deref())
}

fn print_change(user: &str, changed: bool, text: &str, args: &ChangeArgs) -> anyhow::Result<()> {
    print_report(&json!({ "user": user, "changed": changed }), args.json, |_| {
        format!("user {} {text}\n", shortened(user))
    })
}
