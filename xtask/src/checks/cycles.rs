//! Checks that no crate has an import cycle between its top-level modules.
//!
//! A module depends on another if it names it in a path that starts with `crate::` or `super::`,
//! directly or through a `use` in the crate root. Paths in macro arguments count. Code under
//! `#[cfg(test)]` and the items of the crate root itself do not.

use super::{Finding, Repository};
use proc_macro2::{Delimiter, TokenStream, TokenTree};
use std::collections::{BTreeMap, BTreeSet};
use syn::visit::{self, Visit};

const BREAK_CYCLE: &str = "move the shared items into a module that both can import";
const NAME_IMPORTS: &str = "import the items by name";
const FIX_SOURCE: &str = "keep modules in their default files, and make sure that they compile";

/// The segments of a Rust path.
type Segments = Vec<String>;

/// For each top-level module, the modules that it imports and one path that does so.
type Graph<'a> = BTreeMap<&'a str, BTreeMap<&'a str, String>>;

pub fn check(repo: &Repository) -> Vec<Finding> {
    let mut found = Vec::new();
    for package in &repo.packages {
        let src = package.manifest.replace("Cargo.toml", "src");
        for root in ["lib.rs", "main.rs"].map(|file| format!("{src}/{file}")) {
            if repo.file(&root).is_none() {
                continue;
            }
            match scan_crate(repo, &src, &root) {
                Ok(entries) => found.extend(check_crate(&root, &entries)),
                Err(finding) => found.push(finding),
            }
        }
    }
    found
}

/// A module declaration or a path that was found in a crate's non-test code.
enum Entry {
    Module {
        path: Segments,
        is_inline: bool,
    },
    Reference {
        /// The module that contains the path.
        module: Segments,
        /// The path, relative to the crate root.
        target: Segments,
        /// The name that a `use` declaration gives to the target.
        alias: Option<String>,
    },
}

/// Parses the crate root and every module file that is reachable from it.
fn scan_crate(repo: &Repository, src: &str, root: &str) -> Result<Vec<Entry>, Finding> {
    let mut entries = Vec::new();
    let mut pending = vec![(root.to_owned(), Segments::new())];
    while let Some((path, module)) = pending.pop() {
        let file = repo.file(&path).or_else(|| repo.file(&path.replace(".rs", "/mod.rs")));
        let file = file.ok_or_else(|| Finding::new(&path, "module file not found", FIX_SOURCE))?;
        let syntax = syn::parse_file(&file.text).map_err(|error| {
            Finding::new(&file.path, format!("failed to parse the file: {error}"), FIX_SOURCE)
        })?;
        let mut scanner = Scanner { module, entries: Vec::new(), is_test: false };
        scanner.visit_file(&syntax);
        for entry in &scanner.entries {
            if let Entry::Module { path, is_inline: false } = entry {
                pending.push((format!("{src}/{}.rs", path.join("/")), path.clone()));
            }
        }
        entries.append(&mut scanner.entries);
    }
    Ok(entries)
}

fn check_crate(root: &str, entries: &[Entry]) -> Vec<Finding> {
    // Maps each name in the crate root to the top-level module that defines it.
    let mut owners = BTreeMap::new();
    for entry in entries {
        if let Entry::Module { path, .. } = entry {
            owners.insert(path[0].as_str(), path[0].as_str());
        }
    }
    let modules: BTreeSet<&str> = owners.keys().copied().collect();
    for entry in entries {
        if let Entry::Reference { module, target, alias: Some(alias) } = entry
            && module.is_empty()
            && let Some(owner) = target.first().and_then(|first| modules.get(first.as_str()))
        {
            owners.entry(alias).or_insert(owner);
        }
    }

    let mut found = Vec::new();
    let mut graph = Graph::new();
    for entry in entries {
        let Entry::Reference { module, target, .. } = entry else { continue };
        let Some(first) = target.first() else { continue };
        let owner = owners.get(first.as_str()).copied();
        let path = format!("crate::{}", target.join("::"));
        // Without name resolution, a glob into or out of the crate root could hide a cycle.
        if first == "*" || (module.is_empty() && owner.is_some() && path.ends_with('*')) {
            let problem = format!("the glob import `{path}` hides dependencies between modules");
            found.push(Finding::new(root, problem, NAME_IMPORTS));
        } else if let (Some(from), Some(to)) = (module.first(), owner)
            && from != to
        {
            graph.entry(from).or_default().entry(to).or_insert(path);
        }
    }

    for cycle in cycles(&graph) {
        let mut imports = Vec::new();
        for from in &cycle {
            let within_cycle = graph[from].iter().filter(|(to, _)| cycle.contains(*to));
            imports.extend(within_cycle.map(|(_, path)| format!("`{from}` uses `{path}`")));
        }
        let problem = format!("import cycle of {} modules: {}", cycle.len(), imports.join(", "));
        found.push(Finding::new(root, problem, BREAK_CYCLE));
    }
    found
}

/// Returns the strongly connected components of the module graph that contain a cycle.
fn cycles<'a>(graph: &Graph<'a>) -> BTreeSet<BTreeSet<&'a str>> {
    let reachable_from = |start: &'a str| {
        let mut reached = BTreeSet::new();
        let mut pending = vec![start];
        while let Some(module) = pending.pop() {
            let imports = graph.get(module).into_iter().flat_map(BTreeMap::keys).copied();
            pending.extend(imports.filter(|to| reached.insert(*to)));
        }
        reached
    };
    let component = |module: &'a str| {
        let mut members = reachable_from(module);
        members.retain(|other| reachable_from(other).contains(module));
        members
    };
    graph.keys().copied().map(component).filter(|members| !members.is_empty()).collect()
}

/// Collects the module declarations and crate-relative paths of one source file.
struct Scanner {
    /// The module that is being visited.
    module: Segments,
    entries: Vec<Entry>,
    /// Whether the syntax node that is being visited has a `#[cfg(test)]` attribute.
    is_test: bool,
}

impl Scanner {
    /// Records a path if it can lead out of the current top-level module.
    fn record(&mut self, path: Segments, alias: Option<String>) {
        let is_relative =
            path.first().is_some_and(|first| ["crate", "super", "self"].contains(&first.as_str()));
        if !is_relative && !self.module.is_empty() {
            return;
        }
        let mut target = self.module.clone();
        for segment in path {
            match segment.as_str() {
                "crate" => target.clear(),
                "super" => drop(target.pop()),
                "self" => {}
                _ => target.push(segment),
            }
        }
        self.entries.push(Entry::Reference { module: self.module.clone(), target, alias });
    }

    fn record_use(&mut self, prefix: &[String], tree: &syn::UseTree) {
        let extended = |name: &syn::Ident| [prefix, &[name.to_string()]].concat();
        match tree {
            syn::UseTree::Path(path) => self.record_use(&extended(&path.ident), &path.tree),
            syn::UseTree::Name(name) if name.ident == "self" => {
                self.record(prefix.to_vec(), prefix.last().cloned());
            }
            syn::UseTree::Name(name) => {
                self.record(extended(&name.ident), Some(name.ident.to_string()));
            }
            syn::UseTree::Rename(rename) => {
                self.record(extended(&rename.ident), Some(rename.rename.to_string()));
            }
            syn::UseTree::Glob(_) => self.record([prefix, &["*".to_owned()]].concat(), None),
            syn::UseTree::Group(group) => {
                group.items.iter().for_each(|tree| self.record_use(prefix, tree));
            }
        }
    }

    /// Records the paths in unparsed tokens, such as macro arguments. `prefix` is the path before
    /// the braces if the tokens are the inside of a grouped import.
    fn record_tokens(&mut self, prefix: &[String], tokens: TokenStream) {
        let mut path = prefix.to_vec();
        // The number of `:` tokens since the last path segment. Two of them continue the path.
        let mut colons = 2;
        for token in tokens {
            match token {
                TokenTree::Punct(punct) if punct.as_char() == ':' => {
                    colons += 1;
                    continue;
                }
                TokenTree::Ident(name) if colons == 2 => path.push(name.to_string()),
                TokenTree::Group(group) if colons == 2 && group.delimiter() == Delimiter::Brace => {
                    self.record_tokens(&path, group.stream());
                }
                other => {
                    self.record(std::mem::take(&mut path), None);
                    match other {
                        TokenTree::Ident(name) => path = [prefix, &[name.to_string()]].concat(),
                        TokenTree::Group(group) => self.record_tokens(&[], group.stream()),
                        _ => {}
                    }
                }
            }
            colons = 0;
        }
        self.record(path, None);
    }
}

/// Implements visitor methods that discard what they found if the node is `#[cfg(test)]`.
macro_rules! skip_test_code {
    ($($method:ident($node:ty)),* $(,)?) => {$(
        fn $method(&mut self, node: &'ast $node) {
            let outer = std::mem::take(&mut self.is_test);
            let len = self.entries.len();
            visit::$method(self, node);
            if std::mem::replace(&mut self.is_test, outer) {
                self.entries.truncate(len);
            }
        }
    )*};
}

impl<'ast> Visit<'ast> for Scanner {
    skip_test_code! {
        visit_file(syn::File),
        visit_item(syn::Item),
        visit_impl_item(syn::ImplItem),
        visit_trait_item(syn::TraitItem),
        visit_fn_arg(syn::FnArg),
        visit_field(syn::Field),
        visit_field_pat(syn::FieldPat),
        visit_field_value(syn::FieldValue),
        visit_variant(syn::Variant),
        visit_arm(syn::Arm),
        visit_stmt(syn::Stmt),
    }

    fn visit_attribute(&mut self, attribute: &'ast syn::Attribute) {
        if let syn::Meta::List(list) = &attribute.meta {
            self.is_test |= list.path.is_ident("cfg") && list.tokens.to_string() == "test";
        }
        visit::visit_attribute(self, attribute);
    }

    fn visit_item_mod(&mut self, item: &'ast syn::ItemMod) {
        self.module.push(item.ident.to_string());
        let is_inline = item.content.is_some();
        self.entries.push(Entry::Module { path: self.module.clone(), is_inline });
        visit::visit_item_mod(self, item);
        self.module.pop();
    }

    fn visit_use_tree(&mut self, tree: &'ast syn::UseTree) {
        self.record_use(&[], tree);
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        self.record(path.segments.iter().map(|segment| segment.ident.to_string()).collect(), None);
        visit::visit_path(self, path);
    }

    fn visit_token_stream(&mut self, tokens: &'ast TokenStream) {
        self.record_tokens(&[], tokens.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::super::repository::Package;
    use super::*;

    fn problems(files: &[(&str, &str)]) -> Vec<String> {
        let package = Package { manifest: "Cargo.toml".to_owned(), ..Package::default() };
        let repo = Repository { packages: vec![package], ..Repository::with_files(files) };
        check(&repo).into_iter().map(|finding| finding.problem).collect()
    }

    /// Checks a crate in which module `a` imports module `b`, given the source of `b`.
    fn problems_with(b: &str) -> Vec<String> {
        problems(&[
            ("src/lib.rs", "mod a; mod b; pub use a::{A, Other as Renamed}; pub struct Root;"),
            ("src/a.rs", "use crate::b::B;"),
            ("src/b/mod.rs", b),
            ("src/b/child.rs", "use super::super::a::A;"),
        ])
    }

    #[test]
    fn every_form_of_import_closes_a_cycle() {
        for source in [
            "use crate::a::A;",
            "use super::a;",
            "use crate::{Root, a::{self, A}};",
            "use crate::A;",
            "use crate::Renamed;",
            "mod child;",
            "mod inline { use super::super::a::*; }",
            "fn f() -> Vec<crate::a::A> {}",
            "fn f() { println!(\"{}\", g(x, crate::a::f())); }",
            "m! { field: crate::A }",
            "m! { use crate::{Root, a::A}; }",
            "macro_rules! m { () => { $crate::a::f() } }",
            "#[cfg(not(test))] use crate::a::A;",
            "struct S { #[cfg(test)] x: u8, y: crate::A }",
        ] {
            let found = problems_with(source);
            assert!(found.len() == 1 && found[0].contains("cycle of 2"), "{source}: {found:?}");
        }
    }

    #[test]
    fn test_code_comments_and_unrelated_paths_are_ignored() {
        for source in [
            "#[cfg(test)] mod child;",
            "#[cfg(test)] mod tests { use crate::a::A; }",
            "#![cfg(test)] use crate::a::A;",
            "impl B { #[cfg(test)] fn f(a: crate::A) {} }",
            "fn f() { #[cfg(test)] crate::a::f(); }",
            "/// See [`crate::a`].\nconst S: &str = \"crate::a\";",
            "use crate::Root; use other::a::A;",
            "mod inline { pub(super) use super::a::A; }",
        ] {
            assert_eq!(problems_with(source), [""; 0], "{source}");
        }
    }

    #[test]
    fn a_longer_cycle_is_reported_once_with_its_imports() {
        let root = "mod a { use crate::b::B; } mod b { use crate::c::C; } \
            mod c { use crate::{a::A, leaf}; } mod leaf {} mod top { use crate::a; }";
        let expected = "import cycle of 3 modules: `a` uses `crate::b::B`, `b` uses `crate::c::C`, \
            `c` uses `crate::a::A`";
        assert_eq!(problems(&[("src/main.rs", root)]), [expected]);
    }

    #[test]
    fn code_that_cannot_be_analysed_is_reported() {
        assert!(problems_with("use super::*;")[0].contains("glob import"));
        assert!(problems(&[("src/lib.rs", "mod a {} pub use a::*;")])[0].contains("glob import"));
        assert!(problems_with("mod missing;")[0].contains("not found"));
        assert!(problems_with("fn (")[0].contains("failed to parse"));
    }
}
