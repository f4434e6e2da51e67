//! Who may do what?

use maud::{Markup, html};
use milepost_base::runtime::spawn_blocking;
use milepost_security::{AclBinding, Authorizer, AuthorizerMode, Operation, Resource, WILDCARD};
use milepost_wire::protocol::ApiKey;
use serde::Serialize;

use super::{Answer, Failure, Paging, Params, Screen, Severity, verb};
use crate::console::access::Viewer;
use crate::console::collector::Collector;
use crate::console::html::parts::{badge, pager, search, table};
use crate::console::html::units::{count, shortened};

#[derive(Serialize)]
pub struct Acls {
    answer: Answer,
    acls: Vec<AclRow>,
    paging: Paging,
}

#[derive(Serialize)]
struct AclRow {
    principal: String,
    host: String,
    permission: String,
    operation: String,
    resource_type: String,
    pattern_type: String,
    resource_name: String,
}

impl From<&AclBinding> for AclRow {
    fn from(acl: &AclBinding) -> AclRow {
        AclRow {
            principal: acl.principal.to_string(),
            host: acl.host.clone(),
            permission: format!("{:?}", acl.permission),
            operation: format!("{:?}", acl.operation),
            resource_type: format!("{:?}", acl.resource_type),
            pattern_type: format!("{:?}", acl.pattern_type),
            resource_name: acl.resource_name.clone(),
        }
    }
}

impl Screen for Acls {
    const PATH: &'static str = "acls";
    const SECTION: &'static str = "ACLs";
    const QUESTION: &'static str = "Who may do what?";

    fn authorize(viewer: &Viewer, _: &Params) -> Result<(), Failure> {
        viewer.require_private(ApiKey::DescribeAcls, Operation::Describe, Resource::Cluster)
    }

    /// In a blocking task, because there may be 200,000.
    async fn collect(collector: &Collector, params: &Params, _: &Viewer) -> Result<Acls, Failure> {
        let turn = collector.large_tasks.clone().acquire_owned().await;
        let (root, params) = (collector.cluster.view(), params.clone());
        let answer = answer(root.acls().len(), &collector.authorizer);
        let task = spawn_blocking(move || {
            let (_turn, matches) = (turn, params.search());
            let is_match = |acl: &&AclBinding| matches(&acl.resource_name) || matches(&acl.principal.to_string());
            let matching: Vec<&AclBinding> = root.acls().iter().filter(is_match).collect();
            let (page, paging) = params.page_of(&matching);
            Acls { answer, acls: page.iter().copied().map(AclRow::from).collect(), paging }
        });
        task.await.map_err(|_| Failure::collecting())
    }

    fn answer(&self) -> &Answer {
        &self.answer
    }

    fn evidence(&self, params: &Params) -> Markup {
        let head = html! { th { "Principal" } th { "Operation" } th { "Resource" } };
        let rows = html! {
            @for acl in &self.acls {
                @let tone = if acl.permission == "Allow" { Severity::Ok } else { Severity::Critical };
                tr {
                    th scope="row" {
                        bdi { (shortened(&acl.principal)) }
                        @if acl.host != WILDCARD { small { "from " (shortened(&acl.host)) } }
                    }
                    td { (badge(tone, &acl.permission)) " " (acl.operation) }
                    td.value {
                        bdi { (shortened(&acl.resource_name)) }
                        small { (acl.resource_type) ", " (acl.pattern_type.to_lowercase()) }
                    }
                }
            }
        };
        html! {
            (table("ACLs", html! { div.controls { (search(params, "Principal or resource")) } }, head, rows))
            (pager(params, &self.paging))
            p.note {
                "The search compares text: ACLs with * or a prefix may apply too. "
                code { "milepost acls" } " creates and deletes ACLs."
            }
        }
    }
}

fn answer(total: usize, authorizer: &Authorizer) -> Answer {
    let acls = format!("{} {}", count(total, "ACL"), verb(total, "is", "are"));
    let unenforced = |detail| Answer::new(Severity::Warning, "Every client of this broker may do everything.", detail);
    let enforced = |detail| Answer::new(Severity::Info, format!("{acls} enforced."), detail);
    match authorizer.mode {
        AuthorizerMode::Off => unenforced("The setting authorizer is off."),
        AuthorizerMode::Report => unenforced("The setting authorizer is report, so denials are only logged."),
        AuthorizerMode::Acl if authorizer.allow_everyone_if_no_acl_found => {
            enforced("Resources without an ACL are open to all.")
        }
        AuthorizerMode::Acl => enforced("Without an ACL, only super users have access."),
    }
}
