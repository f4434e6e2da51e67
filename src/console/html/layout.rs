//! The frame of every page, and the files that it loads.

use std::sync::LazyLock;

use maud::{DOCTYPE, Markup, html};

use crate::console::screens::{Answer, Params};
use crate::metadata::Cluster;

pub const STYLE: &str = include_str!("assets/console.css");
pub const SCRIPT: &str = include_str!("assets/console.js");
pub const ICON: &str = include_str!("assets/icon.svg");

/// Part of the URLs of these files, so that browsers can keep them until they change.
static ASSETS_VERSION: LazyLock<u32> =
    LazyLock::new(|| crc_fast::crc32_iscsi([STYLE, SCRIPT, ICON].concat().as_bytes()));

/// Links are relative, so that a proxy can serve the console under any path.
const SECTIONS: [(&str, &str); 7] = [
    ("Overview", "./"),
    ("Zones", "zones"),
    ("Topics", "topics"),
    ("Latency", "latency"),
    ("Groups", "groups"),
    ("Brokers", "brokers"),
    ("Recovery", "recovery"),
];

pub struct Page<'a> {
    /// A name in [`SECTIONS`].
    pub section: &'a str,
    pub question: &'a str,
    pub answer: &'a Answer,
    pub evidence: Markup,
    /// The same content in the API.
    pub json_path: &'a str,
}

impl Page<'_> {
    pub fn render(&self, cluster: &Cluster, params: &Params) -> Markup {
        let asset = |name: &str| format!("assets/{name}?v={:x}", *ASSETS_VERSION);
        let broker = cluster.broker_id();
        html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    title { (self.section) " · Milepost" }
                    link rel="icon" href=(asset("icon.svg"));
                    link rel="stylesheet" href=(asset("console.css"));
                    script src=(asset("console.js")) {}
                }
                body data-broker=(broker) {
                    header {
                        a.skip href="#main" { "Skip to content" }
                        div.inner {
                            a.brand href="./" { img src=(asset("icon.svg")) alt="" width="22" height="22"; "Milepost" }
                            nav aria-label="Screens" {
                                @for (name, path) in SECTIONS {
                                    @let current = (name == self.section).then_some("page");
                                    a href=(params.link_to(path)) aria-current=[current] {
                                        (name)
                                    }
                                }
                            }
                            div.tools {
                                button id="pause" type="button" { "Pause" }
                                button id="theme" type="button" { "Theme" }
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
                        a href={ "api/v1/" (params.link(self.json_path, &[])) } { "This page as JSON" }
                    }
                }
            }
        }
    }
}
