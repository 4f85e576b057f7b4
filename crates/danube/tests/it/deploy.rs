//! Static checks of the Grafana dashboard and the Prometheus files in `deploy/`.

use serde_json::Value;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Reads a file by its path relative to the repository root.
fn text(path: &str) -> String {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..").join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns the label names of each metric, keyed by series name as used in queries.
fn metrics() -> BTreeMap<String, Vec<String>> {
    let contract = danube_broker::metrics_contract();
    let mut labels_by_series = BTreeMap::new();
    for line in contract.lines() {
        let mut words = line.split(' ');
        let name = words.next().expect("a name").to_owned();
        let kind = words.next().expect("a type");
        let labels = words.next().unwrap_or("").split(',').map(str::to_owned).collect();
        match kind {
            "histogram" => {
                for end in ["_bucket", "_sum", "_count"] {
                    labels_by_series.insert(format!("{name}{end}"), Vec::clone(&labels));
                }
            }
            _ => drop(labels_by_series.insert(name, labels)),
        }
    }
    labels_by_series
}

/// Returns the broker metric names that occur in `expression`.
fn names(expression: &str) -> impl Iterator<Item = &str> {
    let words = expression.split(|c: char| !(c.is_alphanumeric() || c == '_'));
    words.filter(|word| word.starts_with("danube_") || word.starts_with("process_"))
}

fn expressions_of_dashboard() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(&text("deploy/grafana/danube.json")).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels");
    let targets = panels.iter().filter_map(|panel| panel["targets"].as_array()).flatten();
    let variables = dashboard["templating"]["list"].as_array().expect("variables");
    let queries = variables.iter().map(|variable| &variable["query"]["query"]);
    let all = targets.map(|target| &target["expr"]).chain(queries);
    all.filter_map(Value::as_str).map(str::to_owned).collect()
}

#[test]
fn dashboard_and_alerts_use_only_metrics_that_exist() {
    let exported = metrics();
    let mut used = 0;
    let alerts = text("deploy/prometheus/alerts.yml");
    let tests = text("deploy/prometheus/alerts.test.yml");
    let mut expressions = expressions_of_dashboard();
    assert!(expressions.len() > 50, "{}", expressions.len());
    // Check whole lines, because metric names in alert descriptions must exist too.
    expressions.extend(alerts.lines().chain(tests.lines()).map(str::to_owned));
    for expression in &expressions {
        for name in names(expression) {
            let prose = ["_bucket", "_sum", "_count"]
                .iter()
                .any(|end| exported.contains_key(&format!("{name}{end}")));
            assert!(
                exported.contains_key(name) || prose,
                "`{name}` in `{expression}` is not a metric"
            );
            used += 1;
        }
    }
    assert!(used > 100, "{used}");
}

#[test]
fn panels_have_unique_ids_and_titles_and_do_not_overlap() {
    let dashboard: Value = serde_json::from_str(&text("deploy/grafana/danube.json")).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels");
    let grid = |panel: &Value, key: &str| panel["gridPos"][key].as_u64().expect("a number");
    for (index, panel) in panels.iter().enumerate() {
        assert!(grid(panel, "x") + grid(panel, "w") <= 24, "{}", panel["title"]);
        for other in &panels[..index] {
            assert_ne!(panel["id"], other["id"]);
            assert_ne!(panel["title"], other["title"]);
            let apart = |at: &str, len: &str| {
                grid(panel, at) + grid(panel, len) <= grid(other, at)
                    || grid(other, at) + grid(other, len) <= grid(panel, at)
            };
            assert!(apart("x", "w") || apart("y", "h"), "{} {}", panel["title"], other["title"]);
        }
    }
}

#[test]
fn the_prometheus_example_states_the_minimum_version_for_its_keys() {
    let example = text("deploy/prometheus/prometheus.yml");
    let (_, version) = example.split_once("Prometheus 2.").expect("it names a version");
    let minor: u32 =
        version.split(' ').next().and_then(|minor| minor.parse().ok()).expect("a number");
    // The release of Prometheus 2 that introduced each key.
    let since = |key: &str| match key {
        "global"
        | "scrape_interval"
        | "evaluation_interval"
        | "rule_files"
        | "scrape_configs"
        | "job_name"
        | "static_configs"
        | "targets"
        | "sample_limit" => 0,
        "body_size_limit" => 28,
        new => panic!("look up which version introduced `{new}`"),
    };
    let lines = example.lines().map(|line| line.trim_start_matches([' ', '-']));
    let keys = lines.filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(':'));
    assert_eq!(keys.map(|(key, _)| since(key)).max(), Some(minor));
}
