//! Checks that the repository has no to-do markers, stub macros or disabled tests.

use super::{Finding, Repository};

// Each pattern is split in two so that this file does not match it.
const MARKERS: &[(&str, &str)] = &[("TO", "DO"), ("FIX", "ME"), ("XX", "X")];
const STUBS: &[(&str, &str)] = &[("to", "do!("), ("unimple", "mented!(")];
const DISABLED_TESTS: &[(&str, &str)] = &[("#[ig", "nore"), ("@unittest.", "skip")];

const FINISH: &str = "finish the work, or file an issue and remove the marker";
const FIX_TEST: &str = "fix the test, or remove it and give the reason in the commit";

pub fn check(repo: &Repository) -> Vec<Finding> {
    let suffixes = [".rs", ".py", ".proto", ".toml", ".md", ".sh", ".yml", ".yaml", ".ci/run"];
    let mut found = Vec::new();
    for file in &repo.files {
        if !suffixes.iter().any(|suffix| file.path.ends_with(suffix)) {
            continue;
        }
        for (number, line) in file.lines() {
            for marker in MARKERS.iter().map(join).filter(|marker| contains_word(line, marker)) {
                found.push(Finding::new(
                    file.location(number),
                    format!("leftover `{marker}`"),
                    FINISH,
                ));
            }
            for stub in STUBS.iter().map(join).filter(|stub| line.contains(stub)) {
                found.push(Finding::new(
                    file.location(number),
                    format!("leftover stub `{stub}`"),
                    FINISH,
                ));
            }
            for attribute in
                DISABLED_TESTS.iter().map(join).filter(|attribute| line.contains(attribute))
            {
                let problem = format!("a test is disabled with `{attribute}`");
                found.push(Finding::new(file.location(number), problem, FIX_TEST));
            }
        }
    }
    found
}

/// Checks whether `word` occurs in `line` with no letter or digit directly before or after it.
fn contains_word(line: &str, word: &str) -> bool {
    let is_letter = |neighbour: Option<char>| neighbour.is_some_and(char::is_alphanumeric);
    line.match_indices(word).any(|(start, _)| {
        !is_letter(line[..start].chars().next_back())
            && !is_letter(line[start + word.len()..].chars().next())
    })
}

fn join((head, tail): &(&str, &str)) -> String {
    [*head, *tail].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_marker_is_reported_once() {
        for marker in MARKERS.iter().chain(STUBS).chain(DISABLED_TESTS).map(join) {
            let repo = Repository::with_files(&[("a.rs", &format!("//! x\n// {marker} later\n"))]);
            let found = check(&repo);
            assert_eq!(found.len(), 1, "{marker}: {found:?}");
            assert_eq!(found[0].location, "a.rs:2");
        }
    }

    #[test]
    fn other_files_and_longer_words_are_ignored() {
        let marker = join(&MARKERS[0]);
        let repo =
            Repository::with_files(&[("a.bin", &marker), ("a.rs", &format!("{marker}S are many"))]);
        assert_eq!(check(&repo), []);
    }

    #[test]
    fn a_part_of_another_word_does_not_count() {
        assert!(contains_word("a pony_x", "pony") && contains_word("pony", "pony"));
        assert!(!contains_word("ponytail", "pony") && !contains_word("spony", "pony"));
    }
}
