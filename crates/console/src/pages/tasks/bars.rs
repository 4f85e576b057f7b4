//! Draws the spans of tasks as bars on a common time axis, in SVG.

use crate::model::{Task, TaskSpan};
use danube_ops::tasks::SpanKind;
use danube_ops::view::duration;
use maud::{Html, html};

/// Size of a row in SVG user units. The page stretches it to fit.
const WIDTH: u64 = 1_000;
const HEIGHT: u64 = 16;
/// The width of the shortest span, which would otherwise be invisible.
const SLIVER_WIDTH: u64 = 4;
/// The axis is divided into at most this many steps.
const STEPS: u64 = 5;
/// The steps of the axis below a day, in seconds.
const STEP_SECONDS: [u64; 17] =
    [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1_800, 3_600, 7_200, 10_800, 21_600, 43_200];
const DAY_MS: u64 = 86_400_000;
/// The kinds of spans with their labels, in the order of the legend.
const KINDS: [(&str, &str); 5] = [
    (SpanKind::Delayed.as_str(), "Delayed"),
    (SpanKind::Waiting.as_str(), "Waiting"),
    (SpanKind::Running.as_str(), "Running"),
    (SpanKind::Failed.as_str(), "Failed attempt"),
    (SpanKind::Parked.as_str(), "Parked"),
];

/// The period that the bars of a page share, in Unix milliseconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct Axis {
    pub(super) start: u64,
    pub(super) length: u64,
}

impl Axis {
    /// Returns the axis that covers all spans of `tasks`, or `None` if they have none.
    pub(super) fn of(tasks: &[Task]) -> Option<Axis> {
        let spans = || tasks.iter().flat_map(|task| &task.spans);
        let start = spans().map(|span| span.started).min()?;
        let end = spans().map(|span| span.ended).max()?;
        Some(Axis { start, length: end.saturating_sub(start).max(1) })
    }

    /// Returns the position of the time that is `elapsed` after the start.
    fn x(self, elapsed: u64) -> u64 {
        (u128::from(elapsed.min(self.length)) * u128::from(WIDTH) / u128::from(self.length)) as u64
    }

    /// Returns round times after the start at which to draw a grid line.
    fn ticks(self) -> impl Iterator<Item = u64> {
        let least = self.length.div_ceil(STEPS);
        let below_a_second = [1, 2, 5, 10, 20, 50, 100, 200, 500].into_iter();
        let mut steps = below_a_second.chain(STEP_SECONDS.map(|seconds| seconds * 1_000));
        let step = steps.find(|step| *step >= least).unwrap_or(least.next_multiple_of(DAY_MS));
        (0..STEPS).map(move |index| index * step).filter(move |tick| *tick < self.length)
    }

    /// Renders the labels of the grid lines. One at the very end would not fit.
    pub(super) fn labels(self) -> Html {
        html! {
            svg.axis aria-hidden="true" {
                @for tick in self.ticks().filter(|tick| self.x(*tick) < WIDTH * 7 / 8) {
                    text x={ (self.x(tick) / 10) "." (self.x(tick) % 10) "%" } y="12" {
                        @if tick == 0 { "0" } @else { (duration(tick)) }
                    }
                }
            }
        }
    }

    /// Renders the spans of one task.
    pub(super) fn bar(self, spans: &[TaskSpan]) -> Html {
        let grid: String =
            self.ticks().map(|tick| format!("M{} 0v{HEIGHT}", self.x(tick))).collect();
        let elapsed = |at: u64| at.saturating_sub(self.start);
        let label = match (spans.first(), spans.last()) {
            (Some(first), Some(last)) => format!(
                "From {} to {}",
                duration(elapsed(first.started)),
                duration(elapsed(last.ended))
            ),
            _ => "No times".to_owned(),
        };
        // Draw the bars for waiting time first, so that none of them covers the bar of a short
        // attempt.
        let (waits, others): (Vec<&TaskSpan>, Vec<&TaskSpan>) = spans.iter().partition(|span| {
            matches!(SpanKind::from_name(&span.kind), Some(SpanKind::Delayed | SpanKind::Waiting))
        });
        html! {
            svg.spans viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" role="img"
            aria-label=(label) {
                path.grid d=(grid) {}
                @for span in waits.into_iter().chain(others) {
                    @let left = self.x(elapsed(span.started)).min(WIDTH - SLIVER_WIDTH);
                    @let width = self.x(elapsed(span.ended)).saturating_sub(left).max(SLIVER_WIDTH);
                    @let length = duration(span.ended.saturating_sub(span.started));
                    (shape(&span.kind, left, width, &length))
                }
            }
        }
    }
}

/// Renders one span. The kinds of spans differ in height or outline as well as in colour.
fn shape(kind: &str, left: u64, width: u64, length: &str) -> Html {
    let height = match SpanKind::from_name(kind) {
        Some(SpanKind::Delayed) => 2,
        Some(SpanKind::Waiting) => 4,
        Some(SpanKind::Parked) => 8,
        _ => 12,
    };
    let label = KINDS.iter().find(|(name, _)| *name == kind).map_or(kind, |(_, label)| *label);
    html! {
        rect class=(kind) x=(left) y=((HEIGHT - height) / 2) width=(width) height=(height) {
            @if !length.is_empty() { title { (label) ": " (length) } }
        }
    }
}

/// Renders the legend of the kinds of spans that `tasks` have.
pub(super) fn legend(tasks: &[Task]) -> Html {
    let occurs =
        |kind: &str| tasks.iter().flat_map(|task| &task.spans).any(|span| span.kind == kind);
    html! {
        ul.legend {
            @for (kind, label) in KINDS {
                @if occurs(kind) {
                    li {
                        svg.spans viewBox={ "0 0 24 " (HEIGHT) } aria-hidden="true" {
                            (shape(kind, 1, 22, ""))
                        }
                        (label)
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grid_lines_are_at_round_times() {
        let ticks = |length| Vec::from_iter(Axis { start: 0, length }.ticks());
        assert_eq!(ticks(1), [0]);
        assert_eq!(ticks(7_300), [0, 2_000, 4_000, 6_000]);
        assert_eq!(ticks(8 * DAY_MS), [0, 2 * DAY_MS, 4 * DAY_MS, 6 * DAY_MS]);
        assert_eq!(ticks(u64::MAX).len(), 5);
    }

    #[test]
    fn a_short_span_at_the_end_stays_visible() {
        let axis = Axis { start: 1_000, length: DAY_MS };
        let end = axis.start + axis.length;
        let bar = axis.bar(&[TaskSpan { kind: "running".into(), started: end - 1, ended: end }]);
        let bar = bar.into_string();
        assert!(bar.contains("x=\"996\" y=\"2\" width=\"4\""), "{bar}");
    }
}
