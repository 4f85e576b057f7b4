//! Reads what `danube COMMAND -h` prints.

use super::program::between;

pub fn subcommands(help: &str) -> Vec<&str> {
    let section = between(help, "\nCommands:\n", "\n\n").unwrap_or_default();
    // The further lines of a description are indented more deeply, and so yield an empty name.
    let names = section.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| !["", "help"].contains(name)).collect()
}

/// Fills in the usage line, without its groups of alternatives.
pub fn required_arguments(help: &str) -> Vec<&str> {
    let usage = between(help, "[OPTIONS]", "\n").expect("a usage line");
    usage
        .split_whitespace()
        .filter(|word| !["[", "<--", "|", ">>"].iter().any(|mark| word.contains(mark)))
        .map(|word| match word {
            "<TASK>" => "jobs@0",
            "<SECRET>" => "01234567890123456789012345678901",
            _ if word.starts_with('<') => "jobs",
            flag => flag,
        })
        .collect()
}
