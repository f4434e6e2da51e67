//! Who can log in with a password?

use maud::{Markup, html};
use milepost_security::{Operation, Principal, Resource, ScramMechanism};
use milepost_wire::protocol::ApiKey;
use serde::Serialize;

use super::{Answer, Failure, Paging, Params, Screen, Severity, query, verb};
use crate::console::access::Viewer;
use crate::console::collector::Collector;
use crate::console::html::parts::{badge, pager, search, table};
use crate::console::html::units::{count, shortened};

#[derive(Serialize)]
pub struct Users {
    answer: Answer,
    users: Vec<UserRow>,
    paging: Paging,
}

#[derive(Serialize)]
struct UserRow {
    user: String,
    mechanisms: Vec<&'static str>,
    super_user: bool,
}

impl Screen for Users {
    const PATH: &'static str = "users";
    const SECTION: &'static str = "Users";
    const QUESTION: &'static str = "Who can log in?";

    fn authorize(viewer: &Viewer, _: &Params) -> Result<(), Failure> {
        viewer.require_private(ApiKey::DescribeUserScramCredentials, Operation::Describe, Resource::Cluster)
    }

    async fn collect(collector: &Collector, params: &Params, _: &Viewer) -> Result<Users, Failure> {
        let _turn = collector.large_tasks.acquire().await;
        let (root, matches) = (collector.cluster.view(), params.search());
        let credentials = root.scram_credentials();
        let matching: Vec<&str> = credentials.users().filter(|user| matches(user)).collect();
        let (page, paging) = params.page_of(&matching);
        let users = page.iter().map(|&user| {
            let mechanisms = ScramMechanism::ALL.into_iter().filter(|own| credentials.get(user, *own).is_some());
            UserRow {
                user: user.to_owned(),
                mechanisms: mechanisms.map(ScramMechanism::name).collect(),
                super_user: collector.authorizer.super_users.contains(&Principal::user(user)),
            }
        });
        let total = credentials.users().count();
        let headline = format!("{} {} a password.", count(total, "user"), verb(total, "has", "have"));
        let answer = Answer::new(Severity::Info, headline, "Clients with a certificate or a token are not listed.");
        Ok(Users { answer, users: users.collect(), paging })
    }

    fn answer(&self) -> &Answer {
        &self.answer
    }

    fn evidence(&self, params: &Params) -> Markup {
        let head = html! { th { "User" } th { "Mechanisms" } th { "Permissions" } };
        let rows = html! {
            @for row in &self.users {
                tr {
                    th scope="row" { bdi { (shortened(&row.user)) } }
                    td { (row.mechanisms.join(", ")) }
                    td {
                        @if row.super_user { (badge(Severity::Info, "Super user")) }
                        @else { a href=(query("acls", [("search", format!("User:{}", row.user).as_str())])) { "ACLs" } }
                    }
                }
            }
        };
        html! {
            (table("Users", html! { div.controls { (search(params, "Find users")) } }, head, rows))
            (pager(params, &self.paging))
            p.note { code { "milepost users" } " creates users and changes their passwords." }
        }
    }
}
