//! `milepost acls`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, ensure};
use clap::{ArgGroup, Args, Subcommand};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::{CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest};
use milepost_api::ACLS_PER_REQUEST_MAX;
use milepost_base::config::command_values::{name, user};
use milepost_security::{
    AclBinding, CLUSTER_NAME, Operation, PatternType, PermissionType, Principal, ResourceType, WILDCARD, is_acl_network,
};
use milepost_types::input;
use milepost_wire::server::CONTROL_FRAME_BYTES;
use serde_json::{Value, json};

use crate::any_broker::AnyBroker;
use crate::args::ChangeArgs;
use crate::kafka_client::{check_error, string};
use crate::table::{print_report, table, warn};
use crate::{topic_names, users};

#[derive(Debug, Subcommand)]
pub enum AclsCommand {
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
pub struct AclArgs {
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

fn any_of(id: &'static str, flags: &[&'static str]) -> ArgGroup {
    ArgGroup::new(id).args(flags).required(true).multiple(true)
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

fn operations(text: &str) -> Result<Operations, String> {
    let operation = |item: &str| {
        let is_named = |known: &Operation| input::is_keyword(&item.replace(['-', '_'], ""), &format!("{known:?}"));
        Operation::ALL.iter().copied().find(is_named)
    };
    let operations: Option<Operations> = input::items(text, ',').map(operation).collect();
    operations.filter(|list| !list.is_empty()).ok_or_else(|| format!("expected some of {:?}", Operation::ALL))
}

/// In a filter, the code that matches every type, operation or permission.
const ANY: i8 = 1;
/// The rest of a frame is for the other fields.
const REQUEST_NAME_BYTES_MAX: usize = CONTROL_FRAME_BYTES / 10 * 9;

type Acls = BTreeSet<AclBinding>;

pub async fn run(command: AclsCommand) -> anyhow::Result<()> {
    let (AclsCommand::List(flags) | AclsCommand::Create(flags) | AclsCommand::Delete { acls: flags, .. }) = &command;
    let broker = AnyBroker::connect(&flags.args).await?;
    let acls = match command {
        AclsCommand::Create(_) => combinations(flags)?,
        _ => matching(&broker, flags).await.context("cannot read the ACLs")?,
    };
    let (changed, result) = match command {
        AclsCommand::List(_) => (false, ""),
        AclsCommand::Create(_) => {
            for part in parts(&acls, PermissionType::Deny) {
                create(&broker, &part).await.context("cannot create all ACLs")?;
            }
            let users = users::describe(&broker, None).await.unwrap_or_default();
            warn_of_letter_case(&flags.user, &Vec::from_iter(users.into_keys()));
            if !flags.topic.is_empty() {
                warn_of_letter_case(&flags.topic, &topic_names::existing(&broker).await.unwrap_or_default());
            }
            (true, "\nthese ACLs were created\n")
        }
        AclsCommand::Delete { .. } if acls.is_empty() => (false, "\nnothing was changed: no ACL matches\n"),
        AclsCommand::Delete { execute: false, .. } => (false, "\nnothing was changed: --execute deletes these ACLs\n"),
        AclsCommand::Delete { .. } => {
            for part in parts(&acls, PermissionType::Allow) {
                delete(&broker, &part).await.context("cannot delete all ACLs")?;
            }
            (true, "\nthese ACLs were deleted\n")
        }
    };
    let rows: Vec<Vec<String>> = acls.iter().map(row).collect();
    let fields = ["principal", "permission", "operation", "resource_type", "pattern_type", "resource_name", "host"];
    let acls: Vec<Value> = rows.iter().map(|row| fields.into_iter().zip(row.clone()).collect()).collect();
    print_report(&json!({ "acls": acls, "changed": changed }), flags.args.json, |_| {
        table(&["PRINCIPAL", "PERMISSION", "OPERATION", "RESOURCE", "PATTERN", "NAME", "HOST"], &rows) + result
    })
}

/// Other names that do not exist are normal: an ACL may precede its topic, and a user may have a certificate.
fn warn_of_letter_case(names: &[String], existing: &[String]) {
    for name in names.iter().filter(|name| !existing.contains(name)) {
        if let Some(similar) = existing.iter().find(|other| other.eq_ignore_ascii_case(name)) {
            warn(format!("{name:?} does not match {similar:?}: the letter case counts"));
        }
    }
}

fn row(acl: &AclBinding) -> Vec<String> {
    vec![
        acl.principal.to_string(),
        format!("{:?}", acl.permission),
        format!("{:?}", acl.operation),
        format!("{:?}", acl.resource_type),
        format!("{:?}", acl.pattern_type),
        acl.resource_name.clone(),
        acl.host.clone(),
    ]
}

fn resources(flags: &AclArgs) -> Vec<(ResourceType, PatternType, &str)> {
    let pattern = if flags.prefixed { PatternType::Prefixed } else { PatternType::Literal };
    let named = [
        (ResourceType::Topic, &flags.topic),
        (ResourceType::Group, &flags.group),
        (ResourceType::TransactionalId, &flags.transactional_id),
    ];
    let named =
        named.into_iter().flat_map(|(kind, names)| names.iter().map(move |name| (kind, pattern, name.as_str())));
    named.chain(flags.cluster.then_some((ResourceType::Cluster, PatternType::Literal, CLUSTER_NAME))).collect()
}

/// Whether any request needs this operation on such a resource.
fn applies(operation: Operation, resource: ResourceType) -> bool {
    use ResourceType::{Cluster, Group, Topic, TransactionalId};
    let resources: &[ResourceType] = match operation {
        Operation::All | Operation::Describe => return true,
        Operation::Read => &[Topic, Group],
        Operation::Write => &[Topic, TransactionalId],
        Operation::Create | Operation::Alter => &[Topic, Cluster],
        Operation::Delete | Operation::DescribeConfigs | Operation::AlterConfigs => &[Topic, Group, Cluster],
        Operation::ClusterAction | Operation::IdempotentWrite => &[Cluster],
        Operation::TwoPhaseCommit => &[TransactionalId],
        Operation::CreateTokens | Operation::DescribeTokens => &[],
    };
    resources.contains(&resource)
}

/// An ACL for each user and resource, with each operation that applies to the resource.
fn combinations(flags: &AclArgs) -> anyhow::Result<Acls> {
    let operations = flags.operation.concat();
    let mut acls = Acls::new();
    for (resource_type, pattern_type, name) in resources(flags) {
        let is_misplaced = name.contains(WILDCARD) && (name != WILDCARD || flags.prefixed);
        ensure!(!is_misplaced, "{name:?}: * is a wildcard only alone; for a prefix, use --prefixed and no *");
        let applying: Vec<_> = operations.iter().filter(|operation| applies(**operation, resource_type)).collect();
        ensure!(!applying.is_empty(), "none of {operations:?} applies to a {resource_type:?}");
        for &operation in applying {
            acls.extend(flags.user.iter().map(|user| AclBinding {
                resource_type,
                pattern_type,
                resource_name: name.to_owned(),
                principal: Principal::user(user),
                host: flags.host.as_deref().unwrap_or(WILDCARD).to_owned(),
                operation,
                permission: if flags.deny { PermissionType::Deny } else { PermissionType::Allow },
            }));
        }
    }
    for operation in operations {
        ensure!(acls.iter().any(|acl| acl.operation == operation), "{operation:?} applies to none of the resources");
    }
    Ok(acls)
}

/// Filters here, because a filter in the request has only one value of each kind.
async fn matching(broker: &AnyBroker, flags: &AclArgs) -> anyhow::Result<Acls> {
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let response = broker.send(&request).await?;
    check_error(response.error_code, response.error_message.as_deref())?;
    let acls = response.resources.iter().flat_map(|resource| resource.acls.iter().map(|acl| decode(resource, acl)));
    let mut acls = acls.collect::<Option<Acls>>().context("the broker has ACLs of an unknown kind")?;
    let (resources, operations) = (resources(flags), flags.operation.concat());
    acls.retain(|acl| {
        let has_resource = match resources[..] {
            [] => !flags.prefixed || acl.pattern_type == PatternType::Prefixed,
            _ => resources.contains(&(acl.resource_type, acl.pattern_type, &acl.resource_name)),
        };
        let is_excluded = if acl.permission == PermissionType::Deny { flags.allow } else { flags.deny };
        has_resource
            && !is_excluded
            && (flags.user.is_empty() || flags.user.iter().any(|user| acl.principal == Principal::user(user)))
            && (operations.is_empty() || operations.contains(&acl.operation))
            && flags.host.as_ref().is_none_or(|host| *host == acl.host)
    });
    Ok(acls)
}

fn decode(resource: &DescribeAclsResource, acl: &AclDescription) -> Option<AclBinding> {
    Some(AclBinding {
        resource_type: ResourceType::from_code(resource.resource_type)?,
        pattern_type: PatternType::from_code(resource.pattern_type)?,
        resource_name: resource.resource_name.to_string(),
        principal: acl.principal.parse().ok()?,
        host: acl.host.to_string(),
        operation: Operation::from_code(acl.operation)?,
        permission: PermissionType::from_code(acl.permission_type)?,
    })
}

/// Divides a change among as few requests as possible. It begins with the permission `first`, so that no part grants more
/// than the whole. ACLs of the cluster are last, because they decide whether the caller may continue.
fn parts(acls: &Acls, first: PermissionType) -> Vec<Acls> {
    let bytes = |acl: &AclBinding| acl.resource_name.len() + acl.principal.to_string().len() + acl.host.len();
    let fitting = REQUEST_NAME_BYTES_MAX / acls.iter().map(bytes).max().unwrap_or(1);
    let mut ordered = Vec::from_iter(acls);
    ordered.sort_by_key(|acl| (acl.resource_type == ResourceType::Cluster, acl.permission != first));
    let parts = ordered.rchunks(fitting.clamp(1, ACLS_PER_REQUEST_MAX)).rev();
    parts.map(|part| part.iter().copied().cloned().collect()).collect()
}

async fn create(broker: &AnyBroker, acls: &Acls) -> anyhow::Result<()> {
    let creations = acls.iter().map(|acl| {
        AclCreation::default()
            .with_resource_type(acl.resource_type.code())
            .with_resource_name(string(&acl.resource_name))
            .with_resource_pattern_type(acl.pattern_type.code())
            .with_principal(string(&acl.principal.to_string()))
            .with_host(string(&acl.host))
            .with_operation(acl.operation.code())
            .with_permission_type(acl.permission.code())
    });
    let response = broker.send(&CreateAclsRequest::default().with_creations(creations.collect())).await?;
    response.results.iter().try_for_each(|result| check_error(result.error_code, result.error_message.as_deref()))
}

async fn delete(broker: &AnyBroker, acls: &Acls) -> anyhow::Result<()> {
    let filters = acls.iter().map(|acl| {
        DeleteAclsFilter::default()
            .with_resource_type_filter(acl.resource_type.code())
            .with_resource_name_filter(Some(string(&acl.resource_name)))
            .with_pattern_type_filter(acl.pattern_type.code())
            .with_principal_filter(Some(string(&acl.principal.to_string())))
            .with_host_filter(Some(string(&acl.host)))
            .with_operation(acl.operation.code())
            .with_permission_type(acl.permission.code())
    });
    for result in broker.send(&DeleteAclsRequest::default().with_filters(filters.collect())).await?.filter_results {
        check_error(result.error_code, result.error_message.as_deref())?;
        result.matching_acls.iter().try_for_each(|acl| check_error(acl.error_code, acl.error_message.as_deref()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_acls_are_sent_in_parts_that_restrict_first_and_change_the_cluster_last() {
        let acl = |number: usize| AclBinding {
            resource_type: if number < 2 { ResourceType::Cluster } else { ResourceType::Group },
            pattern_type: PatternType::Literal,
            resource_name: format!("{number:01000}"),
            principal: Principal::user("a"),
            host: WILDCARD.to_owned(),
            operation: Operation::All,
            permission: [PermissionType::Allow, PermissionType::Deny][number % 2],
        };
        let acls: Acls = (0..5000).map(acl).collect();
        for first in [PermissionType::Allow, PermissionType::Deny] {
            let [earlier, later]: [Acls; 2] = parts(&acls, first).try_into().unwrap();
            assert!(earlier.iter().all(|acl| acl.permission == first && acl.resource_type == ResourceType::Group));
            assert!(&earlier | &later == acls);
        }
    }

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
