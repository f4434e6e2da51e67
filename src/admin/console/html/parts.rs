//! Elements that several screens have.

use maud::{Markup, html};

use super::units::{number, shortened};
use crate::console::history::Window;
use crate::console::screens::{Paging, Params, Severity, query};

/// A large number with its name, inside `dl.stats`.
pub fn stat(label: &str, value: &str, remark: &str) -> Markup {
    html! { div { dt { (label) } dd { b { (value) } span { (remark) } } } }
}

pub fn badge(severity: Severity, text: &str) -> Markup {
    html! { span class={ "badge " (severity.class()) } { (text) } }
}

/// A command or setting to copy.
pub fn command(text: &str) -> Markup {
    html! { span.command { code { (text) } button.copy type="button" { "Copy" } } }
}

/// A card with a table that scrolls sideways if it is too wide. Cells of the class `wide` are hidden on phones.
pub fn table(title: &str, controls: Markup, head: Markup, rows: Markup) -> Markup {
    html! {
        div.card {
            div.heading { h2 { (title) } (controls) }
            @if rows.0.is_empty() {
                p.empty { "None." }
            } @else {
                div.scroll tabindex="0" role="region" aria-label=(title) {
                    table { thead { tr { (head) } } tbody { (rows) } }
                }
            }
        }
    }
}

pub fn topic_link(topic: &str) -> Markup {
    html! { a href=(query("topic", [("name", topic)])) { (topic) } }
}

pub fn group_link(group: &str) -> Markup {
    html! { a href=(query("group", [("name", group)])) { bdi { (shortened(group)) } } }
}

/// A column header that sorts the table.
pub fn sort_header(params: &Params, label: &str, key: &str, is_current: bool, class: &str) -> Markup {
    let order = if key == "name" { "ascending" } else { "descending" };
    html! {
        th class=(class) aria-sort=[is_current.then_some(order)] {
            a href=(params.link("", &[("sort", key), ("page", "")])) { (label) }
        }
    }
}

pub fn search(params: &Params, label: &str) -> Markup {
    html! {
        form role="search" {
            input type="search" name="search" value=(params.get("search")) placeholder=(label) aria-label=(label);
            @for name in ["name", "window", "sort"].into_iter().filter(|name| !params.get(name).is_empty()) {
                input type="hidden" name=(name) value=(params.get(name));
            }
        }
    }
}

pub fn pager(params: &Params, paging: &Paging) -> Markup {
    let link = |page: usize| params.link("", &[("page", &page.to_string())]);
    html! {
        @if paging.pages > 1 {
            nav.pager aria-label="Pages" {
                span {
                    "Page " (paging.page) " of " (number(paging.pages as u64)) " · " (number(paging.rows as u64)) " \
                     rows"
                }
                @if paging.page > 1 { a.button href=(link(paging.page - 1)) rel="prev" { "Previous" } }
                @if paging.page < paging.pages { a.button href=(link(paging.page + 1)) rel="next" { "Next" } }
            }
        }
    }
}

/// Links that select the period of the figures, and a remark about it.
pub fn window_picker(params: &Params, remark: &str) -> Markup {
    html! {
        div.period {
            nav.segments aria-label="Period" {
                @for window in Window::ALL {
                    a href=(params.link("", &[("window", window.key())]))
                        aria-current=[(window == params.window).then_some("true")] { (window.label()) }
                }
            }
            p { (remark) }
        }
    }
}
