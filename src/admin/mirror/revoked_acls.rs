//! The ACLs that clients have deleted here, so that no mirror creates them again.
//!
//! One that a mirror has created is still in [`Mirror::acls`]. The others are listed as configs of a broker that does not
//! exist, like the claims of the bucket: all releases replicate these, and clients cannot read or change them.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};
use milepost_cluster::metadata::{
    ConfigResourceId, Configs, MetadataError, Mirror, REVOKED_ACL_PREFIX, RootEntry, RootRejection, RootState,
};
use milepost_security::{AclBinding, ResourceType};

use super::CALL_TIMEOUT;
use super::acl_scope::Acls;
use super::acls::AclCopier;

const RESOURCE: ConfigResourceId = milepost_cluster::metadata::REVOKED_ACLS;
/// Each change has the whole list twice. An item ends when the source no longer has the ACL.
const BYTES_MAX: usize = 2 << 20;
/// While others change the list.
const ATTEMPTS_MAX: usize = 32;

/// With the name of the mirror.
type Revoked = BTreeSet<(String, AclBinding)>;

fn read(view: &RootState) -> Revoked {
    let names = view.configs(&RESOURCE).into_iter().flat_map(Configs::keys);
    names.filter_map(|name| serde_json::from_str(name.strip_prefix(REVOKED_ACL_PREFIX)?).ok()).collect()
}

pub(super) fn revoked(view: &RootState, (name, mirror): (&str, &Mirror), local: &Acls) -> Acls {
    let listed = read(view).into_iter().filter(|(of, _)| of == name).map(|(_, acl)| acl);
    listed.filter(|acl| !local.contains(acl)).chain(mirror.acls.difference(local).cloned()).collect()
}

impl AclCopier {
    /// Call before the deletion.
    pub(super) async fn add_revoked(&self, acls: &[AclBinding]) -> anyhow::Result<()> {
        let view = self.local.cluster.view();
        let mut added = Revoked::new();
        for (name, mirror) in view.mirrors().filter(|(_, mirror)| mirror.settings.copies_acls) {
            let others =
                acls.iter().filter(|acl| acl.resource_type != ResourceType::Cluster && !mirror.acls.contains(acl));
            added.extend(others.map(|acl| (name.clone(), acl.clone())));
        }
        self.change_revoked(|all| all.extend(added.iter().cloned())).await
    }

    pub(super) async fn retain_revoked(
        &self,
        mirror: &str,
        is_kept: impl Fn(&AclBinding) -> bool,
    ) -> anyhow::Result<()> {
        self.change_revoked(|all| all.retain(|(of, acl)| of != mirror || is_kept(acl))).await
    }

    async fn change_revoked(&self, change: impl Fn(&mut Revoked)) -> anyhow::Result<()> {
        for _ in 0..ATTEMPTS_MAX {
            let view = self.local.cluster.view();
            let before = view.configs(&RESOURCE).cloned().unwrap_or_default();
            let mut all = read(&view);
            change(&mut all);
            let mut after = Configs::new();
            for item in &all {
                after.insert(format!("{REVOKED_ACL_PREFIX}{}", serde_json::to_string(item)?), String::new());
            }
            if after == before {
                return Ok(());
            }
            ensure!(after.keys().map(String::len).sum::<usize>() <= BYTES_MAX, "the list of deleted ACLs is full");
            match self
                .local
                .cluster
                .propose(RootEntry::AlterConfigs { resource: RESOURCE, before, after }, CALL_TIMEOUT)
                .await
            {
                Err(MetadataError::Rejected(RootRejection::ConfigsChanged)) => {}
                result => return Ok(result.map(drop)?),
            }
        }
        bail!("ACLs were deleted at the same time")
    }
}
