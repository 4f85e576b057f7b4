//! Post-processes the HTML of every page: makes control characters visible, truncates very long
//! text, and marks up task IDs.
//!
//! The templates escape HTML markup, but they neither limit the length of a value nor escape
//! Unicode bidirectional overrides, with which a stored name could reorder the text around it.

use danube_ops::text::escape_lines;
use maud::Html;

/// Maximum length in bytes of the text between two tags, except inside `<pre>` and `<textarea>`.
const TEXT_LEN_MAX: usize = 8 << 10;

/// Converts `markup` to HTML with control characters escaped and long text truncated. Attribute
/// values and text areas are left unchanged, because the browser submits their content back in
/// forms.
pub(crate) fn html(markup: Html) -> String {
    let source = markup.into_string();
    let mut html = String::with_capacity(source.len());
    let mut in_pre = false;
    // The templates escape `<` and `>` in text and attributes, so each one delimits a tag.
    for piece in source.split_inclusive('>') {
        let (text, tag) = piece.split_at(piece.find('<').unwrap_or(piece.len()));
        if tag == "</textarea>" {
            html += text;
        } else if in_pre || text.len() <= TEXT_LEN_MAX {
            html += &escape_lines(text);
        } else {
            html += &escape_lines(&text[..text.floor_char_boundary(TEXT_LEN_MAX)]);
            html.push('…');
        }
        html += tag;
        in_pre = tag.starts_with("<pre") || (in_pre && tag != "</pre>");
    }
    crate::task_ids::mark(&html)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_made_visible_and_form_values_are_kept() {
        let value = "a\u{202e}>\u{1b}";
        let page = maud::html! { p { (value) } input value=(value); textarea { (value) } };
        assert_eq!(
            html(page),
            "<p>a\\u{202e}&gt;\\u{1b}</p><input value=\"a\u{202e}&gt;\u{1b}\">\
             <textarea>a\u{202e}&gt;\u{1b}</textarea>"
        );
    }

    #[test]
    fn long_text_is_truncated_outside_preformatted_blocks() {
        let long = "x".repeat(3 * TEXT_LEN_MAX);
        let page = html(maud::html! { pre { code { (long) } } p { (long) } });
        assert_eq!(page.matches('x').count(), 4 * TEXT_LEN_MAX);
    }
}
