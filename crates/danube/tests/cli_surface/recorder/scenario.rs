//! Runs the commands of `scenario.txt` against a broker, and records their exit codes and the
//! fields of their JSON output.

use super::broker::Broker;
use super::facts::{Claim, Facts};
use super::program::{Finished, Program, finish};
use serde_json::Value;

const SCENARIO: &str = include_str!("scenario.txt");
/// The marker line in `scenario.txt` that separates the commands for a running broker from those
/// that run after it has stopped.
const STOP: &str = "\nstop\n";
/// The command whose output values are recorded as well as its field types, because they are the
/// configuration defaults.
const DEFAULTS: &str = "ctl cluster export-config";

const MANIFEST: &str = "\
namespaces:
  - name: shop
topics:
  - name: /shop/orders
    intent: event_stream
    subscriptions:
      - name: billing
";
const AVRO: &str = r#"{"type":"record","name":"Item","fields":[{"name":"id","type":"int"}]}"#;

pub fn while_running(program: &Program, broker: &Broker) -> Facts {
    program.write("manifest.yml", MANIFEST);
    program.write("item.avsc", AVRO);
    for name in ["store", "backups"] {
        std::fs::create_dir(program.home().join(name)).expect("the directory is writable");
    }
    let mut facts = Facts::default();
    let fields = broker.ready_line.split_whitespace().filter_map(|word| word.split('=').next());
    // Scripts parse the broker's ready line by field position.
    for (position, field) in (1..).zip(fields) {
        facts.add(format!("ready line: word {position}"), Claim::equals(field));
    }
    let (steps, _) = SCENARIO.split_once(STOP).expect("the scenario stops its broker");
    play(program, steps, &mut facts, |words| finish(&mut broker.client(program, words.to_vec())));
    facts
}

pub fn after_stop(program: &Program, broker: Broker, facts: &mut Facts) {
    if let Some(code) = broker.stop() {
        facts.add("start, then SIGTERM: exit", Claim::equals(code));
    }
    let (_, steps) = SCENARIO.split_once(STOP).expect("the scenario stops its broker");
    play(program, steps, facts, |words| program.run(words));
}

fn play(program: &Program, steps: &str, facts: &mut Facts, run: impl Fn(&[&str]) -> Finished) {
    let mut token = String::new();
    for step in steps.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (code, line) = step.split_once(' ').expect("an exit code and a command");
        let expanded = line.replace("$HOME", &program.home().to_string_lossy());
        let expanded = expanded.replace("$TOKEN", &token);
        let finished = run(&expanded.split(' ').collect::<Vec<_>>());
        if finished.code != code.parse().ok() {
            let reason = finished.stderr.lines().next().unwrap_or_default();
            eprintln!("not observed: `{line}` exits with {:?}: {reason}", finished.code);
            continue;
        }
        facts.add(format!("{line}: exit"), Claim::equals(code));
        if line.contains("json") {
            for document in serde_json::Deserializer::from_str(&finished.stdout).into_iter() {
                let document: Value = document.unwrap_or_else(|error| panic!("`{line}`: {error}"));
                if let Some(issued) = document["token"].as_str() {
                    token = issued.to_owned();
                }
                shape(facts, &format!("{line}: $"), &document, line.starts_with(DEFAULTS));
            }
        }
    }
}

/// Records the type of every field in a JSON value. For a null, records only that the field exists.
pub fn shape(facts: &mut Facts, path: &str, value: &Value, with_values: bool) {
    let kind = match value {
        Value::Null => return facts.add(path, Claim::Exists),
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(items) => {
            items.iter().for_each(|item| shape(facts, &format!("{path}[]"), item, false));
            "array"
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                shape(facts, &format!("{path}.{name}"), field, with_values);
            }
            "object"
        }
    };
    if with_values && !value.is_object() {
        facts.add(path, Claim::equals(value))
    } else {
        facts.add(path, Claim::at_most([kind]))
    }
}
