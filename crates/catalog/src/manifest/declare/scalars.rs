//! Parsers for manifest scalars, and suggestions for misspelled keys.

use danube_core::fault::Fault;
use danube_core::name::TopicName;

/// Parses `/namespace/topic`, or a bare name in the `default` namespace. Rejects partition names.
pub(super) fn topic_name(text: &str) -> Result<TopicName, Fault> {
    let whole = match (text.starts_with('/'), text.contains('/')) {
        (true, _) => text.to_owned(),
        (false, true) => format!("/{text}"),
        (false, false) => format!("/{}/{text}", crate::DEFAULT_NAMESPACE),
    };
    let name = TopicName::parse(&whole)?;
    match name.partition() {
        Some((base, _)) => Err(Fault::invalid(format!(
            "`{name}` is one partition; declare `{base}` with its number of partitions"
        ))),
        None => Ok(name),
    }
}

pub(super) fn number<T: std::str::FromStr>(text: &str) -> Result<T, Fault> {
    let wrong = || {
        Fault::invalid(format!(
            "`{}` is not a number, is negative, or is too large",
            text.escape_debug()
        ))
    };
    text.replace('_', "").parse().map_err(|_| wrong())
}

pub(super) fn boolean(text: &str) -> Result<bool, Fault> {
    match text {
        "true" => Ok(true),
        "false" => Ok(false),
        _ => Err(Fault::invalid(format!("`{}` is neither true nor false", text.escape_debug()))),
    }
}

pub(super) fn one_of(text: &str, choices: &[&'static str]) -> Result<&'static str, Fault> {
    let wanted = text.to_ascii_lowercase().replace('-', "_");
    choices.iter().find(|choice| **choice == wanted).copied().ok_or_else(|| {
        let names = choices.join(", ");
        Fault::invalid(format!("`{}` is not known; known are {names}", text.escape_debug()))
    })
}

/// Returns the entry of `candidates` that is closest to `name`, within an edit distance of two.
pub(super) fn nearest<'k>(name: &str, candidates: &[&'k str]) -> Option<&'k str> {
    let near = candidates.iter().map(|key| (distance(name, key), *key));
    near.filter(|(distance, key)| *distance <= 2 && *distance < key.len()).min().map(|(_, key)| key)
}

/// Returns the Levenshtein distance between the first 64 characters of each string.
fn distance(left: &str, right: &str) -> usize {
    let right: Vec<char> = right.chars().take(64).collect();
    let mut row: Vec<usize> = (0..=right.len()).collect();
    for (i, a) in left.chars().take(64).enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, b) in right.iter().enumerate() {
            let cost = diagonal + usize::from(a != *b);
            diagonal = row[j + 1];
            row[j + 1] = cost.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row[right.len()]
}
