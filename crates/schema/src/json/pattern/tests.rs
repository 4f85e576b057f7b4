//! Tests of regex translation and the backtracking matcher, against fixed cases and other regex
//! engines.

use super::*;
use proptest::prelude::*;

fn is_match(pattern: &str, text: &str) -> bool {
    let compiled = PatternCache::new(DefinitionOrigin::New).get(pattern, "").unwrap();
    compiled.is_match(text, &mut { MATCH_STEPS_MAX }).unwrap()
}

#[test]
fn patterns_follow_ecma_262() {
    for (pattern, matching, other) in [
        (r"^(?![.]*$)[0-9.]+$", "1.5", ".."),
        (r"^(?=.*\d)\w+$", "a1", "a٣"),
        (r"(?<!\d{1,3})px", "apx", "12px"),
        (r"(?<=^a+)b", "aaab", "cab"),
        (r"^(['x])\w+\1$", "'a'", "'ax"),
        (r"^(?<quote>['x])\w+\k<quote>$", "xax", "xa'"),
        (r"^(a)?b\1$", "b", "ab"),
        (r"^[^[\]]+$", "a", "["),
        (r"^[^[\]]+\[\d]$", "a[1]", "a"),
        (r"^([{[]|a)]$", "[]", "|"),
        (r"^[\w-.]+$", "a-.", ","),
        (r"^[+--]$", ",", "."),
        (r"^[a&&b~~]$", "&", "c"),
        (r"^{\w+}$", "{a}", "a"),
        (r"^\${{.*}}$", "${{ a }}", "${a}"),
        (r"^[^]$", "\n", ""),
        (r"^\<a\_\/\>$", "<a_/>", "a_/"),
        (r"^\uD83D\uDE00$", "😀", "a"),
        (r"^[^\uD800-\uDFFF\0]$", "a", "\0"),
        (r"^\s\cJ$", "\u{3000}\n", "a\n"),
        (r"^\p{L}{1,255}$", "größe", "a1"),
    ] {
        assert!(is_match(pattern, matching), "{pattern} on {matching:?}");
        assert!(!is_match(pattern, other), "{pattern} on {other:?}");
    }
}

#[test]
fn syntax_of_other_dialects_keeps_its_meaning() {
    for (pattern, matching, other) in [
        (r"^[[:alpha:]\d]+$", "a1", "["),
        (r"^[a-z&&[^b]]$", "a", "b"),
        (r"^[]a]$", "]", "b"),
        (r"\Aa{2, 3}\z", "aaa", "a"),
        (r"(?i)^\pL\x{41}\Z", "Äa", "1a"),
        ("(?x)^ a # not [ closed\n b $", "ab", "a b"),
        (r"(?U)^a**$", "aa", "b"),
    ] {
        assert!(is_match(pattern, matching), "{pattern} on {matching:?}");
        assert!(!is_match(pattern, other), "{pattern} on {other:?}");
    }
}

#[test]
fn work_without_backtracking_is_counted_too() {
    for pattern in [r"((((?=a)){1000}){1000}){1000}", r"^(?:(?=.*b).)*$", r"^(a+)+\1c"] {
        let compiled = PatternCache::new(DefinitionOrigin::New).get(pattern, "").unwrap();
        assert_eq!(compiled.is_match(&format!("{}b", "a".repeat(2_000)), &mut 100_000), None);
    }
}

fn generated_pattern() -> impl Strategy<Value = String> {
    let leaves = ["a", "b", "é", ".", "[ab]", "[^a]", r"\d", "^", "$", r"\b", "(?<=a)", "(?<!b|1)"];
    prop::sample::select(leaves.to_vec()).prop_map(str::to_owned).prop_recursive(
        4,
        16,
        2,
        |inner| {
            let repeats = prop::sample::select(vec!["*", "+", "?", "*?", "{2}", "{1,2}"]);
            let groups = prop::sample::select(vec!["", "?=", "?!"]);
            prop_oneof![
                (inner.clone(), inner.clone()).prop_map(|(a, b)| format!("{a}{b}")),
                (inner.clone(), inner.clone()).prop_map(|(a, b)| format!("(?:{a}|{b})")),
                (inner.clone(), repeats).prop_map(|(a, repeat)| format!("({a}){repeat}")),
                (inner, groups).prop_map(|(a, kind)| format!("({kind}{a})")),
            ]
        },
    )
}

proptest! {
    #![
        proptest_config(
            ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() }
        )
    ]

    #[test]
    fn the_matcher_agrees_with_fancy_regex(
        pattern in generated_pattern(),
        texts in prop::collection::vec("[ab1é ]{0,5}", 8),
    ) {
        let syntax = translate(&pattern).unwrap();
        let expr = Expr::parse_tree(&syntax).unwrap().expr;
        let ours = Program::compile(&expr, &mut Classes::new()).unwrap();
        let theirs = fancy_regex::Regex::new(&syntax).unwrap();
        let wider = regex::Regex::new(&without_look_around(&expr)).unwrap();
        for text in texts {
            let Some(found) = ours.is_match(&text, &mut { MATCH_STEPS_MAX }) else { continue };
            prop_assert_eq!(found, theirs.is_match(&text).unwrap(), "{} on {:?}", pattern, text);
            prop_assert!(!found || wider.is_match(&text), "{} on {:?}", pattern, text);
        }
    }

    /// Checks that every pattern accepted by earlier releases, which translated with
    /// `jsonschema-regex`, still compiles.
    #[test]
    fn a_pattern_that_was_accepted_stays_accepted(
        parts in prop::collection::vec(prop::sample::select(vec![
        "a",
        "z",
        "[",
        "[",
        "]",
        "]",
        "^",
        "-",
        "&",
        "(",
        ")",
        "*",
        "+",
        "?",
        "{2}",
        "}",
        "|",
        ".",
        " ",
        "#",
        r"\d", r"\W", r"\.", r"\-", r"\]", r"\b", r"\x41", r"\pL", "[:alpha:]", "(?i)",
    ]), 1..7)) {
        let pattern = parts.concat();
        if jsonschema_regex::to_rust_regex(&pattern).is_ok_and(
            |rust| regex::Regex::new(&rust).is_ok()
        ) {
            let compiled = PatternCache::new(DefinitionOrigin::Stored).get(&pattern, "");
            prop_assert!(compiled.is_ok(), "{}: {:?}", pattern, compiled.err());
        }
    }
}
