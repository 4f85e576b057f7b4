//! Matches typed text against a fixed set of names, and suggests a name for a misspelling.

/// Returns whether `text` spells `name`, ignoring case, `-`, `_` and surrounding white space.
pub fn matches(text: &str, name: &str) -> bool {
    fold(text).eq(fold(name))
}

fn fold(text: &str) -> impl Iterator<Item = u8> {
    text.trim().bytes().filter(|byte| !b"-_".contains(byte)).map(|byte| byte.to_ascii_lowercase())
}

/// Returns the entry of `names` that `text` spells, or else `text`, for the caller to reject.
pub fn canonical<'a>(text: &'a str, names: &[&'a str]) -> &'a str {
    names.iter().copied().find(|name| matches(text, name)).unwrap_or(text)
}

/// Parses `true`, `yes`, `on` or `1`, and their opposites, in any case.
pub fn boolean(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Returns the entry of `candidates` that is closest to `name`, within an edit distance of two.
pub fn nearest<'k>(name: &str, candidates: &[&'k str]) -> Option<&'k str> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_and_separators_do_not_matter() {
        for text in ["key_shared", "KEY-SHARED", "KeyShared", " key-shared "] {
            assert_eq!(canonical(text, &["shared", "key-shared"]), "key-shared");
        }
        assert_eq!(canonical("key", &["key-shared"]), "key");
        assert_eq!(["Yes", "OFF", "-1"].map(boolean), [Some(true), Some(false), None]);
    }
}
