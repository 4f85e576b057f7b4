//! The traceback of an error, which opens at the frames of the user's code.

use danube_ops::tasks::user_frames;
use maud::{Markup, html};

/// Renders `traceback`. A live update keeps its full text open by `id`.
pub(super) fn render(traceback: &str, id: &str) -> Markup {
    let short = user_frames(traceback);
    html! {
        pre.payload.traceback tabindex="0" { (short) }
        @if short.lines().ne(traceback.lines()) {
            details id={ "full-" (id) } {
                summary { "With library frames" }
                pre.payload tabindex="0" { (traceback) }
            }
        }
    }
}

/// Like [`render`], but closed until the user opens it.
pub(super) fn collapsed(traceback: &str, id: &str) -> Markup {
    html! { details id=(id) { summary { "Traceback" } (render(traceback, id)) } }
}
