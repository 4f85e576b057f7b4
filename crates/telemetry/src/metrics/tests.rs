//! Tests of the content and maximum size of a metrics scrape.

use super::*;
use expect_test::expect_file;
use std::collections::BTreeSet;

/// Maximum number of series in a scrape with the default limits, as documented in
/// `docs/reference/metrics.md`.
const SERIES_MAX: usize = 17_000;
const BYTES_MAX: usize = 3_000_000;

fn topic(name: &str) -> TopicName {
    TopicName::parse(name).expect("well formed")
}

fn subscription(name: &str) -> SubscriptionName {
    SubscriptionName::parse(name).expect("well formed")
}

fn render(metrics: &Metrics) -> String {
    render_with(metrics, Vec::new())
}

fn render_with(metrics: &Metrics, depths: Vec<DepthRow>) -> String {
    let stats = BrokerWideStats {
        depth: metrics.depth_stats(depths),
        node: danube_core::NodeId::STANDALONE,
        certificate_days: Some(90.5),
        limits: vec![LimitStats { key: "watchers", ..LimitStats::default() }],
        backup_age_ms: Some(1_500),
        backup_interval_ms: Some(3_600_000),
        replication: ReplicationStats {
            copies: vec![CopyStats {
                broker: danube_core::NodeId(7),
                zone: "a\"b\\".to_owned(),
                state: "catching_up",
                lag_entries: 4,
            }],
            lag_ms: Some(250),
            ..ReplicationStats::default()
        },
        ..BrokerWideStats::default()
    };
    metrics.render(stats, Duration::ZERO, WallMs(10_000))
}

fn samples(text: &str) -> impl Iterator<Item = (&str, f64)> {
    text.lines().filter(|line| !line.starts_with('#')).map(|line| {
        let (series, value) = line.rsplit_once(' ').expect("a sample has a value");
        (series, value.parse().expect("a number"))
    })
}

fn value(text: &str, series: &str) -> f64 {
    let found = samples(text).find(|(name, _)| *name == series);
    found.unwrap_or_else(|| panic!("no series {series} in\n{text}")).1
}

#[test]
fn names_types_and_labels_are_pinned() {
    expect_file!["contract.txt"].assert_eq(&metrics_contract());
    expect_file!["../../../../docs/reference/metrics.md"].assert_eq(&metrics_page());
}

#[test]
fn scrape_matches_the_metric_definitions() {
    let metrics = Metrics::new(&MetricsOptions::default());
    metrics.call("Discovery", "topic_lookup", "ok");
    let jobs = metrics.topic(&topic("/default/jobs"));
    jobs.refused(FaultKind::Invalid, 1);
    jobs.schema_validated(ValidationPolicy::Enforce);
    jobs.schema_violation(SchemaViolationKind::PayloadInvalid);
    let workers = metrics.subscription(&topic("/default/jobs"), &subscription("wo\"rk\\ers"));
    workers.note(DeliveryNotice::DeadLetter(danube_core::Offset(0)));
    let _attempts = metrics.queue(&topic("/default/jobs"), &subscription("workers"));
    let text = render(&metrics);
    assert!(text.ends_with("# EOF\n"), "{text}");
    assert!(text.contains(r#"subscription="wo\"rk\\ers""#), "{text}");

    let mut exported = BTreeSet::new();
    for (series, _) in samples(&text) {
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        let bare = ["_bucket", "_sum", "_count"].iter().find_map(|end| {
            let bare = name.strip_suffix(end)?;
            list::METRICS.iter().find(|listed_metric| listed_metric.name == bare)
        });
        let metric =
            bare.or_else(|| list::METRICS.iter().find(|listed_metric| listed_metric.name == name));
        let metric = metric.unwrap_or_else(|| panic!("`{name}` is not in the list"));
        for label in metric.labels {
            assert!(labels.contains(&format!("{label}=\"")), "{series} lacks `{label}`");
        }
        exported.insert(metric.name);
    }
    let listed: BTreeSet<_> = list::METRICS.iter().map(|metric| metric.name).collect();
    assert_eq!(exported, listed, "every defined metric is exported");
}

#[test]
fn each_copy_has_a_series_in_which_its_zone_is_escaped() {
    let text = render(&Metrics::new(&MetricsOptions::default()));
    let labels = r#"{broker_id="7",zone="a\"b\\",state="catching_up"}"#;
    assert_eq!(value(&text, &format!("danube_replication_copy_lag_entries{labels}")), 4.0);
    assert_eq!(value(&text, r#"danube_replication_copies{state="catching_up"}"#), 1.0);
    assert_eq!(value(&text, "danube_replication_lag_seconds"), 0.25);
}

#[test]
fn ages_and_latencies_use_the_units_in_their_names() {
    let metrics = Metrics::new(&MetricsOptions::default());
    let name = topic("/default/jobs");
    let jobs = metrics.topic(&name);
    jobs.published(2, 2_000, Duration::from_micros(1_500));
    let workers = metrics.subscription(&name, &subscription("w"));
    workers.oldest_unacked(WallMs(7_500));
    workers.delivery_latency(WallMs(9_000), WallMs(9_250), 1);
    workers.delivery_latency(WallMs(0), WallMs(9_250), 1);
    let text = render(&metrics);
    let latency = "danube_producer_send_latency_ms";
    assert_eq!(value(&text, &format!("{latency}_sum{{topic=\"/default/jobs\"}}")), 1.5);
    assert_eq!(
        value(&text, &format!("{latency}_bucket{{le=\"1.0\",topic=\"/default/jobs\"}}")),
        0.0
    );
    assert_eq!(
        value(&text, &format!("{latency}_bucket{{le=\"2.5\",topic=\"/default/jobs\"}}")),
        1.0
    );
    let size = "danube_topic_message_size_bytes";
    assert_eq!(value(&text, &format!("{size}_count{{topic=\"/default/jobs\"}}")), 2.0);
    let labels = "{topic=\"/default/jobs\",subscription=\"w\"}";
    let age = format!("danube_subscription_oldest_unacked_age_seconds{labels}");
    assert_eq!(value(&text, &age), 2.5);
    let took = "danube_subscription_publish_to_deliver_seconds";
    assert_eq!(value(&text, &format!("{took}_sum{labels}")), 0.25);
    assert_eq!(
        value(&text, &format!("{took}_count{labels}")),
        1.0,
        "a message without a publish time is not counted"
    );
}

#[test]
fn scrape_size_is_bounded_with_twenty_thousand_topics() {
    let metrics = Metrics::new(&MetricsOptions::default());
    let mut handles = Vec::new();
    let mut depths = Vec::new();
    // Use realistically long names and several kinds of error.
    let long = "a-name-of-some-length-as-tenants-and-agents-have-them";
    for index in 0..20_000_u64 {
        let name = topic(&format!("/default/{long}-{index}"));
        let topic_metrics = metrics.topic(&name);
        topic_metrics.published(
            1 + usize::try_from(index % 977).expect("small"),
            1_000,
            Duration::ZERO,
        );
        for kind in
            [FaultKind::Retry, FaultKind::Exhausted, FaultKind::Invalid, FaultKind::NotFound]
        {
            topic_metrics.refused(kind, 1);
        }
        topic_metrics.schema_validated(ValidationPolicy::Enforce);
        topic_metrics.schema_violation(SchemaViolationKind::PayloadInvalid);
        let workers = metrics.subscription(&name, &subscription(long));
        workers.delivered(1, 1_000);
        let attempts = metrics.queue(&name, &subscription(long));
        attempts.ended(5);
        handles.push((topic_metrics, workers, attempts));
        let subscription = Some(subscription(long));
        depths.push(DepthRow { topic: name, subscription, depth: Default::default() });
    }
    let text = render_with(&metrics, depths);
    let series = samples(&text).count();
    eprintln!("{series} series, {} bytes", text.len());
    assert!(series <= SERIES_MAX, "{series} series");
    assert!(text.len() <= BYTES_MAX, "{} bytes", text.len());
    let published: f64 = samples(&text)
        .filter(|(name, _)| name.starts_with("danube_topic_messages_in_total"))
        .map(|(_, value)| value)
        .sum();
    let all: u64 = (0..20_000).map(|index| 1 + index % 977).sum();
    assert_eq!(published, all as f64, "the series add up to all published messages");
}

#[test]
fn rest_series_never_decreases_on_reranking_or_unload() {
    let metrics = Metrics::new(&MetricsOptions { topics_max: 1, subscriptions_max: 1 });
    let a = metrics.topic(&topic("/default/a"));
    let b = metrics.topic(&topic("/default/b"));
    let publish = |topic: &TopicMetrics, count| topic.published(count, count, Duration::ZERO);
    let of = |text: &str, name: &str| {
        value(text, &format!("danube_topic_messages_in_total{{topic=\"{name}\"}}"))
    };
    publish(&a, 10);
    publish(&b, 1);
    let text = render(&metrics);
    assert_eq!((of(&text, "/default/a"), of(&text, "_rest")), (10.0, 1.0));
    publish(&b, 100);
    let text = render(&metrics);
    assert_eq!((of(&text, "/default/b"), of(&text, "_rest")), (0.0, 111.0 - 10.0));
    publish(&b, 5);
    publish(&a, 2);
    let text = render(&metrics);
    assert_eq!((of(&text, "/default/b"), of(&text, "_rest")), (5.0, 103.0));
    drop(a);
    let text = render(&metrics);
    assert_eq!(
        (of(&text, "/default/b"), of(&text, "_rest")),
        (5.0, 103.0),
        "`_rest` keeps the counts of an unloaded topic"
    );
    assert!(
        text.contains("danube_broker_assignments_total{broker_id=\"1\",action=\"unassign\"} 1")
    );
}

#[test]
fn a_reloaded_topic_replaces_its_earlier_metrics() {
    let metrics = Metrics::new(&MetricsOptions::default());
    let before = metrics.topic(&topic("/default/a"));
    before.published(3, 3, Duration::ZERO);
    let after = metrics.topic(&topic("/default/a"));
    after.published(1, 1, Duration::ZERO);
    // The handle from the earlier load is dropped after the reload.
    drop(before);
    let text = render(&metrics);
    assert_eq!(value(&text, "danube_topic_messages_in_total{topic=\"/default/a\"}"), 1.0);
}
