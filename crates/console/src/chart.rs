//! Time-series charts with labelled axes, rendered on the server as SVG. Gaps in the samples are
//! left blank instead of being interpolated.

use crate::display::{bytes, number, percent, rate};
use maud::{Html, html};
use std::fmt::Write as _;

/// Size of a chart in SVG user units. The page scales it to fit.
const WIDTH: f64 = 600.0;
const HEIGHT: f64 = 100.0;
/// A chart shows a gap instead of a connecting line where two consecutive samples are more than
/// this many sampling intervals apart.
const GAP_INTERVALS: u64 = 3;

/// The unit of a chart's values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unit {
    PerSecond,
    Count,
    Bytes,
    Seconds,
    /// A fraction from 0 to 1.
    Part,
}

impl Unit {
    /// Formats `value` with this unit.
    pub(crate) fn format(self, value: f64) -> String {
        match self {
            Unit::PerSecond => rate(value),
            // Counts and byte sizes fit in a `u64`.
            Unit::Count => number(value.round() as u64),
            Unit::Bytes => bytes(value.round() as u64),
            Unit::Seconds => danube_ops::view::duration((value * 1_000.0).round() as u64),
            Unit::Part => percent(value),
        }
    }
}

/// The time range and sampling interval of a chart.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TimeAxis {
    /// Time at the right edge of the chart, in milliseconds since the Unix epoch.
    pub(crate) now: u64,
    /// Length of the time range shown, in milliseconds.
    pub(crate) span_ms: u64,
    /// Expected time between two samples, in milliseconds.
    pub(crate) interval_ms: u64,
}

/// Renders a chart captioned with `name` and the current `value`. `points` are (time, value) pairs,
/// oldest first.
pub(crate) fn chart(
    name: &str,
    unit: Unit,
    value: f64,
    axis: TimeAxis,
    points: &[(u64, f64)],
) -> Html {
    let highest = points.iter().map(|(_, value)| *value).fold(value, f64::max);
    let top = match unit {
        Unit::Bytes => (highest.max(1.0).log2().ceil()).exp2(),
        Unit::PerSecond => round_up(1.0, highest),
        // Start at 2 so that the label at half height is also an integer.
        Unit::Count => round_up(2.0, highest),
        // End the axis at whole minutes or hours, to keep its labels short.
        Unit::Seconds if highest > 3_600.0 => round_up(7_200.0, highest),
        Unit::Seconds if highest > 50.0 => round_up(120.0, highest).min(3_600.0),
        Unit::Seconds => round_up(0.01, highest),
        Unit::Part => round_up(10.0, 100.0 * highest) / 100.0,
    };
    let label = format!("{name}, peak {} in the period shown", unit.format(highest));
    html! {
        figure.chart {
            figcaption { (name) " " strong { (unit.format(value)) } }
            div.plot {
                div.scale aria-hidden="true" {
                    span { (unit.format(top)) } span { (unit.format(top / 2.0)) } span { "0" }
                }
                svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" role="img"
                aria-label=(label) {
                    path.grid d={
                        "M0 0H" (WIDTH) "M0 " (HEIGHT / 2.0) "H" (WIDTH) "M0 " (HEIGHT) "H" (WIDTH)
                    } {}
                    path.area d=(svg_path(axis, top, points, true)) {}
                    path.line d=(svg_path(axis, top, points, false)) {}
                }
                div.times aria-hidden="true" {
                    span { (ago(axis.span_ms)) } span { (ago(axis.span_ms / 2)) } span { "now" }
                }
            }
        }
    }
}

fn ago(ms: u64) -> String {
    match ms / 1_000 {
        seconds if seconds % 3_600 == 0 => format!("{} h ago", seconds / 3_600),
        seconds if seconds < 60 => format!("{seconds} s ago"),
        seconds => format!("{} min ago", seconds as f64 / 60.0),
    }
}

/// Returns a round upper bound for a chart's value axis: the smallest of `least` times 1, 2, 5, 10,
/// 20, 50 and so on that is at least `value`.
fn round_up(least: f64, value: f64) -> f64 {
    let mut top = least;
    for factor in [2.0, 2.5, 2.0].into_iter().cycle() {
        if top >= value || !value.is_finite() {
            break;
        }
        top *= factor;
    }
    top
}

/// Returns SVG path data for the line through `points`, or for the area below it.
fn svg_path(axis: TimeAxis, top: f64, points: &[(u64, f64)], is_area: bool) -> String {
    let x = |at: u64| {
        let ago = axis.now.saturating_sub(at).min(axis.span_ms);
        WIDTH - WIDTH * ago as f64 / axis.span_ms as f64
    };
    let y = |value: f64| HEIGHT - HEIGHT * value / top;
    let mut path = String::new();
    let joins = |a: &(u64, f64), b: &(u64, f64)| {
        b.0.saturating_sub(a.0) <= GAP_INTERVALS * axis.interval_ms
    };
    // Writing to a `String` cannot fail.
    for part in points.chunk_by(joins) {
        let (Some(first), Some(last)) = (part.first(), part.last()) else { continue };
        let _ = if is_area {
            write!(path, "M{:.1} {HEIGHT}", x(first.0))
        } else {
            // The zero-length segment makes an isolated sample visible as a dot.
            write!(path, "M{:.1} {:.1}h0", x(first.0), y(first.1))
        };
        for (at, value) in part {
            let _ = write!(path, "L{:.0} {:.1}", x(*at), y(*value));
        }
        if is_area {
            let _ = write!(path, "L{:.1} {HEIGHT}Z", x(last.0));
        }
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    const AXIS: TimeAxis = TimeAxis { now: 300_000, span_ms: 300_000, interval_ms: 2_000 };

    #[test]
    fn gaps_are_not_interpolated_and_empty_series_render() {
        let points = [(100_000, 1.0), (102_000, 2.0), (200_000, 1.0)];
        assert_eq!(
            svg_path(AXIS, 2.0, &points, false),
            "M200.0 50.0h0L200 50.0L204 0.0M400.0 50.0h0L400 50.0"
        );
        assert_eq!(svg_path(AXIS, 2.0, &points[..1], true), "M200.0 100L200 50.0L200.0 100Z");
        let empty = chart("Backlog", Unit::Count, 0.0, AXIS, &[]).into_string();
        assert!(empty.contains("<svg") && !empty.contains("NaN"), "{empty}");
    }

    #[test]
    fn axes_have_value_and_time_labels() {
        let tops = |least| [0.0, 1.1, 4.0, 7.0, 201.0].map(|value| round_up(least, value));
        assert_eq!(tops(1.0), [1.0, 2.0, 5.0, 10.0, 500.0]);
        assert_eq!(tops(2.0), [2.0, 2.0, 4.0, 10.0, 400.0]);
        let svg = chart("Published", Unit::PerSecond, 7.0, AXIS, &[]).into_string();
        for expected in ["<span>10/s</span>", "<span>5/s</span>", "<span>5 min ago</span>"] {
            assert!(svg.contains(expected), "{expected}: {svg}");
        }
        assert_eq!(
            [3_600_000, 1_800_000, 150_000].map(ago),
            ["1 h ago", "30 min ago", "2.5 min ago"]
        );
    }
}
