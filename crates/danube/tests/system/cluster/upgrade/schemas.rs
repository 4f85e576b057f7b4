//! A producer's lookup of a topic's subject, which the previous release lacks.

use super::Cluster;
use super::refusals::{json_body, send};

const TYPED: &str = "/default/typed";

/// Creates the topic for [`assert_finds_subject`]. Call it before the first broker is replaced, so
/// that one of the previous release owns the topic.
pub(super) fn create_topic(cluster: &Cluster) {
    cluster.ok(r#"schemas register typed --schema-type avro --schema "long""#);
    cluster.ok(&format!("topics create {TYPED} --intent task_queue --persistence tier"));
    cluster.ok(&format!(
        "topics configure-schema {TYPED} --subject typed --validation-policy enforce"
    ));
}

/// Checks that producers find the subject, while only the broker `upgraded` knows their call.
pub(super) fn assert_finds_subject(cluster: &mut Cluster, upgraded: usize) {
    assert_ne!(cluster.owner(TYPED), upgraded);
    let request = format!("GET /v1/topics{TYPED}:schema?for=producer");
    let response = send(&cluster.nodes[upgraded], &request, "Accept: application/json", "");
    let found = json_body(&response);
    assert!(found["subject"] == "typed" && found["is_enforced"] == true, "{response}");
    for target in [(upgraded + 1) % 3, upgraded] {
        cluster.ctl_target = target;
        cluster.ok(&format!("produce -t {TYPED} --schema-version 1 -m 7"));
    }
}
