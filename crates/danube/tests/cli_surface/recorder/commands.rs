//! Discovers the commands and flags of a binary through `-h`. No command is executed: every run
//! ends in help output or a parse error.
//!
//! Help omits hidden commands, hidden aliases and whether a flag may be repeated. `unlisted.txt`
//! lists candidates for these, and each is recorded only if the binary accepts it.

use super::facts::{Claim, Facts};
use super::help::{Argument, Help};
use super::program::{Program, between};
use std::collections::BTreeMap;

/// Candidate commands, flags and values that the help output does not show, as lines of
/// `KIND<tab>COMMAND<tab>WORDS`. The unit test in `src/manual/unlisted.rs` generates the file.
const UNLISTED: &str = include_str!("unlisted.txt");

pub fn observe(program: &Program) -> Facts {
    let mut facts = Facts::default();
    let root = Probe { program, path: String::new() };
    root.walk(&[], &mut facts);
    facts
}

/// Discovers the flags and subcommands of one `danube` command by running it with `-h`.
struct Probe<'a> {
    program: &'a Program,
    /// The subcommand path after `danube`, such as `ctl topics create`.
    path: String,
}

impl Probe<'_> {
    /// Records the flags of this command, and recursively those of its subcommands. `outer` holds
    /// the flags of the parent command.
    fn walk(&self, outer: &[Argument], facts: &mut Facts) {
        let Some(help) = self.run(&[]).ok().and_then(|text| Help::parse(&text)) else { return };
        let name = format!("danube {}", self.path).trim_end().to_owned();
        if help.path != self.path {
            return facts.add(name, Claim::equals(format!("danube {}", help.path)));
        }
        facts.add(format!("{name} requires"), Claim::at_most(&help.required));
        facts.add(&name, Claim::Exists);
        let (inherited, mut own): (Vec<_>, Vec<_>) =
            help.flags.iter().cloned().partition(|flag| outer.contains(flag));
        if !inherited.is_empty() {
            let names = inherited.into_iter().flat_map(|flag| flag.names);
            facts.add(format!("{name} inherits"), Claim::at_least(names));
        }
        self.add_unlisted(&mut own);
        let types = self.value_types(&own);
        for argument in own.iter().chain(&help.positionals) {
            for spelling in &argument.names {
                let key = format!("{name} {spelling}");
                record(&key, argument, facts);
                if let Some(claim) = types.get(&argument.names[0]) {
                    facts.add(format!("{key} type"), claim.clone());
                }
            }
            if let Some(short) = &argument.short {
                facts.add(format!("{name} {short} means"), Claim::at_least(&argument.names));
            }
        }
        let subcommands = help.subcommands.iter().map(String::as_str);
        let paths = subcommands.chain(self.unlisted("command"));
        let probes: Vec<Probe<'_>> = paths
            .map(|word| format!("{} {word}", self.path).trim_start().to_owned())
            .map(|path| Probe { program: self.program, path })
            .collect();
        // Starting processes dominates the run time, so split the subcommands between two threads.
        let walk_from = |first| {
            let mut found = Facts::default();
            probes
                .iter()
                .skip(first)
                .step_by(2)
                .for_each(|probe| probe.walk(&help.flags, &mut found));
            found
        };
        std::thread::scope(|scope| {
            let odd = scope.spawn(|| walk_from(1));
            facts.merge(walk_from(0));
            facts.merge(odd.join().expect("a probe does not panic"));
        });
    }

    /// Runs the command with `flags` followed by `-h`. Returns the help text, or the parse error if
    /// the flags are rejected.
    fn run(&self, flags: &[String]) -> Result<String, String> {
        let words = self.path.split_whitespace().chain(flags.iter().map(String::as_str));
        let run = self.program.run(words.chain(["-h"]));
        if run.code == Some(0) { Ok(run.stdout) } else { Err(run.stderr) }
    }

    fn unlisted(&self, kind: &str) -> Vec<&'static str> {
        let prefix = format!("{kind}\t{}\t", format!("danube {}", self.path).trim_end());
        UNLISTED.lines().filter_map(|line| line.strip_prefix(&prefix)).collect()
    }

    /// Adds to `flags` what the help output omits but the binary accepts: hidden flags, aliases and
    /// values, and which flags can be repeated.
    fn add_unlisted(&self, flags: &mut Vec<Argument>) {
        for name in self.unlisted("flag") {
            // The error for a repeated flag uses its primary name, which reveals what an alias
            // stands for.
            let given = format!("{name}=1");
            let (main, arity) = match self.run(&[given.clone(), given]) {
                Ok(_) => (name.to_owned(), vec!["1", "repeated"]),
                Err(error) if error.contains("unexpected argument") => continue,
                Err(error) if error.contains("unexpected value") => {
                    (rejected_flag(&error), vec!["0"])
                }
                Err(error) => (rejected_flag(&error), vec!["1"]),
            };
            match flags.iter_mut().find(|flag| flag.names[0] == main) {
                Some(flag) => flag.names.push(name.to_owned()),
                None => {
                    let names = vec![name.to_owned()];
                    flags.push(Argument { names, arity, ..Argument::default() });
                }
            }
        }
        for flag in flags {
            let name = flag.names[0].clone();
            for candidate in self.unlisted("value") {
                if let Some(value) = candidate.strip_prefix(&format!("{name}="))
                    && self.run(&[candidate.to_owned()]).is_ok()
                {
                    flag.values.push(value.to_owned());
                }
            }
            if self.unlisted("repeats").contains(&name.as_str()) {
                let samples = flag.values.iter().map(String::as_str).take(1).chain(["1", "a=b"]);
                let mut twice = samples.map(|value| vec![format!("{name}={value}"); 2]);
                if twice.any(|flags| self.run(&flags).is_ok()) {
                    flag.arity.push("repeated");
                }
            }
        }
    }

    /// Determines the value type of each flag by passing sample values: either arbitrary text, or
    /// an integer with its accepted range.
    fn value_types(&self, flags: &[Argument]) -> BTreeMap<String, Claim> {
        let open = flags.iter().filter(|flag| flag.arity.contains(&"1") && flag.values.is_empty());
        let names: Vec<&str> = open.map(|flag| flag.names[0].as_str()).collect();
        let errors = self.errors(&names, "-1");
        let mut types = BTreeMap::new();
        // A `u64` flag rejects `-1` without naming its range, so probe it with other values.
        let mut u64_flags = Vec::new();
        for name in names {
            match errors.get(name) {
                None => drop(types.insert(name.to_owned(), Claim::equals("text"))),
                Some(error) if error.contains("invalid digit") => u64_flags.push(name),
                Some(error) => types.extend(range(error).map(|range| (name.to_owned(), range))),
            }
        }
        let mut errors = self.errors(&u64_flags, "0");
        let from_zero: Vec<&str> =
            u64_flags.iter().copied().filter(|name| !errors.contains_key(name)).collect();
        errors.extend(self.errors(&from_zero, &u64::MAX.to_string()));
        for name in u64_flags {
            let full_range = Some(Claim::Range { min: 0, max: u64::MAX });
            let range = errors.get(name).map_or(full_range, |error| range(error));
            types.extend(range.map(|range| (name.to_owned(), range)));
        }
        types
    }

    /// Passes `value` to each flag in `names`, and returns the parse error of each flag that
    /// rejects it. Flags are parsed in order, so one run tests all flags up to the first error.
    fn errors<'a>(&self, mut names: &[&'a str], value: &str) -> BTreeMap<&'a str, String> {
        let mut errors = BTreeMap::new();
        while !names.is_empty() {
            let flags: Vec<String> = names.iter().map(|name| format!("{name}={value}")).collect();
            let Err(error) = self.run(&flags) else { break };
            let at = names.iter().position(|name| *name == rejected_flag(&error));
            let at = at.unwrap_or_else(|| panic!("danube {} {flags:?}: {error}", self.path));
            errors.insert(names[at], error);
            names = &names[at + 1..];
        }
        errors
    }
}

fn record(key: &str, argument: &Argument, facts: &mut Facts) {
    facts.add(format!("{key} arity"), Claim::at_least(argument.arity.iter().copied()));
    if let Some(default) = &argument.default {
        facts.add(format!("{key} default"), Claim::equals(default));
    }
    if let Some(variable) = &argument.variable {
        facts.add(format!("{key} env"), Claim::equals(variable));
    }
    if !argument.values.is_empty() {
        facts.add(format!("{key} values"), Claim::at_least(&argument.values));
    }
}

/// Extracts the name of the rejected flag from a command-line parse error.
fn rejected_flag(error: &str) -> String {
    let quoted = between(error, "for '--", "'").or_else(|| between(error, "argument '--", "'"));
    let name = quoted.and_then(|quoted| quoted.split([' ', '[', '=']).next());
    format!("--{}", name.unwrap_or_default())
}

/// Extracts the accepted integer range from a parse error such as `... is not in 1..=1000`.
fn range(error: &str) -> Option<Claim> {
    let (min, max) = between(error, " is not in ", "\n")?.split_once("..")?;
    Some(Claim::Range { min: min.parse().ok()?, max: max.trim_start_matches('=').parse().ok()? })
}
