//! Observes the names, types and labels of metrics.

use super::broker::Broker;
use super::facts::{Claim, Facts};
use super::http::Response;

/// Scrapes the broker's metrics and records their names, types and labels. `page` is the binary's
/// metrics reference, if it has one, which supplies the labels of series that appear only after an
/// event.
pub fn observe(broker: &Broker, page: Option<&str>) -> Facts {
    let mut facts = Facts::default();
    for line in Response::get(broker.address("http"), "/metrics").body().lines() {
        if let Some((family, kind)) = line.strip_prefix("# TYPE ").and_then(|it| it.split_once(' '))
        {
            let suffix = if kind == "counter" { "_total" } else { "" };
            facts.add(format!("{family}{suffix} type"), Claim::equals(kind));
        } else if !line.starts_with('#') {
            // A series without labels may or may not have the braces.
            let Some((name, labels)) = line.split_once(['{', ' ']) else { continue };
            let labels = labels.split("\",").filter_map(|pair| Some(pair.split_once('=')?.0));
            facts.add(format!("{name} labels"), Claim::at_least(labels));
        }
    }
    for row in page.unwrap_or_default().lines().filter(|line| line.starts_with("| `")) {
        let cells: Vec<&str> = row.split('|').map(|cell| cell.trim().trim_matches('`')).collect();
        if let ["", name, kind, labels, ..] = cells[..] {
            facts.add(format!("{name} documented type"), Claim::equals(kind));
            let labels = labels.split("`, `").filter(|label| !label.is_empty());
            facts.add(format!("{name} documented labels"), Claim::at_least(labels));
        }
    }
    facts
}
