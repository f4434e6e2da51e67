//! Copies the ACLs of topics, groups and transactional ids. Those of the cluster resource stay local.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context, bail};
use kafka_protocol::messages::DescribeAclsRequest;
use kafka_protocol::messages::create_acls_request::AclCreation;
use milepost_api::{AdminService, acl_binding};
use milepost_cluster::metadata::{Mirror, MirrorChange};
use milepost_security::{AclBinding, Authorizer, AuthorizerMode, ResourceType, WILDCARD};
use milepost_wire::protocol::{ErrorCode, StrBytes};

use super::acl_plan::{AclPlan, AclState, plan};
use super::acl_scope::{Acls, Resources, Scope, implies};
use super::compare::limited;
use super::local_cluster::LocalCluster;
use super::revoked_acls::revoked;
use super::source::{Source, SourceMetadata, check};
use super::source_groups::group_selection;
use super::topics::matching;
use super::{GROUPS_OF_TOPICS, NamePattern};

/// Kafka's code in filters.
const ANY: i8 = 1;
/// The controller and the broker that starts a promotion may copy at the same time.
const ATTEMPTS_MAX: usize = 3;

impl Source {
    /// Includes those for networks, and returns why others are left out. `None` if the source has no authorizer.
    pub async fn describe_acls(&self, metadata: &SourceMetadata) -> anyhow::Result<Option<(Acls, Vec<String>)>> {
        let request = DescribeAclsRequest::default()
            .with_resource_type_filter(ANY)
            .with_resource_name_filter(None)
            .with_pattern_type_filter(ANY)
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(ANY)
            .with_permission_type(ANY);
        let response = self.send(&metadata.address, &request).await?;
        if response.error_code == ErrorCode::SecurityDisabled.code() {
            return Ok(None);
        }
        check(response.error_code, "Describe on the cluster")?;
        let copied_types =
            [ResourceType::Topic, ResourceType::Group, ResourceType::TransactionalId].map(ResourceType::code);
        let (mut acls, mut problems) = (Acls::new(), Vec::new());
        for resource in response.resources.iter().filter(|resource| copied_types.contains(&resource.resource_type)) {
            for acl in &resource.acls {
                let creation = AclCreation::default()
                    .with_resource_type(resource.resource_type)
                    .with_resource_name(resource.resource_name.clone())
                    .with_resource_pattern_type(resource.pattern_type)
                    .with_principal(acl.principal.clone())
                    .with_host(if acl.host.contains('/') {
                        StrBytes::from_static_str(WILDCARD)
                    } else {
                        acl.host.clone()
                    })
                    .with_operation(acl.operation)
                    .with_permission_type(acl.permission_type);
                let name = resource.resource_name.as_str();
                match acl_binding(&creation) {
                    Ok(valid) => drop(acls.insert(AclBinding { host: acl.host.to_string(), ..valid })),
                    Err(e) => {
                        problems.push(format!("an ACL of {:?} on {name:?} is not copied: {e}", acl.principal.as_str()))
                    }
                }
            }
        }
        Ok(Some((acls, problems)))
    }
}

/// Copies ACLs, except those that clients have deleted here.
pub(super) struct AclCopier {
    pub local: Arc<LocalCluster>,
    pub admin: Arc<AdminService>,
    pub authorizer: Authorizer,
}

impl AclCopier {
    /// Also returns the ACLs of the source.
    pub(super) async fn plan_acls(
        &self,
        source: &Source,
        metadata: &SourceMetadata,
        mirror: &Mirror,
    ) -> anyhow::Result<(AclPlan, Acls)> {
        let (acls, invalid) = source.describe_acls(metadata).await?.context("the source has no authorizer")?;
        let topics = matching(metadata, &NamePattern::parse(&mirror.settings.topics)?);
        let of_groups = Vec::from_iter(acls.iter().map(Resources::of).filter(|of| of.kind == ResourceType::Group));
        // A group that is missing now gets its ACLs later.
        let mut groups = BTreeSet::new();
        if mirror.settings.groups.as_deref() == Some(GROUPS_OF_TOPICS) {
            if !of_groups.is_empty() {
                let ids =
                    topics.iter().filter_map(|&name| Some((name.to_owned(), metadata.topic(name).ok()?.id))).collect();
                groups.extend(source.read_groups(metadata, &ids, &|_| true).await.offsets.into_keys());
            }
        } else if of_groups.iter().any(|of| of.is_prefix) {
            let (listed, _) = source.list_groups(metadata, &group_selection(&mirror.settings)?).await;
            groups.extend(listed.into_iter().map(|group| group.id));
        }
        let view = self.local.cluster.view();
        let scope = Scope::new(&view, (&source.name, mirror), &topics, groups)?;
        let local: Acls = view.acls().iter().cloned().collect();
        let revoked = revoked(&view, (&source.name, mirror), &local);
        let state = AclState { source: acls, local, copied: mirror.acls.clone(), revoked, level: view.format_level() };
        let mut plan = plan(&state, &scope);
        let unenforced = self.unenforced_acls().filter(|_| !state.source.is_empty());
        plan.notes = limited(unenforced.into_iter().chain(invalid).chain(plan.notes));
        Ok((plan, state.source))
    }

    /// Returns what it has left out.
    pub(super) async fn copy_acls(&self, source: &Source, metadata: &SourceMetadata) -> anyhow::Result<Vec<String>> {
        let name = &source.name;
        for _ in 0..ATTEMPTS_MAX {
            let mirror = self.local.cluster.view().mirror(name).context("the mirror is deleted")?.clone();
            let (AclPlan { created, deleted, notes, .. }, at_source) =
                self.plan_acls(source, metadata, &mirror).await?;
            if self.local.cluster.view().mirror(name) != Some(&mirror) {
                continue;
            }
            if !created.is_empty() || !deleted.is_empty() {
                self.admin.audit_log.log_copied_acls(name, &created, &deleted);
                self.local.change(MirrorChange::ChangeAcls { mirror: name.clone(), created, deleted }).await?;
            }
            self.retain_revoked(name, |acl| implies(&at_source, acl)).await?;
            return Ok(notes);
        }
        bail!("the mirror was changed at the same time")
    }

    /// Why equal ACLs may allow more here.
    pub(super) fn unenforced_acls(&self) -> Option<String> {
        let reason = match self.authorizer.mode {
            AuthorizerMode::Acl if !self.authorizer.allow_everyone_if_no_acl_found => return None,
            AuthorizerMode::Acl => "allows everybody what has no ACL here (allow_everyone_if_no_acl_found)",
            AuthorizerMode::Off | AuthorizerMode::Report => "enforces none (authorizer)",
        };
        Some(format!("the source has ACLs, but this cluster {reason}"))
    }
}
