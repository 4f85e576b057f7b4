//! Parses what `danube COMMAND -h` prints.

use super::program::between;

/// The parsed `-h` output of one command.
#[derive(Default)]
pub struct Help {
    /// The command's canonical subcommand path after `danube`. It differs from the typed path if an
    /// alias was used.
    pub path: String,
    /// Names of subcommands, visible aliases included.
    pub subcommands: Vec<String>,
    pub positionals: Vec<Argument>,
    pub flags: Vec<Argument>,
    /// The required arguments: flags, positional arguments such as `<1>`, or alternatives joined by
    /// `|`.
    pub required: Vec<String>,
}

/// A flag or a positional argument.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Argument {
    /// The long names of a flag, with the primary name first. A positional argument is named by its
    /// position, such as `<1>`.
    pub names: Vec<String>,
    pub short: Option<String>,
    /// How many values the argument accepts: any of `0`, `1` and `many`.
    pub arity: Vec<&'static str>,
    pub default: Option<String>,
    pub variable: Option<String>,
    pub values: Vec<String>,
}

impl Help {
    pub fn parse(text: &str) -> Option<Help> {
        let (usage, rest) = text.split_once("Usage: ")?.1.split_once('\n')?;
        let mut help = Help::default();
        let mut heading = "";
        let mut entries: Vec<(&str, String)> = Vec::new();
        for line in rest.lines().filter(|line| !line.trim().is_empty()) {
            match (line.len() - line.trim_start().len(), entries.last_mut()) {
                (0, _) => heading = line,
                (2 | 6, _) | (_, None) => entries.push((heading, format!("{}  ", line.trim()))),
                (_, Some((_, entry))) => *entry += &format!("{} ", line.trim()),
            }
        }
        for (heading, entry) in entries {
            let (head, about) = entry.split_once("  ")?;
            let about = about.split_whitespace().collect::<Vec<_>>().join(" ");
            match heading {
                "Commands:" if head == "help" => {}
                "Commands:" => {
                    help.subcommands.push(head.to_owned());
                    help.subcommands.extend(aliases(&about));
                }
                "Arguments:" => {
                    let names = vec![format!("<{}>", help.positionals.len() + 1)];
                    let arity = if head.ends_with("...") { vec!["1", "many"] } else { vec!["1"] };
                    help.positionals.push(Argument { names, arity, ..Argument::about(&about) });
                }
                _ if head.starts_with('-') && !head.contains("--help") => {
                    help.flags.push(Argument::flag(head, &about));
                }
                _ => {}
            }
        }
        help.read_usage(usage);
        Some(help)
    }

    /// Parses a usage line such as
    /// `danube ctl topics seek [OPTIONS] --subscription <NAME> <--to <A>|--at <B>> <TOPIC>`.
    fn read_usage(&mut self, usage: &str) {
        let mut depth = 0;
        let is_gap = |character| {
            depth += i32::from(matches!(character, '<' | '['));
            depth -= i32::from(matches!(character, '>' | ']'));
            character == ' ' && depth == 0
        };
        let mut words = usage.split(is_gap).skip(1);
        let mut path = Vec::new();
        let mut position = 0;
        while let Some(word) = words.next() {
            if word.starts_with("--") {
                let takes_value = |flag: &Argument| flag.names[0] == word && flag.arity != ["0"];
                if self.flags.iter().any(takes_value) {
                    words.next();
                }
                self.required.push(word.to_owned());
            } else if word.starts_with("<--") || (word.starts_with('<') && word.contains('|')) {
                let choices = word[1..word.len() - 1].split('|');
                let choices = choices.filter_map(|choice| choice.split(' ').next());
                self.required.push(choices.collect::<Vec<_>>().join("|"));
            } else if word.starts_with('<') {
                position += 1;
                self.required.push(format!("<{position}>"));
            } else if !word.starts_with('[') {
                path.push(word);
            }
        }
        self.path = path.join(" ");
    }
}

impl Argument {
    /// Parses a flag's help entry. `head` is its syntax, such as `-s, --service-addr <URL>`, and
    /// `about` is its description.
    fn flag(head: &str, about: &str) -> Argument {
        let (short, long) = match head.split_once(", ") {
            Some((short, long)) if short.len() == 2 => (Some(short.to_owned()), long),
            _ => (None, head),
        };
        let (name, value) = long.split_at(long.find([' ', '[', '=']).unwrap_or(long.len()));
        let arity = [
            ("0", value.is_empty() || value.trim_start().starts_with('[')),
            ("1", !value.is_empty()),
            ("many", value.ends_with("...")),
        ];
        Argument {
            names: [name.to_owned()].into_iter().chain(aliases(about)).collect(),
            short,
            arity: arity.into_iter().filter(|(_, holds)| *holds).map(|(count, _)| count).collect(),
            ..Argument::about(about)
        }
    }

    fn about(about: &str) -> Argument {
        Argument {
            default: between(about, "[default: ", "]").and_then(default),
            variable: between(about, "[env: ", "]")
                .map(|name| name.trim_end_matches('=').to_owned()),
            values: list(about, "[possible values: "),
            ..Argument::default()
        }
    }
}

fn list(about: &str, start: &str) -> Vec<String> {
    let words = between(about, start, "]").into_iter().flat_map(|list| list.split(", "));
    words.map(str::to_owned).collect()
}

fn aliases(about: &str) -> Vec<String> {
    [list(about, "[alias: "), list(about, "[aliases: ")].concat()
}

/// Extracts a flag's default value from the `[default: ...]` text of its help. Returns `None` if
/// the text is only a description, so that rewording it is not an incompatible change.
fn default(text: &str) -> Option<String> {
    let value = text.rsplit("else ").next()?.split([';', ',']).next()?;
    match value.trim_start_matches("http://") {
        "once" => Some("1".to_owned()),
        "all" | "everybody" | "\"\"" | "" => None,
        value if value.contains(' ') => None,
        value => Some(value.to_owned()),
    }
}
