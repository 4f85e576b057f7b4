//! Defaults, merging and refusals of the configuration.

use super::*;

const FILE: &str = "
broker: {address: '127.0.0.1:1'}
catalog: {type: rest, properties: {uri: 'http://127.0.0.1:2/', credential: 'id:hunter2-hunter2'}}
topics:
  - {namespace: shop, topic: orders, table_name: sales}
";

fn with(more: &str) -> Config {
    Config::parse(format!("{FILE}{more}").as_bytes()).unwrap()
}

#[test]
fn defaults_apply() {
    let config = with("");
    let flush = Flush { size: 200 * 1024 * 1024, interval: Duration::from_secs(300) };
    assert_eq!((config.tables[0].flush, config.snapshot_age_ms), (flush, None));
    assert_eq!(config.tables[0].ident.to_string(), "shop.sales");
    assert_eq!(config.catalog.uri, "http://127.0.0.1:2");
    assert_eq!(config.secrets, ["hunter2-hunter2"]);
}

#[test]
fn entries_of_one_table_are_merged() {
    let config = with(
        "  - {namespace: shop, topic: /eu/*, table_name: sales, compaction: \
         {max_flush_interval_seconds: 2m}}
compaction: {target_parquet_size_mb: 3}",
    );
    let [table] = &config.tables[..] else { panic!("one table") };
    assert_eq!(table.topics, ["/shop/orders", "/eu/*"]);
    assert_eq!(table.flush, Flush { size: 3 << 20, interval: Duration::from_secs(120) });
}

#[test]
fn every_duration_and_size_takes_the_documented_forms() {
    let page = include_str!("../../../docs/reference/input.md");
    for (kind, section, key) in [
        ("Size", "compaction", "target_parquet_size_mb"),
        ("Duration", "compaction", "max_flush_interval_seconds"),
        ("Duration", "snapshots", "max_age"),
    ] {
        let row = page.lines().find(|line| line.starts_with(&format!("| {kind} |"))).unwrap();
        let examples = row.split('|').nth(2).unwrap();
        let error = |form: &str| {
            Config::parse(format!("{FILE}{section}: {{{key}: {form}}}").as_bytes()).err()
        };
        assert!(error("7x").unwrap().contains(key));
        for form in examples.split('`').skip(1).step_by(2) {
            let refusal = error(form).filter(|why| !why.contains("not a whole number of"));
            assert_eq!(refusal, None, "{key}: {form}");
        }
    }
}

#[test]
fn official_keys_without_effect_are_listed() {
    let config = with(
        "polling: {interval_seconds: 30}\nstorage: {backend: s3, options: {allow_http: true}}",
    );
    assert_eq!(config.ignored, ["storage.backend", "polling.interval_seconds"]);
}

#[test]
fn a_refusal_names_its_cause_and_no_secret() {
    for (from, to, cause) in [
        ("type: rest", "type: glue", "`glue`"),
        ("type: rest", "tpye: rest", "tpye"),
        ("hunter2'}", "hunter2']", "line 3"),
        ("uri:", "rest.auth.type: basic, uri:", "rest.auth.type"),
        ("uri:", "rest.auth.type: sigv4, rest.signing-name: 'a b', uri:", "rest.signing-name"),
        ("uri:", "rest.sigv4-enabled: true, rest.secret-access-key: hunter2, uri:", "both"),
        ("uri:", "rest.sigv4-enabled: true, rest.signing-region: 'a b', uri:", "region"),
        ("http://127", "127", "catalog.properties.uri"),
        ("'127.0.0.1:1'", "'ftp://x'", "broker.address"),
        ("'127.0.0.1:1'", "'127.0.0.1:1, ftp://x'", "broker.address"),
        ("'127.0.0.1:1'", "'127.0.0.1:1,'", "broker.address"),
        (":1'", ":1', subscription: workers", "broker.subscription"),
        ("orders", "'a b'", "topics[0].topic"),
        ("sales", "../x", "topics[0].table_name"),
        ("topics:", "compaction: {target_parquet_size_mb: 0}\ntopics:", "at least 1"),
        ("topics:", "snapshots: {max_age: soon}\ntopics:", "snapshots.max_age"),
        ("topics:", "metrics_addr: 9041\ntopics:", "metrics_addr"),
        ("topics:", "storage: {options: {endpiont: x}}\ntopics:", "endpiont"),
        ("topics:", "storage: {options: {endpoint: x}}\ntopics:", "endpoint"),
        ("topics:", "storage: {options: {access_key: x}}\ntopics:", "both"),
    ] {
        let why = Config::parse(FILE.replace(from, to).as_bytes()).err().expect(to);
        assert!(why.contains(cause) && !why.contains("hunter2"), "{to}: {why}");
    }
}
