//! The page that lists the schedules of all queues.

use super::counts;
use super::navigation::{List, SCHEDULES, SECTION, Scope, list_path, tabs};
use crate::admin::{OpResult, expect_op};
use crate::display::{sentence, table_time};
use crate::form;
use crate::layout::ConsolePage;
use crate::links::table_header;
use crate::model::Schedules;
use crate::problem::ConsoleError;
use crate::state::ConsoleState;
use maud::html;
use serde_json::json;

/// Builds the page. It has no live updates, because the listing makes one request per topic.
pub(in crate::pages) async fn show(shared: &ConsoleState) -> Result<ConsolePage, ConsoleError> {
    let OpResult::<Schedules> { data, command } =
        shared.admin.read(("tasks", "schedules"), json!({})).await?;
    let counts = counts::read(shared, None).await;
    let body = html! {
        @if data.schedules.is_empty() {
            p.notice {
                "No schedules. A schedule submits a task at a fixed interval or by a cron \
                 expression."
            }
        }
        @else {
            table.cards {
                (table_header(
                    "Schedules", &["Schedule", "Queue", "When", "Next run (UTC)", "Actions"]
                ))
                tbody { @for schedule in &data.schedules {
                    @let fields = [
                        ("topic", schedule.topic.as_str()), ("name", schedule.name.as_str())
                    ];
                    tr {
                        th scope="row" { (schedule.name) }
                        td data-label="Queue" {
                            a href=(list_path(List::ALL, Scope::of_queue(&schedule.topic))) {
                                (schedule.topic)
                            }
                        }
                        td data-label="When" { code { (schedule.when) } }
                        td data-label="Next run" {
                            @if schedule.next > 0 { (table_time(schedule.next)) } @else { "never" }
                            @if let Some(why) = &schedule.suspension { ": " (why) }
                        }
                        td.doing data-label="Actions" {
                            (form::link(
                                expect_op(("tasks", "unschedule")), &fields, SCHEDULES, "Remove …"
                            ))
                        }
                    }
                } }
            }
        }
        @for gap in &data.gaps { p.quiet { (sentence(gap)) } }
        div.actions {
            (form::link(expect_op(("tasks", "schedule")), &[], SCHEDULES, "Add a schedule"))
        }
    };
    Ok(ConsolePage {
        title: "Tasks".to_owned(),
        section: SECTION,
        tabs: tabs(SCHEDULES, Scope::default(), &counts),
        body,
        commands: vec![command],
        ..ConsolePage::default()
    })
}
