//! Copies the ACLs of topics, groups and transactional ids. Those of the cluster resource stay local.

use std::collections::BTreeSet;

use anyhow::Context;
use kafka_protocol::messages::DescribeAclsRequest;
use kafka_protocol::messages::create_acls_request::AclCreation;

use super::poll::Poller;
use super::source::{Source, SourceMetadata, check};
use crate::api::acl_binding;
use crate::metadata::{Mirror, MirrorChange, MirrorState};
use crate::security::{AclBinding, Operation, PermissionType, ResourceType};

/// Kafka's code in filters.
const ANY: i8 = 1;
/// In one entry.
const CHANGES_MAX: usize = 10_000;

impl Source {
    /// Also returns why others are left out.
    pub async fn describe_acls(
        &self,
        metadata: &SourceMetadata,
    ) -> anyhow::Result<(BTreeSet<AclBinding>, Vec<String>)> {
        let request = DescribeAclsRequest::default()
            .with_resource_type_filter(ANY)
            .with_resource_name_filter(None)
            .with_pattern_type_filter(ANY)
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(ANY)
            .with_permission_type(ANY);
        let response = self.send(&metadata.address, &request).await?;
        check(response.error_code, "Describe on the cluster").context("ACLs are not copied")?;
        let copied_types =
            [ResourceType::Topic, ResourceType::Group, ResourceType::TransactionalId].map(ResourceType::code);
        let (mut acls, mut problems) = (BTreeSet::new(), Vec::new());
        for resource in response.resources.iter().filter(|resource| copied_types.contains(&resource.resource_type)) {
            for acl in &resource.acls {
                let creation = AclCreation::default()
                    .with_resource_type(resource.resource_type)
                    .with_resource_name(resource.resource_name.clone())
                    .with_resource_pattern_type(resource.pattern_type)
                    .with_principal(acl.principal.clone())
                    .with_host(acl.host.clone())
                    .with_operation(acl.operation)
                    .with_permission_type(acl.permission_type);
                let name = resource.resource_name.as_str();
                match acl_binding(&creation) {
                    Ok(acl) if blocks_source(&acl) => {
                        problems.push(format!("the ACL Deny Write for User:* on {name:?} is not copied"))
                    }
                    Ok(acl) => drop(acls.insert(acl)),
                    Err(e) => {
                        problems.push(format!("an ACL of {:?} on {name:?} is not copied: {e}", acl.principal.as_str()))
                    }
                }
            }
        }
        Ok((acls, problems))
    }
}

/// Operators add it at the source for a promotion.
fn blocks_source(acl: &AclBinding) -> bool {
    (acl.resource_type, acl.permission, acl.operation) == (ResourceType::Topic, PermissionType::Deny, Operation::Write)
        && acl.principal.is_wildcard()
}

impl Poller<'_> {
    pub async fn copy_acls(&mut self, mirror: &Mirror, metadata: &SourceMetadata) -> anyhow::Result<()> {
        let (source, problems) = self.source.describe_acls(metadata).await?;
        self.findings.notes.extend(problems);
        let view = self.mirrors.cluster.view();
        let local: BTreeSet<&AclBinding> = view.acls().iter().collect();
        let mut created: Vec<AclBinding> = source.iter().filter(|acl| !local.contains(acl)).cloned().collect();
        // So that no part of the list allows more than all of it.
        created.sort_by_key(|acl| acl.permission != PermissionType::Deny);
        let mut deleted: Vec<AclBinding> = mirror.acls.difference(&source).cloned().collect();
        deleted.sort_by_key(|acl| acl.permission == PermissionType::Deny);
        // Operators take rights away at the source to keep clients from it. These clients need them here.
        let moved = self.copies(|copy| matches!(copy.state, MirrorState::Promoting(_)) || !copy.end_offsets.is_empty());
        if !mirror.promoted_topics.is_empty() || !moved.is_empty() {
            let denials = created.extract_if(.., |acl| acl.permission == PermissionType::Deny).count();
            let count = denials + std::mem::take(&mut deleted).len();
            let note =
                format!("topics are promoted, so {count} ACLs that the source has deleted or denies are not copied");
            self.findings.notes.extend((count > 0).then_some(note));
            // An allowance may depend on a denial.
            created.retain(|_| denials == 0);
        }
        created.truncate(CHANGES_MAX);
        deleted.truncate(CHANGES_MAX);
        if created.is_empty() && deleted.is_empty() {
            return Ok(());
        }
        let change = MirrorChange::ChangeAcls { mirror: self.source.name.clone(), created, deleted };
        self.mirrors.change(change).await.context("ACLs are not copied")
    }
}
