//! Discovers the keys of manifest files. Types, values and defaults come from the published JSON
//! Schema. The keys of each section come from the binary, which lists them in its error for an
//! unknown key.

use super::facts::{Claim, Facts};
use super::json_schema;
use super::program::{Program, between};
use serde_json::{Value, json};
use std::path::Path;

/// An invalid manifest key that resembles no valid one, so that the error lists all valid keys
/// instead of suggesting the closest.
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
        if let Some(known_keys) = between(&error, &format!("`{UNKNOWN}`; known are "), "\n") {
            facts.add(field.key("manifest") + " keys", Claim::at_least(known_keys.split(", ")));
        }
    });
    facts
}

/// Builds a manifest with `inner` at `path`. Adds the required `name` or `pattern` to each list
/// entry on the way, so that validation gets as far as `inner`.
pub fn nested(path: &[&str], inner: Value) -> Value {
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
