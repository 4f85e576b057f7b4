//! Renders an error's traceback. Library frames are hidden until the user expands them.

use danube_ops::tasks::user_frames;
use maud::{Html, html};

/// Renders `traceback`. The element `id` lets a live update keep the full text expanded.
pub(super) fn render(traceback: &str, id: &str) -> Html {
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

/// Renders `traceback` as [`render`] does, but collapsed until the user opens it.
pub(super) fn collapsed(traceback: &str, id: &str) -> Html {
    html! { details id=(id) { summary { "Traceback" } (render(traceback, id)) } }
}
