//! Observes the keys of manifests. Types, values and defaults come from the published JSON Schema.
//! The keys of each section come from the binary, which lists them when it meets an unknown one.

use super::facts::{Claim, Facts};
use super::json_schema;
use super::program::{Program, between};
use serde_json::{Value, json};
use std::path::Path;

/// Unlike any key, so that the error lists all keys instead of suggesting one.
const UNKNOWN: &str = "zzzzzzzzzzzzzzzzzzzz";

pub fn observe(program: &Program, source: &Path) -> Facts {
    let schema = json_schema::read(&source.join("docs/manifest.schema.json"));
    let mut facts = Facts::default();
    json_schema::input(&mut facts, "manifest", &schema);
    json_schema::visit(&schema, &mut |field| {
        if !field.schema["properties"].is_object() {
            return;
        }
        program.write("probe.json", &nested(field.path, json!({ UNKNOWN: 1 })).to_string());
        let run = program.run(["ctl", "apply", "--validate-only", "--file=probe.json"]);
        let error = run.stderr + &run.stdout;
        if let Some(known) = between(&error, &format!("`{UNKNOWN}`; known are "), "\n") {
            facts.add(field.key("manifest") + " keys", Claim::at_least(known.split(", ")));
        }
    });
    facts
}

/// Puts `inner` at `path`, beside the names without which an entry is not read further.
fn nested(path: &[&str], inner: Value) -> Value {
    match path {
        [] => inner,
        [list, "[]", rest @ ..] => {
            let mut entry = nested(rest, inner);
            match *list {
                "topics" => entry["name"] = "/default/probe".into(),
                "templates" => entry["pattern"] = "/default/*".into(),
                "namespaces" | "subscriptions" => entry["name"] = "probe".into(),
                _ => {}
            }
            json!({ *list: [entry] })
        }
        ["*", rest @ ..] => json!({ "probe": nested(rest, inner) }),
        [key, rest @ ..] => json!({ *key: nested(rest, inner) }),
    }
}
