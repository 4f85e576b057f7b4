//! The HTML frame around every page: navigation, breadcrumbs, tabs, notices, theme selector and
//! equivalent shell commands.
//!
//! Every page works without JavaScript, which only adds live updates.

use crate::access::Access;
use crate::display::{StatusLevel, chip, sentence};
use crate::outcome::{FormOutcome, OUTCOME_PARAM};
use crate::problem::ConsoleError;
use crate::request::PageRequest;
use crate::state::ConsoleState;
use axum::http::StatusCode;
use danube_ops::Reply;
use maud::{DOCTYPE, Html, html};

/// The entries of the main navigation, as (path, label).
const SECTIONS: &[(&str, &str)] = &[
    ("/", "Overview"),
    ("/topics", "Topics"),
    ("/tasks", "Tasks"),
    ("/workers", "Workers"),
    ("/schemas", "Schemas"),
    ("/namespaces", "Namespaces"),
    ("/access", "Access"),
    ("/broker", "Broker"),
    ("/cluster", "Cluster"),
    ("/apply", "Apply"),
    ("/operations", "Operations"),
];

/// The sections that need a cluster-wide binding, and are not offered to a tenant.
const CLUSTER_SECTIONS: [&str; 4] = ["/access", "/broker", "/cluster", "/apply"];

/// Seconds between reloads of an auto-updating page when JavaScript is disabled.
const REFRESH_S: u32 = 10;

/// Maximum number of output lines shown directly in a success notice. Longer output is collapsed.
const DONE_LINES_MAX: usize = 4;

/// The content of one console page, without the common layout.
#[derive(Debug, Default)]
pub(crate) struct ConsolePage {
    pub(crate) title: String,
    /// Path of the main navigation entry to highlight.
    pub(crate) section: &'static str,
    /// Breadcrumbs as (label, path), outermost first.
    pub(crate) breadcrumbs: Vec<(String, String)>,
    /// Tabs for related pages, including the current one.
    pub(crate) tabs: Vec<Tab>,
    /// Page content shown above the auto-updating section. It changes only on reload.
    pub(crate) top: Html,
    /// The section that is updated through server-sent events, if the page has one.
    pub(crate) live: Option<Html>,
    /// Whether a browser without JavaScript does not reload the page to update that section.
    pub(crate) skips_reload: bool,
    /// Whether the page has stopped changing. A browser that shows a live version loads it again.
    pub(crate) is_final: bool,
    /// Page content shown below the auto-updating section. It changes only on reload.
    pub(crate) body: Html,
    /// The `danube ctl` commands that are equivalent to this page.
    pub(crate) commands: Vec<String>,
}

/// A link in a page's tab bar.
#[derive(Debug)]
pub(crate) struct Tab {
    pub(crate) name: &'static str,
    pub(crate) path: String,
    pub(crate) is_current: bool,
    /// The number of items behind the tab. Empty if it is unknown.
    pub(crate) count: String,
}

/// Renders the counts of `tabs` for a live section, from which the script copies them to the tabs.
pub(crate) fn live_tab_counts(tabs: &[Tab]) -> Html {
    html! { div #tab-counts hidden { @for tab in tabs { span { (tab.count) } } } }
}

/// The selectable colour themes. `auto` follows the system setting.
pub(crate) const THEMES: [&str; 3] = ["auto", "light", "dark"];

/// Builds the error page for `problem`.
pub(crate) fn problem(problem: &ConsoleError) -> ConsolePage {
    let remedy =
        problem.remedy.clone().unwrap_or_else(|| "go back, or open the overview".to_owned());
    ConsolePage {
        title: problem.title().to_owned(),
        body: html! {
            (error_notice(&ConsoleError { remedy: Some(remedy), ..problem.clone() }))
            p { a href="/" { "Overview" } " · " a href="/topics" { "All topics" } }
        },
        ..ConsolePage::default()
    }
}

/// Renders an error message and its suggested remedy.
pub(crate) fn error_notice(problem: &ConsoleError) -> Html {
    let message = sentence(&problem.message);
    let is_missing = problem.status == StatusCode::NOT_FOUND;
    html! {
        div.notice.bad role="alert" {
            // Task IDs inside `samp` do not become links. A link to a missing task would only lead
            // back to this error.
            p { strong { @if is_missing { samp { (message) } } @else { (message) } } }
            @if let Some(remedy) = &problem.remedy { p { (sentence(remedy)) } }
        }
    }
}

/// Renders the output of an operation with its errors and notes.
pub(crate) fn render_reply(reply: &Reply) -> Html {
    html! {
        @for why in reply.refused.iter().chain(&reply.partial) {
            div.notice.bad role="alert" { p { strong { (sentence(why)) } } }
        }
        @if reply.text.is_empty() { p { "No output." } }
        @else { pre.payload tabindex="0" { (reply.text) } }
        @for note in &reply.notes { p.quiet { (sentence(note)) } }
    }
}

/// Renders `page` as a complete HTML document.
pub(crate) fn document(page: &ConsolePage, shared: &ConsoleState, request: &PageRequest) -> Html {
    let theme = request.cookie("theme").filter(|theme| THEMES.contains(theme)).unwrap_or("auto");
    let live = page.live.is_some().then(|| format!("/live{}", request.target));
    let current_tab = page.tabs.iter().find(|tab| tab.is_current).map(|tab| tab.name);
    html! {
        (DOCTYPE)
        html lang="en" data-theme=(theme) {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme"
                content=(if theme == "auto" { "light dark" } else { theme });
                title {
                    @if let Some(current_tab) = current_tab { (current_tab) " · " } (page.title)
                    " · Danube"
                }
                link rel="stylesheet" href="/assets/console.css";
                link rel="icon" href="/assets/icon.svg" type="image/svg+xml";
                @if live.is_some() && !page.skips_reload {
                    noscript { meta http-equiv="refresh" content=(REFRESH_S); }
                }
                script src="/assets/console.js" defer {}
            }
            body {
                a.skip href="#content" { "Skip to content" }
                (header(page, shared, request))
                main #content tabindex="-1" {
                    @if !page.breadcrumbs.is_empty() {
                        nav.trail aria-label="Breadcrumb" {
                            ol {
                                @for (name, path) in &page.breadcrumbs {
                                    li { a href=(path) { (name) } }
                                }
                            }
                        }
                    }
                    div.head {
                        h1 { (page.title) }
                        @if live.is_some() {
                            span #pulse.pulse role="status" { "Reload to update" }
                        }
                    }
                    @if !page.tabs.is_empty() {
                        nav.tabs aria-label={ "Pages of " (page.title) } {
                            ul { @for tab in &page.tabs { li {
                                a href=(tab.path) aria-current=[tab.is_current.then_some("page")] {
                                    (tab.name) " " span.count { (tab.count) }
                                }
                            } } }
                        }
                    }
                    @if let Some(done) = success_notice(shared, request) { (done) }
                    (page.top)
                    @if let (Some(markup), Some(path)) = (&page.live, &live) {
                        div #live data-live=(path) { (markup) }
                    }
                    (page.body)
                    @if !page.commands.is_empty() { (command_section(&page.commands)) }
                }
                footer {
                    p { "Danube " (env!("CARGO_PKG_VERSION")) " · times are UTC · "
                        // The sign-in cookie does not authenticate a request for the metrics.
                        @if !shared.requires_sign_in { a href="/metrics" { "metrics" } " · " }
                        a href="/healthz" { "health" } }
                    (themes(shared, request, theme))
                }
            }
        }
    }
}

/// Renders the success notice for the form that redirected to this page, if there was one.
fn success_notice(shared: &ConsoleState, request: &PageRequest) -> Option<Html> {
    let number = request.query(OUTCOME_PARAM)?.parse().ok()?;
    let FormOutcome { command: line, reply, .. } = shared.outcomes.find(number)?;
    let is_long = reply.text.lines().count() > DONE_LINES_MAX;
    let lines = reply.text.lines().filter(|_| !is_long);
    let lines = lines.chain(reply.notes.iter().map(String::as_str));
    Some(html! {
        div.notice.good role="status" {
            p {
                (chip(StatusLevel::Good, "Done")) " "
                @for line in lines { span.line { (sentence(line)) " " } }
            }
            @if is_long {
                details { summary { "Details" } pre.payload tabindex="0" { (reply.text) } }
            }
            p.quiet { code { (line) } }
        }
    })
}

fn header(page: &ConsolePage, shared: &ConsoleState, request: &PageRequest) -> Html {
    let sections = SECTIONS
        .iter()
        .filter(|(path, _)| !(shared.is_tenant() && CLUSTER_SECTIONS.contains(path)));
    html! {
        header.top {
            a.brand href="/" aria-label="Danube" { span { "Danube" } }
            nav aria-label="Sections" {
                ul {
                    @for (path, name) in sections {
                        li {
                            a href=(path) aria-current=[
                                (page.section == *path).then_some("page")
                            ] { (name) }
                        }
                    }
                }
            }
            @if shared.access == Access::ReadOnly { span.chip.calm { "Read-only" } }
            @if let Some(badge) = user_badge(shared, request) { (badge) }
        }
    }
}

/// Renders the name of the signed-in user and the sign-out button.
fn user_badge(shared: &ConsoleState, request: &PageRequest) -> Option<Html> {
    let name = crate::cookies::name(request).filter(|_| shared.requires_sign_in)?;
    Some(html! {
        form.user method="post" action="/sign-out" {
            (crate::form::csrf_field(shared))
            span.quiet { (name) }
            button type="submit" { "Sign out" }
        }
    })
}

fn themes(shared: &ConsoleState, request: &PageRequest, theme: &str) -> Html {
    html! {
        form.theme method="post" action="/theme" {
            (crate::form::csrf_field(shared))
            input type="hidden" name="then" value=(request.target);
            label for="theme" { "Theme" }
            select #theme name="theme" {
                @for name in THEMES {
                    option value=(name) selected[name == theme] { (name) }
                }
            }
            button type="submit" { "Set" }
        }
    }
}

/// Renders the section that lists a page's equivalent shell commands.
pub(crate) fn command_section(lines: &[String]) -> Html {
    html! {
        section.lines aria-labelledby="in-a-shell" {
            h2 #in-a-shell { "Equivalent commands" }
            @for line in lines { pre tabindex="0" { code { (line) } } }
        }
    }
}
