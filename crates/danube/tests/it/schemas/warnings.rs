//! Tests that no command stops producers, weakens a check or strands messages without a warning.

use super::{ctl, json_of, write};
use crate::harness::{Node, Run, danube};
use serde_json::json;

const WITH_COUPON: &str = r#"{"type":"record","name":"Order","fields":[
    {"name":"id","type":"long"},{"name":"coupon","type":"string"}]}"#;
const WITHOUT_COUPON: &str =
    r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"long"}]}"#;
const WITH_NOTE: &str = r#"{"type":"record","name":"Order","fields":[
    {"name":"id","type":"long"},{"name":"note","type":"string","default":""}]}"#;

const STOPS: [&str; 4] = [
    "refuses values that fit version 1",
    "field `coupon` is removed",
    "on /default/orders;",
    "`schema_version`",
];
const STAYS: [&str; 3] = [
    "version 2 stays the latest",
    "pin them to version 1",
    "danube ctl schemas delete --version 2 --confirm order",
];

struct Fixture {
    node: Node,
    dir: tempfile::TempDir,
}

impl Fixture {
    fn start() -> Fixture {
        Fixture { node: Node::start(), dir: tempfile::tempdir().expect("a directory") }
    }

    /// Runs `danube ctl` with the words of `line`, and checks its exit code.
    #[track_caller]
    fn run(&self, line: &str, code: i32) -> Run {
        let run = ctl(&self.node, &line.split_whitespace().collect::<Vec<_>>());
        assert_eq!(run.code, code, "{line}: {run:?}");
        run
    }

    /// Runs `schemas register` or `schemas check` for the subject `order`.
    #[track_caller]
    fn submit(&self, verb: &str, definition: &str) -> Run {
        let file = write(self.dir.path(), "order.avsc", definition);
        let line = ["schemas", verb, "order", "--schema-type", "avro", "--file", &file];
        let run = ctl(&self.node, &line);
        assert_eq!(run.code, 0, "{run:?}");
        run
    }

    /// Runs `apply` or `diff` with a manifest, and returns its standard output.
    #[track_caller]
    fn manifest(&self, command: &[&str], text: &str, code: i32) -> String {
        let file = write(self.dir.path(), "manifest.yaml", text);
        let run = ctl(&self.node, &[command, &["-f", &file]].concat());
        assert_eq!(run.code, code, "{run:?}");
        run.stdout
    }
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "`{part}` is not in: {text}");
    }
}

#[track_caller]
fn assert_no_warning(text: &str) {
    assert!(!text.contains("warning"), "{text}");
}

#[test]
fn a_registration_warns_of_the_producers_that_it_stops_or_does_not_reach() {
    let fixture = Fixture::start();
    assert_no_warning(&fixture.submit("register", WITH_COUPON).stderr);
    // No topic uses the subject yet.
    assert_no_warning(&fixture.submit("check", WITHOUT_COUPON).stderr);
    fixture.run("topics create orders --partitions 2 --schema-subject order", 0);
    for verb in ["check", "register"] {
        assert_contains(&fixture.submit(verb, WITHOUT_COUPON).stderr, &STOPS);
    }
    for verb in ["check", "register"] {
        assert_no_warning(&fixture.submit(verb, WITHOUT_COUPON).stderr);
        assert_contains(&fixture.submit(verb, WITH_COUPON).stderr, &STAYS);
    }
    for verb in ["check", "register"] {
        assert_no_warning(&fixture.submit(verb, WITH_NOTE).stderr);
    }
}

#[test]
fn a_producer_that_registers_a_version_warns_of_the_others() {
    let fixture = Fixture::start();
    let produce = |address: &str, definition: &str, message: &str| {
        let file = write(fixture.dir.path(), "order.avsc", definition);
        let target = ["produce", "-s", address, "-t", "orders", "-m", message];
        let run =
            danube(&[&target[..], &["--schema-type", "avro", "--schema-file", &file]].concat());
        assert_eq!(run.code, 0, "{run:?}");
        run.stderr
    };
    let address = fixture.node.addresses().broker.clone();
    let first = produce(&address, WITH_COUPON, r#"{"id": 1, "coupon": "A"}"#);
    assert!(!first.contains("pinned version"), "{first}");
    assert_contains(&produce(&address, WITHOUT_COUPON, r#"{"id": 2}"#), &STOPS);
}

#[test]
fn a_manifest_warns_of_the_producers_that_it_stops_or_does_not_reach() {
    let fixture = Fixture::start();
    let manifest = "schemas: [{subject: order, type: avro, file: order.avsc}]\n\
                    topics: [{name: /default/orders, schema: {subject: order}}]";
    write(fixture.dir.path(), "order.avsc", WITH_COUPON);
    assert_no_warning(&fixture.manifest(&["apply"], manifest, 0));

    write(fixture.dir.path(), "order.avsc", WITHOUT_COUPON);
    assert_contains(&fixture.manifest(&["apply", "--dry-run"], manifest, 10), &STOPS);
    assert_contains(&fixture.manifest(&["apply"], manifest, 0), &STOPS);
    assert_no_warning(&fixture.manifest(&["apply"], manifest, 0));
    assert_no_warning(&fixture.run("drift", 0).stderr);

    write(fixture.dir.path(), "order.avsc", WITH_COUPON);
    for command in [&["apply", "--dry-run"][..], &["diff"], &["apply"], &["apply"]] {
        let plan = fixture.manifest(command, manifest, 0);
        assert_contains(&plan, &STAYS);
        assert_contains(&plan, &["unchanged schema"]);
    }
    assert_contains(&fixture.run("drift", 0).stderr, &STAYS);

    fixture.run("schemas delete --version 2 --confirm order", 0);
    assert_no_warning(&fixture.run("drift", 0).stderr);
    assert_no_warning(&fixture.manifest(&["apply"], manifest, 0));
    assert_no_warning(&fixture.run("drift", 0).stderr);
}

#[test]
fn a_command_that_weakens_a_check_warns() {
    let fixture = Fixture::start();
    fixture.submit("register", WITH_COUPON);
    fixture.run("topics create orders", 0);
    let configure = "topics configure-schema orders --subject order";
    let first = fixture.run(configure, 0);
    assert_no_warning(&first.stderr);
    assert!(!first.stdout.contains("Previously"), "{first:?}");
    let restore = "topics set-validation-policy /default/orders --policy enforce \
                   --enable-payload-validation";
    assert_no_warning(&fixture.run(restore, 0).stderr);

    let weakened = fixture.run(configure, 0);
    assert_contains(
        &weakened.stdout,
        &["Policy: none", "Previously: subject order, policy enforce, payload validation on"],
    );
    assert_contains(
        &weakened.stderr,
        &["from `enforce` to `none`", "payload validation is switched off", restore],
    );

    fixture.run(restore, 0);
    let lowered = fixture.run("topics set-validation-policy orders --policy warn --output json", 0);
    assert_contains(&lowered.stderr, &["from `enforce` to `warn`", "switched off"]);
    let lowered = json_of(lowered);
    assert_eq!(lowered["validation_policy"], json!("warn"));
    assert_eq!(lowered["previous"]["validation_policy"], json!("enforce"));

    assert_no_warning(&fixture.run("schemas set-compatibility order --mode full", 0).stderr);
    let unchecked = fixture.run("schemas set-compatibility order --mode none", 0);
    assert_contains(&unchecked.stderr, &["weakened", "from `full` to `none`"]);
}

#[test]
fn a_change_of_the_subject_warns() {
    let fixture = Fixture::start();
    let manifest = |subject: &str| {
        format!(
            "schemas: [{{subject: a, type: string}}, {{subject: b, type: string}}]\n\
             topics: [{{name: /default/orders, schema: {{subject: {subject}, validation: warn}}}}]"
        )
    };
    let changes = ["the subject changes from `a` to `b`", "Running producers are refused"];
    assert_no_warning(&fixture.manifest(&["apply"], &manifest("a"), 0));
    assert_contains(&fixture.manifest(&["apply", "--dry-run"], &manifest("b"), 10), &changes);

    let configure = "topics configure-schema orders --subject b";
    let changed = fixture.run(configure, 0).stderr;
    assert_contains(&changed, &changes);
    assert_contains(&changed, &["from `warn` to `none`"]);
    assert_no_warning(&fixture.run(configure, 0).stderr);
}

#[test]
fn a_schedule_that_the_schema_stops_gets_a_warning() {
    let fixture = Fixture::start();
    fixture.submit("register", WITHOUT_COUPON);
    fixture.run("topics create jobs --intent task_queue --schema-subject order", 0);
    let schedule = r#"tasks schedule jobs sweep --every 24h -m {"id":1}"#;
    assert_no_warning(&fixture.run(schedule, 0).stderr);
    fixture.run("topics set-validation-policy jobs --policy enforce", 0);
    assert_contains(&fixture.run(schedule, 0).stderr, &["skips it", "the subject `order`"]);
}

#[test]
fn a_manifest_that_weakens_a_check_warns() {
    let fixture = Fixture::start();
    let manifest = |mode: &str, schema: &str| {
        format!(
            "schemas: [{{subject: order, type: string, compatibility: {mode}}}]\n\
             templates: [{{pattern: '/default/shop/*', intent: event_stream, schema: {schema}}}]\n\
             topics: [{{name: /default/orders, schema: {schema}}}]"
        )
    };
    let strict =
        manifest("full", "{subject: order, validation: enforce, payload_validation: true}");
    let weak = manifest("none", "{subject: order, validation: warn}");
    assert_no_warning(&fixture.manifest(&["apply"], &strict, 0));
    for (command, code) in [(&["apply", "--dry-run"][..], 10), (&["apply"], 0)] {
        let plan = fixture.manifest(command, &weak, code);
        let warning = "falls from `enforce` to `warn`, and payload validation is switched off";
        assert_eq!(plan.matches(warning).count(), 2, "the template and the topic: {plan}");
        assert_contains(&plan, &["the mode changes from `full` to `none`"]);
    }
    assert!(!fixture.manifest(&["apply"], &strict, 0).contains("weakened"));

    let no_longer = "new topics no longer get this template's schema subject";
    let pruned = fixture.manifest(&["apply", "--prune", "--dry-run"], "namespaces: [other]", 10);
    assert_contains(&pruned, &[no_longer, "become unreadable"]);
    assert_contains(&fixture.run("templates delete /default/shop/* --yes", 0).stderr, &[no_longer]);
}

#[test]
fn a_deletion_names_the_topics_whose_messages_become_unreadable() {
    let fixture = Fixture::start();
    fixture.submit("register", WITH_COUPON);
    fixture.submit("register", WITHOUT_COUPON);
    fixture.run("topics create jobs --intent task_queue --partitions 2 --schema-subject order", 0);
    fixture.run("topics create unrelated --intent task_queue", 0);
    let topics = "may be in /default/jobs, /default/jobs-dlq\n";

    for (confirm, code) in [("", 2), ("--dry-run", 10), ("--dry-run -y", 10), ("--confirm", 0)] {
        let run = fixture.run(&format!("schemas delete order --version 2 {confirm}"), code);
        let parts = ["version 2 become unreadable", topics, "version 1 becomes the latest"];
        assert_contains(&run.stderr, &parts);
    }

    let gone = fixture.run("schemas delete order --version 2 --dry-run", 1);
    assert_contains(&gone.stderr, &["no version 2"]);

    // The topic keeps its messages when it gets another subject.
    let file = write(fixture.dir.path(), "other.avsc", WITH_NOTE);
    fixture.run(&format!("schemas register other --schema-type avro --file {file}"), 0);
    fixture.run("topics configure-schema jobs --subject other", 0);
    let run = fixture.run("schemas delete order --all --confirm", 0);
    assert_contains(&run.stderr, &["any version of the subject become unreadable", topics]);
}

#[test]
fn a_change_that_readers_would_misread_gets_a_warning() {
    let order = |field: serde_json::Value| {
        json!({"type": "record", "name": "Order", "fields": [field]}).to_string()
    };
    let time =
        |unit: &str| order(json!({"name": "at", "type": {"type": "long", "logicalType": unit}}));
    let text = |name: &str, aliases: &[&str]| {
        order(json!({"name": name, "type": "string", "default": "", "aliases": aliases}))
    };
    let renames = [text("name", &[]), text("customer", &["name"])];
    for (earlier, last, warning) in [
        (&[time("timestamp-millis")][..], time("timestamp-micros"), Some("the unit of a time")),
        (&renames[..], text("buyer", &["customer"]), Some("its field `name` is skipped")),
        (&renames[..], text("buyer", &["customer", "name"]), None),
    ] {
        let fixture = Fixture::start();
        for definition in earlier {
            assert_no_warning(&fixture.submit("register", definition).stderr);
        }
        let checked = fixture.submit("check", &last).stdout;
        for output in [checked, fixture.submit("register", &last).stderr] {
            match warning {
                Some(warning) => assert_contains(&output, &[warning]),
                None => assert_no_warning(&output),
            }
        }
    }
}
