//! Finds the task IDs in the text of a page, links them to their tasks, and prevents line breaks in
//! their offsets. It works on finished HTML, because an ID can be in any error, notice or payload.

use crate::links::task_path;
use danube_ops::tasks::TaskId;
use maud::{Html, html};
use std::ops::Range;

/// Number of characters of an ID that fit on one line of a phone, even in a heading.
const UNBROKEN_CHARS: usize = 24;
/// The elements whose text is left as it is: they cannot hold markup, or hold a command.
const VERBATIM: [&str; 5] = ["code", "option", "svg", "textarea", "title"];
/// The elements in which an ID does not become a link.
const UNLINKED: [&str; 7] = ["a", "button", "caption", "h1", "label", "samp", "summary"];

/// Returns `page` with the task IDs in its text marked up.
pub(crate) fn mark(page: &str) -> String {
    let mut marked = String::with_capacity(page.len());
    let mut verbatim_depth = 0;
    let mut unlinked_depth = 0;
    // The templates escape `<` and `>` in text and attributes, so each one delimits a tag.
    for piece in page.split_inclusive('>') {
        let (text, tag) = piece.split_at(piece.find('<').unwrap_or(piece.len()));
        let mut copied = 0;
        for id in find(text).filter(|_| verbatim_depth == 0) {
            marked += &text[copied..id.start];
            copied = id.end;
            marked += &render(&text[id], unlinked_depth == 0).into_string();
        }
        marked += &text[copied..];
        marked += tag;
        verbatim_depth += depth_change(tag, &VERBATIM);
        unlinked_depth += depth_change(tag, &UNLINKED);
    }
    marked
}

/// Returns 1 if `tag` opens one of `elements`, -1 if it closes one, and otherwise 0.
fn depth_change(tag: &str, elements: &[&str]) -> i32 {
    let name = tag.trim_start_matches(['<', '/']).split([' ', '>']).next().unwrap_or_default();
    match (elements.contains(&name), tag.starts_with("</")) {
        (false, _) => 0,
        (true, false) => 1,
        (true, true) => -1,
    }
}

fn find(text: &str) -> impl Iterator<Item = Range<usize>> {
    text.match_indices('@').filter_map(move |(at, _)| {
        let before = text[..at].trim_end_matches(|c| is_in_name(c) || c == '.');
        let after = text[at + 1..].trim_start_matches(|c: char| c.is_ascii_digit());
        // Leave out a path such as `/lib/left-pad@1.3.0`, and an ID that an ellipsis has cut.
        let continues = after.strip_prefix('.').unwrap_or(after).starts_with(is_in_name)
            || after.starts_with(['@', '…'])
            || before.ends_with(['@', '…']);
        let id = before.len()..text.len() - after.len();
        (!continues && text[id.clone()].parse::<TaskId>().is_ok()).then_some(id)
    })
}

fn is_in_name(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '/' | '_' | '-')
}

/// Renders an ID so that a line break never falls into its offset, where `jobs@60` would read as
/// `jobs@6`. As much of the topic's name as fits on any line stays with the offset.
fn render(id: &str, is_linked: bool) -> Html {
    let starts = id.match_indices('/').map(|(slash, _)| if slash == 0 { 0 } else { slash + 1 });
    let mut starts = starts.chain(id.rfind('@'));
    let start = starts.find(|start| id[*start..].chars().count() <= UNBROKEN_CHARS);
    let (head, tail) = id.split_at(start.unwrap_or(0));
    let text = html! { (head) span.word { (tail) } };
    if is_linked {
        html! { a href=(task_path(id)) { (text) } }
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(text: &str) -> Vec<&str> {
        find(text).map(|id| &text[id]).collect()
    }

    #[test]
    fn only_whole_ids_are_found() {
        assert_eq!(
            ids("task /a/b@7 failed: `/größe/c.d-part-0@60`, &quot;/a/b/c@8&quot; and /a/b@9."),
            ["/a/b@7", "/größe/c.d-part-0@60", "/a/b/c@8", "/a/b@9"]
        );
        for text in [
            "ann@7",
            "/a@7",
            "/a/b@",
            "/a/b@7x",
            "/a/b@6…",
            "…/a/b@6",
            "/a/b@1@2",
            "/a/b@99999999999999999999",
            "/lib/left-pad@1.3.0",
            "/opt/node@20/bin",
            "https://example.com/react@18",
        ] {
            assert!(ids(text).is_empty(), "{text}");
        }
    }

    #[test]
    fn an_id_is_linked_only_where_a_link_may_be() {
        let page = html! {
            title { "/a/b@1" } a href="/" { em { "/a/b@2" } } textarea { "/a/b@3" }
            input value="/a/b@4"; p { "<b> /a/b@5" }
        };
        assert_eq!(
            mark(&page.into_string()),
            "<title>/a/b@1</title><a href=\"/\"><em><span class=\"word\">/a/b@2</span></em></a>\
             <textarea>/a/b@3</textarea><input value=\"/a/b@4\"><p>&lt;b&gt; \
             <a href=\"/tasks?id=%2Fa%2Fb%405\"><span class=\"word\">/a/b@5</span></a></p>"
        );
    }

    #[test]
    fn a_long_id_may_break_only_before_its_offset() {
        let marked = |id| render(id, false).into_string();
        assert_eq!(
            marked("/research-agents/search@60"),
            "/research-agents/<span class=\"word\">search@60</span>"
        );
        assert_eq!(
            marked("/a/summarize-long-documents@60"),
            "/a/summarize-long-documents<span class=\"word\">@60</span>"
        );
    }
}
