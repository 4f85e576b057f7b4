//! Compares `docs/reference/limits.md` and `docs/design/bounds.md` with the sources' constants.

use danube_broker::Resource;
use quote::ToTokens;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use syn::visit::Visit;
use syn::{BinOp, Expr, Lit};

const PAGE: &str = include_str!("../../../../docs/reference/limits.md");
const BOUNDS_PAGE: &str = include_str!("../../../../docs/design/bounds.md");
/// The heading in [`BOUNDS_PAGE`] of the table that names the constants of the rows of [`PAGE`].
const CONSTANTS_HEADING: &str = "\n## Constants of the users' limits\n";

/// The constants of one source file, the fields of its struct literals, and its text without tests.
#[derive(Default)]
struct Source {
    values: BTreeMap<String, Expr>,
    text: String,
}

impl Visit<'_> for Source {
    fn visit_item_const(&mut self, item: &syn::ItemConst) {
        self.values.insert(item.ident.to_string(), (*item.expr).clone());
        syn::visit::visit_item_const(self, item);
    }

    fn visit_field_value(&mut self, field: &syn::FieldValue) {
        let name = field.member.to_token_stream().to_string();
        self.values.entry(name).or_insert_with(|| field.expr.clone());
    }
}

impl Source {
    fn read(path: &Path) -> Source {
        let text =
            std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{path:?}: {error}"));
        let mut source = Source::default();
        source.visit_file(&syn::parse_file(&text).expect("it compiles"));
        source.text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default().to_owned();
        source
    }

    fn evaluate(&self, expression: &Expr) -> Option<u64> {
        match expression {
            Expr::Lit(syn::ExprLit { lit: Lit::Int(number), .. }) => number.base10_parse().ok(),
            Expr::Paren(inner) => self.evaluate(&inner.expr),
            // A newtype around a number.
            Expr::Call(call) => self.evaluate(call.args.first()?),
            Expr::Cast(cast) => self.evaluate(&cast.expr),
            Expr::Path(name) => {
                self.evaluate(self.values.get(&name.path.get_ident()?.to_string())?)
            }
            Expr::Binary(binary) => {
                let left = self.evaluate(&binary.left)?;
                let right = self.evaluate(&binary.right)?;
                match binary.op {
                    BinOp::Add(_) => Some(left + right),
                    BinOp::Sub(_) => Some(left - right),
                    BinOp::Mul(_) => Some(left * right),
                    BinOp::Shl(_) => Some(left << right),
                    _ => None,
                }
            }
            _ => None,
        }
    }
}

fn crates() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Returns the number in the second column of a row.
fn value_of(row: &str) -> u64 {
    let value = row.split(" | ").nth(1).expect("a second column");
    let (number, unit) = value.split_once(' ').unwrap_or((value, ""));
    let number: u64 = number.replace(',', "").parse().unwrap_or_else(|_| panic!("{row}"));
    match unit {
        "KiB" => number << 10,
        "MiB" => number << 20,
        _ => number,
    }
}

/// Returns each constant that the tables in `text` name in a last column `Constant`, by its file
/// and its name, with the value that `value_of_row` finds for its row.
fn constants_in(text: &str, value_of_row: fn(&str) -> u64) -> Vec<(PathBuf, String, u64)> {
    let mut found = Vec::new();
    for table in text.split(" | Constant |\n").skip(1) {
        for row in table.lines().skip(1).take_while(|line| line.starts_with('|')) {
            let (_, constants) = row.rsplit_once(" | ").expect("a last column");
            let value = value_of_row(row);
            for constant in constants.trim_end_matches(" |").split(", ") {
                let (module, name) =
                    constant.trim_matches('`').split_once(' ').expect("a module and a name");
                let path = crates().join(module.replacen('/', "/src/", 1) + ".rs");
                found.push((path, name.to_owned(), value));
            }
        }
    }
    found
}

/// Returns the value of the one row of [`PAGE`] that has the same first column as `row`.
fn value_for_users(row: &str) -> u64 {
    let label = row.split(" | ").next();
    let mut rows = PAGE.lines().filter(|line| line.split(" | ").next() == label);
    let found = rows.next().unwrap_or_else(|| panic!("limits.md has no row for {row}"));
    assert!(rows.next().is_none(), "limits.md has several rows for {row}");
    value_of(found)
}

fn user_limits() -> Vec<(PathBuf, String, u64)> {
    let (_, table) = BOUNDS_PAGE.split_once(CONSTANTS_HEADING).expect("the heading");
    constants_in(table, value_for_users)
}

fn internal_bounds() -> Vec<(PathBuf, String, u64)> {
    let (tables, _) = BOUNDS_PAGE.split_once(CONSTANTS_HEADING).expect("the heading");
    constants_in(tables, value_of)
}

#[test]
fn every_documented_limit_has_the_value_of_its_constant() {
    let limits = user_limits();
    let bounds = internal_bounds();
    assert!(limits.len() > 100, "the table of the limits' constants was not found");
    assert!(bounds.len() > 50, "the tables of internal bounds were not found");
    for (path, name, value) in limits.into_iter().chain(bounds) {
        let source = Source::read(&path);
        let actual = source.values.get(&name).and_then(|expression| source.evaluate(expression));
        assert_eq!(actual, Some(value), "{name} in {path:?}");
    }
}

#[test]
fn every_shared_limit_is_documented_with_its_default() {
    let rows = PAGE.lines().filter(|line| line.starts_with("| `limits."));
    let setting = |row: &str| row.split('`').nth(1).expect("a setting").to_owned();
    let documented: BTreeMap<_, _> = rows.map(|row| (setting(row), value_of(row))).collect();
    let defaults = Resource::ALL.map(|resource| (resource.setting(), resource.default_limit()));
    assert_eq!(documented, defaults.into());
}

fn product_sources(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("readable").path();
        let name = path.file_stem().and_then(|name| name.to_str()).unwrap_or_default();
        if ["tests", "benches", "examples", "bench", "demo", "sim"].contains(&name) {
            continue;
        } else if path.is_dir() {
            product_sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// Treats each `{NAME_MAX}` in a format string as a user-visible limit that must be documented.
#[test]
fn every_limit_that_a_message_states_is_documented() {
    let documented: BTreeSet<_> =
        user_limits().into_iter().map(|(path, name, _)| (path, name)).collect();
    let mut paths = Vec::new();
    product_sources(&crates(), &mut paths);
    let mut missing = Vec::new();
    for path in paths {
        if !std::fs::read_to_string(&path).expect("text").contains("_MAX}") {
            continue;
        }
        let source = Source::read(&path);
        let names = source.values.keys().filter(|name| name.ends_with("_MAX"));
        let stated = names.filter(|name| source.text.contains(&format!("{{{name}}}")));
        let stated = stated.map(|name| (path.clone(), name.clone()));
        missing.extend(stated.filter(|constant| !documented.contains(constant)));
    }
    assert!(
        missing.is_empty(),
        "add these to docs/reference/limits.md and docs/design/bounds.md: {missing:#?}"
    );
}
