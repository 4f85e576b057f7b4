//! Which part of a task list a page shows, and the links to the rest.
//!
//! A task list is first requested without a paging cursor. Only such a request sorts tasks across
//! queues, and works while a broker is down.

use crate::admin::OpResult;
use crate::display::{count, number};
use crate::model::Tasks;
use crate::problem::ConsoleError;
use crate::request::{PageRequest, append_param};
use crate::state::ConsoleState;
use maud::{Html, html};
use serde_json::Value;

/// Number of tasks in a list until the user asks for more.
const ROWS_DEFAULT: usize = 50;
const ROWS_MAX: usize = 1_000;
/// The cursor of the first page.
const START: &str = "start";
/// Maximum number of empty result pages that one request skips.
const SKIPPED_PAGES: usize = 8;

#[derive(Debug, Clone, Copy)]
pub(super) struct Paging<'a> {
    /// The address of the list.
    list: &'a str,
    limit: usize,
    cursor: Option<&'a str>,
}

impl<'a> Paging<'a> {
    pub(super) fn of(request: &'a PageRequest, list: &'a str) -> Paging<'a> {
        let limit = request.query("limit").and_then(|text| text.parse().ok());
        let limit = limit.unwrap_or(ROWS_DEFAULT).clamp(1, ROWS_MAX);
        Paging { list, limit, cursor: request.query("cursor") }
    }

    pub(super) fn has_cursor(self) -> bool {
        self.cursor.is_some()
    }

    pub(super) fn path(self) -> String {
        let path = append_param(self.list, "limit", &self.limit.to_string());
        match self.cursor {
            Some(cursor) => append_param(&path, "cursor", cursor),
            None => path,
        }
    }

    fn path_at(self, cursor: &str) -> String {
        Paging { cursor: Some(cursor), ..self }.path()
    }

    /// Runs `tasks list` with the filters in `arguments`.
    pub(super) async fn read(
        self,
        shared: &ConsoleState,
        mut arguments: Value,
    ) -> Result<OpResult<Tasks>, ConsoleError> {
        arguments["limit"] = self.limit.into();
        arguments["cursor"] = self.cursor.into();
        for _ in 0..SKIPPED_PAGES {
            let page = shared.admin.read::<Tasks>(("tasks", "list"), arguments.clone()).await?;
            let Tasks { tasks, gaps, next_cursor, .. } = &page.data;
            if !tasks.is_empty() || !gaps.is_empty() || next_cursor.is_none() {
                return Ok(page);
            }
            arguments["cursor"] = next_cursor.as_deref().into();
        }
        shared.admin.read(("tasks", "list"), arguments).await
    }

    /// Renders a footer that says whether `listed` is the whole list, and links to the rest.
    pub(super) fn footer(self, listed: &Tasks) -> Html {
        let Some(cursor) = self.cursor else { return self.footer_without_cursor(listed) };
        html! {
            p.quiet {
                "Pages are sorted by queue and offset. "
                @if listed.next_cursor.is_some() { "The list continues." }
                @else { "This is the last page." }
            }
            nav.pager aria-label="Pages" {
                @if cursor != START { a.action href=(self.path_at(START)) { "First" } }
                @if let Some(next) = &listed.next_cursor {
                    a.action rel="next" href=(self.path_at(next)) { "Next" }
                }
            }
        }
    }

    fn footer_without_cursor(self, listed: &Tasks) -> Html {
        let shown = listed.tasks.len() as u64;
        let is_full = listed.tasks.len() >= self.limit;
        let larger_total = listed.total.filter(|total| *total > shown);
        let is_cut = listed.is_truncated || (is_full && larger_total.is_some());
        let longer = Paging { limit: self.limit * 4, ..self };
        html! {
            @if let Some(total) = larger_total.filter(|_| !is_full) {
                p.quiet {
                    "Of " (count(total, "task", "tasks")) " in this state, the queues still store "
                    (number(shown)) ". The setting " code { "keep_finished" } " keeps them longer."
                }
            } @else if is_cut {
                p { "The list is cut short after " (count(shown, "task", "tasks")) "." }
            }
            @if is_cut || !listed.gaps.is_empty() {
                div.actions {
                    @if is_full && self.limit < ROWS_MAX {
                        a.action href=(longer.path()) { "Show more" }
                    }
                    a.action href=(self.path_at(START)) { "Page through all" }
                }
            }
        }
    }
}
