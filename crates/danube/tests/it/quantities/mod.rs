//! Tests that every duration and size takes the forms of `docs/reference/input.md`.
//!
//! Flags come from the help, configuration keys from their generated reference, and topic settings
//! from the manifest's schema. The arguments of operations are the flags of `ctl`.

mod help;
mod json_schema;
mod program;

use crate::harness::{Node, repository};
use danube_catalog::manifest::Manifest;
use program::{Program, between, finish};
use serde_json::{Value, json};

/// Neither a duration nor a size. Its refusal proves that a probe reaches the parser.
const MALFORMED: &str = "7x";

/// Gives a value to one flag or key, and returns the errors.
type Probe<'a> = &'a dyn Fn(&str) -> String;

#[derive(Debug, Clone, Copy)]
enum Quantity {
    Duration,
    Size,
}

impl Quantity {
    /// Recognizes a key such as `cache_bytes`, or a flag such as `--wait <DURATION>`.
    fn named_by(name: &str) -> Option<Quantity> {
        let name = name.to_lowercase();
        let has = |words: &[&str]| {
            name.split(|c: char| !c.is_ascii_alphabetic()).any(|word| words.contains(&word))
        };
        if has(&["count", "word"]) {
            None
        } else if has(&["duration", "ms", "secs", "seconds", "minutes", "hours", "timeout", "ttl"])
        {
            Some(Quantity::Duration)
        } else {
            has(&["bytes", "size", "mib"]).then_some(Quantity::Size)
        }
    }

    /// Returns a form that only the common parser takes, for probes that each cost a process.
    fn sample(self) -> &'static str {
        match self {
            Quantity::Duration => "PT1S",
            Quantity::Size => "0.5 Mi",
        }
    }

    fn documented_forms(self) -> Vec<String> {
        let page = reference_page("input.md");
        let examples = between(&page, &format!("| {self:?} |"), "|").expect("a row");
        examples.split('`').skip(1).step_by(2).map(str::to_owned).collect()
    }
}

fn reference_page(name: &str) -> String {
    std::fs::read_to_string(repository().join("docs/reference").join(name)).expect("a page")
}

/// Returns whether an error quotes `value`, other than for being too precise for its unit.
fn refuses(probe: Probe<'_>, value: &str) -> bool {
    let errors = probe(value);
    let is_quoted = errors.replace('\'', "`").contains(&format!("`{value}`"));
    is_quoted && !errors.contains("not a whole number of")
}

fn check(name: &str, probe: Probe<'_>, form: &str) {
    assert!(refuses(probe, MALFORMED), "{name} ignores `{MALFORMED}`: {}", probe(MALFORMED));
    assert!(!refuses(probe, form), "{name} refuses `{form}`: {}", probe(form));
}

/// Checks the flags of the command at `path` and of its subcommands, and returns their number.
fn check_flags(program: &Program, node: &Node, path: &[&str]) -> usize {
    let text = finish(program.command(path).arg("-h")).stdout;
    let mut count = 0;
    for line in text.lines().map(str::trim).filter(|line| line.starts_with('-')) {
        let syntax = line.split("  ").next().filter(|syntax| syntax.contains('<'));
        let Some(quantity) = syntax.and_then(Quantity::named_by) else { continue };
        let flag = line.split([' ', '[']).find(|word| word.starts_with("--")).expect("a long name");
        // Every subcommand of `ctl` inherits this flag.
        if flag == "--watch" && path.len() > 1 {
            continue;
        }
        let run = |value: &str, rest: &[&str]| {
            let mut command = program.command(path);
            command.env("DANUBE_ADMIN_ENDPOINT", &node.addresses().admin);
            finish(command.arg(format!("{flag}={value}")).args(rest)).stderr
        };
        // Some operations parse a value only when they run.
        let must_run = path.starts_with(&["ctl"]) && run(MALFORMED, &["-h"]).is_empty();
        let rest = if must_run { help::required_arguments(&text) } else { vec!["-h"] };
        let probe = |value: &str| run(value, &rest);
        check(&format!("{} {flag}", path.join(" ")), &probe, quantity.sample());
        count += 1;
    }
    for name in help::subcommands(&text) {
        count += check_flags(program, node, &[path, &[name]].concat());
    }
    count
}

/// Checks the keys in a file and as variables, and returns their number.
fn check_configuration(program: &Program) -> usize {
    // The invalid mode ends each run before a broker starts.
    let start = || program.command(["start", "--mode=invalid"]);
    let page = reference_page("configuration.md");
    let mut count = 0;
    for key in page.lines().filter_map(|line| between(line, "| `", "`")) {
        let Some(quantity) = Quantity::named_by(key) else { continue };
        let in_file = |value: &str| {
            let document = key.rsplit('.').fold(json!(value), |inner, part| json!({ part: inner }));
            program.write("probe.yml", &document.to_string());
            finish(start().arg("--config-file=probe.yml")).stderr
        };
        check(key, &in_file, quantity.sample());
        let variable = format!("DANUBE_{}", key.replace('.', "__").to_uppercase());
        let in_variable = |value: &str| finish(start().env(&variable, value)).stderr;
        check(&variable, &in_variable, quantity.sample());
        count += 1;
    }
    count
}

/// Checks the keys that name a unit or take `1h`, also as `NAME=1h`, and returns their number.
fn check_manifest() -> usize {
    let schema = std::fs::read(repository().join("docs/manifest.schema.json")).expect("a file");
    let schema: Value = serde_json::from_slice(&schema).expect("JSON");
    let mut count = 0;
    json_schema::visit(&schema, &mut |field| {
        let Some(&key) = field.path.last() else { return };
        if key == "[]" || field.schema["enum"].is_array() {
            return;
        }
        for prefix in ["", "w="] {
            let probe = |value: &str| manifest_errors(field.path, &format!("{prefix}{value}"));
            let takes_hours = refuses(&probe, MALFORMED) && !refuses(&probe, "1h");
            let named = Quantity::named_by(key).filter(|_| prefix.is_empty());
            let Some(quantity) = named.or(takes_hours.then_some(Quantity::Duration)) else {
                continue;
            };
            for form in quantity.documented_forms() {
                // A schedule fires at most once a second.
                if key != "every" || form != "500ms" {
                    check(&field.path.join("."), &probe, &form);
                }
            }
            count += 1;
        }
    });
    count
}

fn manifest_errors(path: &[&str], value: &str) -> String {
    let mut document = nested(path, json!(value));
    if let ["write_buffer", _, ..] = path {
        document["write_buffer"]["enabled"] = json!(true);
        document["write_buffer"]["endpoints"] = json!(["redis://127.0.0.1:1"]);
    }
    let text = document.to_string();
    let read = Manifest::read([("probe.json", text.as_str())], None, &Default::default());
    let problems = read.err().unwrap_or_default();
    problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

/// Builds a manifest with `inner` at `path`. Adds the required `name` or `pattern` to each list
/// entry on the way, so that validation gets as far as `inner`.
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

#[test]
fn every_duration_and_size_takes_the_documented_forms() {
    let program = Program::new();
    let node = Node::start();
    let create = ["ctl", "topics", "create", "jobs", "--intent=task_queue", "--endpoint"];
    let created = finish(program.command(create).arg(&node.addresses().admin));
    assert_eq!(created.code, Some(0), "{}", created.stderr);

    assert!(check_manifest() >= 30, "too few manifest keys were found");
    assert!(check_configuration(&program) >= 25, "too few configuration keys were found");
    assert!(check_flags(&program, &node, &[]) >= 50, "too few flags were found");
}
