//! Reduces a failure reason to its cause, so that failures that differ only in their data can be
//! shown and replayed together.

/// The key of the replay filter that selects dead letters by the [cause](of) of their failure.
pub const FILTER_KEY: &str = "x-failure-cause";

/// Returns the first line of `reason` with `…` in place of each quoted value, number, id, address
/// and path.
pub fn of(reason: &str) -> String {
    let mut rest = reason.trim().lines().next().unwrap_or_default();
    let mut cause = String::new();
    while let Some(first) = rest.chars().next() {
        let quoted = rest.strip_prefix(['\'', '"', '`']).and_then(|inner| inner.split_once(first));
        if let Some((_, after)) = quoted {
            cause.push('…');
            rest = after;
            continue;
        }
        let end = rest.find(is_separator).unwrap_or(rest.len()).max(first.len_utf8());
        let (word, after) = rest.split_at(end);
        let is_type = word.ends_with("Error") || word.ends_with("Exception");
        let is_data = word.contains(|c: char| c.is_ascii_digit() || c == '@' || c == '/');
        cause.push_str(if is_data && !is_type { "…" } else { word });
        rest = after;
    }
    cause
}

fn is_separator(character: char) -> bool {
    character.is_whitespace() || ":;,=()[]{}".contains(character)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_is_masked_and_wording_is_kept() {
        for (reason, cause) in [
            ("ValueError: no customer 17", "ValueError: no customer …"),
            ("KeyError('first name')", "KeyError(…)"),
            ("can't mail ann@example.com, won't retry", "can't mail …, won't retry"),
            ("S3Error: id=7f3a-11 in /tmp/x\n  at line 3", "S3Error: id=… in …"),
            ("größe\u{2003}`offen", "größe\u{2003}`offen"),
            ("", ""),
        ] {
            assert_eq!(of(reason), cause);
        }
    }
}
