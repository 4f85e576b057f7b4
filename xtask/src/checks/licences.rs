//! Checks third-party crates against the allowed licences and the banned crates in `deny.toml`.
//!
//! `cargo deny check` covers more but is slow to install. This check reads the same file with a
//! minimal parser that requires one list entry per line.

use super::{Finding, Repository};

const DENY: &str = "deny.toml";
const LICENCE: &str = "use another crate, or allow the licence in deny.toml with a reason";
const BANNED: &str = "use the replacement that deny.toml names";
const LIST: &str = "keep `allow = [` under [licenses] with one quoted licence per line";

pub fn check(repo: &Repository) -> Vec<Finding> {
    let text = repo.text(DENY);
    let allowed = list_entries(text, "[licenses]", "allow");
    if allowed.is_empty() {
        return vec![Finding::new(DENY, "no allowed licences are listed", LIST)];
    }
    let banned = list_entries(text, "[bans]", "deny");
    let mut found = Vec::new();
    for third_party in &repo.third_party {
        let licence = third_party.licence.as_deref().unwrap_or("");
        if !permits(licence, &allowed) {
            let problem = format!("the licence `{licence}` is not allowed");
            found.push(Finding::new(&third_party.id, problem, LICENCE));
        }
        if banned.iter().any(|name| *name == third_party.name) {
            found.push(Finding::new(&third_party.id, "the crate is banned in deny.toml", BANNED));
        }
    }
    found
}

/// Returns the first quoted string on each line of the TOML array `key` in `section`.
fn list_entries<'t>(text: &'t str, section: &str, key: &str) -> Vec<&'t str> {
    text.lines()
        .skip_while(|line| line.trim() != section)
        .skip(1)
        .take_while(|line| !line.starts_with("[") || line.starts_with("[["))
        .skip_while(|line| line.replace(' ', "") != format!("{key}=["))
        .skip(1)
        .take_while(|line| line.trim() != "]")
        .filter(|line| !line.trim_start().starts_with('#'))
        .filter_map(|line| line.split('"').nth(1))
        .collect()
}

/// Checks whether the allowed licences satisfy an SPDX expression. The legacy `/` means `OR`.
/// An exception after `WITH` is ignored, because it only grants more rights.
fn permits(expression: &str, allowed: &[&str]) -> bool {
    let spaced = expression.replace('/', " OR ").replace('(', " ( ").replace(')', " ) ");
    let mut words = spaced.split_whitespace().peekable();
    let is_permitted = parse_or(&mut words, allowed);
    is_permitted == Some(true) && words.peek().is_none()
}

type Words<'w> = std::iter::Peekable<std::str::SplitWhitespace<'w>>;

/// Evaluates SPDX terms joined by `OR`. Returns `None` if the expression is malformed.
fn parse_or(words: &mut Words<'_>, allowed: &[&str]) -> Option<bool> {
    let mut is_permitted = parse_and(words, allowed)?;
    while words.next_if_eq(&"OR").is_some() {
        is_permitted |= parse_and(words, allowed)?;
    }
    Some(is_permitted)
}

fn parse_and(words: &mut Words<'_>, allowed: &[&str]) -> Option<bool> {
    let mut is_permitted = parse_term(words, allowed)?;
    while words.next_if_eq(&"AND").is_some() {
        is_permitted &= parse_term(words, allowed)?;
    }
    Some(is_permitted)
}

fn parse_term(words: &mut Words<'_>, allowed: &[&str]) -> Option<bool> {
    let word = words.next()?;
    if word == "(" {
        let is_permitted = parse_or(words, allowed)?;
        return words.next_if_eq(&")").map(|_| is_permitted);
    }
    if words.next_if_eq(&"WITH").is_some() {
        words.next()?;
    }
    Some(allowed.contains(&word))
}

#[cfg(test)]
mod tests {
    use super::super::repository::ThirdParty;
    use super::*;

    const DENY_TOML: &str = "[licenses]\nallow = [\n  # why\n  \"MIT\", # short\n  \"Zlib\",\n]\n\
        [bans]\ndeny = [\n  { crate = \"openssl\", reason = \"a C build\" },\n]\n";

    #[test]
    fn spdx_expressions_are_evaluated() {
        let allowed = ["MIT", "Apache-2.0", "Unicode-3.0"];
        for good in [
            "MIT",
            "GPL-3.0 OR MIT",
            "GPL-3.0/MIT",
            "(MIT OR Apache-2.0) AND Unicode-3.0",
            "Apache-2.0 WITH LLVM-exception OR GPL-3.0",
        ] {
            assert!(permits(good, &allowed), "{good}");
        }
        for bad in ["", "GPL-3.0", "MIT AND GPL-3.0", "(MIT", "MIT MIT", "MIT AND (GPL-3.0)"] {
            assert!(!permits(bad, &allowed), "{bad}");
        }
    }

    #[test]
    fn disallowed_licences_and_banned_crates_are_reported() {
        let third_party = |name: &str, licence: &str| ThirdParty {
            id: format!("{name} 1.0.0"),
            name: name.to_string(),
            licence: (!licence.is_empty()).then(|| licence.to_string()),
        };
        let mut repo = Repository::with_files(&[(DENY, DENY_TOML)]);
        repo.third_party = vec![
            third_party("a", "MIT"),
            third_party("b", "GPL-3.0"),
            third_party("c", ""),
            third_party("openssl", "Zlib"),
        ];
        let found = check(&repo);
        let locations: Vec<&str> = found.iter().map(|finding| finding.location.as_str()).collect();
        assert_eq!(locations, ["b 1.0.0", "c 1.0.0", "openssl 1.0.0"]);
    }

    #[test]
    fn a_missing_allow_list_is_reported() {
        assert_eq!(check(&Repository::with_files(&[(DENY, "[bans]\n")])).len(), 1);
    }
}
