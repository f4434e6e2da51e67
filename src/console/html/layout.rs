//! The frame of every page, and the files that it loads.

use std::sync::LazyLock;

use maud::{DOCTYPE, Markup, html};

use crate::console::access::Viewer;
use crate::console::html::units::shortened;
use crate::console::screens::{Answer, Params};
use crate::metadata::Cluster;
use crate::security::{Operation, Resource};

pub const STYLE: &str = include_str!("assets/console.css");
pub const SCRIPT: &str = include_str!("assets/console.js");
pub const ICON: &str = include_str!("assets/icon.svg");

/// Part of the URLs of these files, so that browsers can keep them until they change.
static ASSETS_VERSION: LazyLock<u32> =
    LazyLock::new(|| crc_fast::crc32_iscsi([STYLE, SCRIPT, ICON].concat().as_bytes()));

/// Links are relative, so that a proxy can serve the console under any path.
const SECTIONS: [(&str, &str); 11] = [
    ("Overview", "./"),
    ("Zones", "zones"),
    ("Topics", "topics"),
    ("Latency", "latency"),
    ("Groups", "groups"),
    ("Brokers", "brokers"),
    ("Recovery", "recovery"),
    ("Mirrors", "mirrors"),
    ("Configs", "configs"),
    ("Users", "users"),
    ("ACLs", "acls"),
];

pub struct Page<'a> {
    /// A name in [`SECTIONS`].
    pub section: &'a str,
    pub question: &'a str,
    pub answer: &'a Answer,
    pub evidence: Markup,
    /// The same content in the API.
    pub json_path: &'a str,
    pub refreshes: bool,
}

impl Page<'_> {
    pub fn render(&self, cluster: &Cluster, params: &Params, viewer: &Viewer) -> Markup {
        let broker = cluster.broker_id();
        let body = html! {
            body data-broker=(broker) data-refreshes[self.refreshes] {
                header {
                    a.skip href="#main" { "Skip to content" }
                    div.inner {
                        (brand())
                        nav aria-label="Screens" {
                            @for (name, path) in SECTIONS.into_iter().filter(|(_, path)| is_listed(path, viewer)) {
                                @let current = (name == self.section).then_some("page");
                                a href=(params.link_to(path)) aria-current=[current] { (name) }
                            }
                        }
                        div.tools {
                            @if self.refreshes { button id="pause" type="button" { "Pause" } }
                            button id="theme" type="button" { "Theme" }
                            @if viewer.user.is_some() { form method="post" action="logout" { button { "Log out" } } }
                        }
                    }
                    p id="lost" role="alert" {}
                }
                main.inner id="main" {
                    div class={ "answer " (self.answer.severity.class()) } {
                        p.question { (self.question) }
                        h1 aria-live=[(self.section == "Overview").then_some("polite")] { (self.answer.headline) }
                        @if !self.answer.detail.is_empty() { p.detail { (self.answer.detail) } }
                    }
                    (self.evidence)
                }
                footer.inner {
                    span { "Served by broker " (broker) " of cluster " (cluster.cluster_id()) }
                    @if let Some(user) = &viewer.user { span.value { "Logged in as " bdi { (shortened(user)) } } }
                    a href={ "api/v1/" (params.link(self.json_path, &[])) } { "This page as JSON" }
                }
            }
        };
        document(self.section, body)
    }
}

/// A page without navigation and without facts about the cluster.
pub fn bare_page(title: &str, content: Markup) -> Markup {
    document(title, html! { body.bare { header { div.inner { (brand()) } } main.inner { (content) } } })
}

fn is_listed(path: &str, viewer: &Viewer) -> bool {
    match path {
        "topics" | "groups" => true,
        "configs" => viewer.sees_private(Operation::DescribeConfigs, Resource::Cluster),
        "users" | "acls" => viewer.sees_private(Operation::Describe, Resource::Cluster),
        _ => viewer.sees_cluster(),
    }
}

fn document(title: &str, body: Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " · Milepost" }
                link rel="icon" href=(asset("icon.svg"));
                link rel="stylesheet" href=(asset("console.css"));
                script src=(asset("console.js")) {}
            }
            (body)
        }
    }
}

fn brand() -> Markup {
    html! { a.brand href="./" { img src=(asset("icon.svg")) alt="" width="22" height="22"; "Milepost" } }
}

fn asset(name: &str) -> String {
    format!("assets/{name}?v={:x}", *ASSETS_VERSION)
}
