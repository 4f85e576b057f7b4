//! Tests of the manifest parser's size limits, and of admission checks and ceilings in plans.

use super::*;
use crate::change::SetNamespacePolicies;
use crate::settings::{Authority, Limit};
use danube_core::name::NamespaceName;

fn problems(text: &str) -> Vec<Problem> {
    Manifest::read([("m.yml", text)], None, &BTreeMap::new()).expect_err("refused")
}

#[test]
fn a_plan_is_subject_to_the_same_admission_checks_as_a_command() {
    let long = "x".repeat(252);
    for (text, why) in [
        ("topics: [{name: t, intent: task_queue, dlq: /system/audit}]", "reserved"),
        (
            "templates: [{pattern: '/default/**', intent: task_queue, dlq: /system/audit}]",
            "reserved",
        ),
        (&format!("topics: [{{name: {long}, intent: task_queue}}]"), "no room for `-dlq`"),
        ("topics: [{name: t, intent: task_queue, retention: {time: 36526d}}]", "100 years"),
    ] {
        let plan = plan_of(&Catalog::default(), text, &PlanOptions::default());
        assert!(plan.is_refused() && plan.items[0].why.contains(why), "{}", render(&plan));
    }
    let owner = format!("metadata: {{owner: {long}}}");
    assert!(problems(&owner)[0].why.contains("not 1 to 64"), "a dry run refuses it too");
}

#[test]
fn pruning_keeps_a_declared_audit_log() {
    let mut catalog = Catalog::default();
    apply(
        &mut catalog,
        "topics: [{name: /system/audit, intent: audit_log}]",
        &PlanOptions::default(),
    );
    apply(
        &mut catalog,
        "topics: []",
        &PlanOptions { prune: true, force: true, ..PlanOptions::default() },
    );
    assert_eq!(catalog.topics().count(), 1);
}

#[test]
fn a_declared_limit_becomes_a_ceiling_even_if_a_tenant_had_set_the_same_value() {
    let mut catalog = Catalog::default();
    let name = NamespaceName::parse("default").expect("a name");
    let set = [(Limit::MaxPublishRate, 5)].into_iter().collect();
    let own = SetNamespacePolicies { namespace: name.clone(), set, clear: vec![] };
    let command = Command::new(own.into(), WallMs(1)).with_authority(Authority::Namespace);
    catalog.apply(&command).expect("the change is accepted");
    let text = "namespaces: [{name: default, policies: {max_publish_rate: 5}}]";
    assert!(apply(&mut catalog, text, &PlanOptions::default()).has_changes());
    assert_eq!(catalog.namespace_limit(&name, Limit::MaxPublishRate).cluster, Some(5));
    assert!(!apply(&mut catalog, text, &PlanOptions::default()).has_changes());
}

#[test]
fn only_the_first_100_problems_are_reported_and_each_is_short() {
    let key = "k".repeat(900);
    for entry in ["a", "{name: same}", &format!("{{name: t, {key}: 1}}")] {
        let found = problems(&format!("topics: [{}]", vec![entry; 300].join(",")));
        assert_eq!(found.len(), PROBLEMS_MAX, "{entry}");
        assert!(found[PROBLEMS_MAX - 1].why.ends_with("stopped after 100 problems)"));
    }
    let found = problems(&format!("topics: [{{name: t, intent: {}}}]", "i".repeat(100_000)));
    assert!(found[0].why.len() <= 2_048, "{} bytes", found[0].why.len());
}

#[test]
fn a_manifest_beyond_a_size_limit_is_refused_and_never_applied_in_part() {
    let names: Vec<String> = (0..50_001).map(|number| format!("n{number}")).collect();
    let found = problems(&format!("namespaces: [{}]", names.join(",")));
    assert!(found.iter().any(|problem| problem.why.contains("more than 50000")), "{found:?}");
    let mut nodes_left = 5;
    let read = read::read_within("m.yml", "namespaces: [a, b, c, d]", &mut nodes_left);
    assert!(
        read.expect("YAML").limit_error.is_some_and(|limit| limit.why.contains("keys and values"))
    );
    assert!(problems(&" ".repeat(MANIFEST_LEN_MAX + 1))[0].why.contains("12582912 bytes"));

    let definitions = BTreeMap::from([("big".to_owned(), " ".repeat(8 << 20))]);
    let schemas = (0..9).map(|number| format!("{{subject: s{number}, type: avro, file: big}}"));
    let text = format!("schemas: [{}]", schemas.collect::<Vec<_>>().join(","));
    let found = Manifest::read([("m.yml", &*text)], None, &definitions).expect_err("too much");
    assert!(found[0].why.contains("bytes together"), "{found:?}");
}

#[test]
fn json_and_deeply_indented_text_keep_their_values_and_lines() {
    let json = "# generated\n\n  {\n\"topics\": [\n{\"name\": \"t\"}\n]\n}\n";
    assert_eq!(parse(json).expect("JSON").objects[0].at.line, 5);
    let indent = " ".repeat(40);
    let block =
        format!("schemas:\n- subject: s\n  type: avro\n  definition: |\n{indent}a\n\n{indent} b\n");
    let schema = parse(&block).expect("YAML").objects.remove(0).schema;
    assert_eq!(schema.expect("declared").definition, "a\n\n b\n");
}
