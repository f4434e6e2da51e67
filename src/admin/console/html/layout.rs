//! The frame of every page, and the files that it loads.

use std::sync::LazyLock;

use maud::{DOCTYPE, Markup, html};
use milepost_cluster::metadata::Cluster;
use milepost_security::{Operation, Resource};

use crate::console::access::Viewer;
use crate::console::html::units::shortened;
use crate::console::screens::{Answer, Params};

pub const STYLE: &str = include_str!("assets/console.css");
pub const SCRIPT: &str = concat!(include_str!("assets/console.js"), include_str!("assets/records.js"));
pub const ICON: &str = include_str!("assets/icon.svg");

/// Part of the URLs of these files, so that browsers can keep them until they change.
static ASSETS_VERSION: LazyLock<u32> =
    LazyLock::new(|| crc_fast::crc32_iscsi([STYLE, SCRIPT, ICON].concat().as_bytes()));

/// Name and link. Links are relative, so that a proxy can serve the console under any path.
type Section = (&'static str, &'static str);

/// Six tabs fit into one row of a phone.
const TABS: [(&str, &[Section]); 6] = [
    ("Overview", &[("Overview", "./")]),
    ("Topics", &[("Topics", "topics")]),
    ("Groups", &[("Groups", "groups")]),
    ("Traffic", &[("Zones", "zones"), ("Latency", "latency")]),
    ("Cluster", &[("Brokers", "brokers"), ("Recovery", "recovery"), ("Mirrors", "mirrors"), ("Configs", "configs")]),
    ("Access", &[("Users", "users"), ("ACLs", "acls")]),
];

pub struct Page<'a> {
    /// The name of a section in [`TABS`].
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
        let tabs = TABS.map(|(tab, sections)| {
            let listed: Vec<Section> = sections.iter().copied().filter(|(_, path)| is_listed(path, viewer)).collect();
            (tab, listed, sections.iter().any(|(name, _)| *name == self.section))
        });
        let siblings = tabs.iter().find(|(_, listed, is_current)| *is_current && listed.len() > 1);
        let body = html! {
            body data-broker=(broker) data-refreshes[self.refreshes] {
                header {
                    a.skip href="#main" { "Skip to content" }
                    div.inner {
                        (brand())
                        nav aria-label="Screens" {
                            @for (tab, listed, is_current) in &tabs {
                                @if let Some((_, path)) = listed.first() {
                                    a href=(params.link_to(path)) aria-current=[is_current.then_some("true")] { (tab) }
                                }
                            }
                        }
                        div.tools {
                            @if self.refreshes { button id="pause" type="button" { "Pause" } }
                            button id="theme" type="button" { "Theme" }
                            @if viewer.can_log_out { form method="post" action="logout" { button { "Log out" } } }
                        }
                    }
                    p id="lost" role="alert" {}
                }
                main.inner id="main" {
                    @if let Some((tab, listed, _)) = siblings {
                        nav.segments.sections aria-label=(tab) {
                            @for (name, path) in listed {
                                @let current = (*name == self.section).then_some("page");
                                a href=(params.link_to(path)) aria-current=[current] { (name) }
                            }
                        }
                    }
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
