//! Parses the modules of crates and resolves paths in them.

use quote::ToTokens;
use std::collections::HashMap;
use std::path::Path;
use syn::{Attribute, Item, ItemImpl, Type, UseTree, Visibility};

/// The segments of a Rust item's full path, starting with the crate name.
pub type ItemPath = Vec<String>;

/// The parsed items of every non-test module in a set of crates.
#[derive(Default)]
pub struct Sources {
    modules: HashMap<ItemPath, Vec<Item>>,
    /// The `impl` blocks of each type, keyed by the type's full path.
    impls: HashMap<ItemPath, Vec<ItemImpl>>,
}

impl Sources {
    /// Parses the sources in `crates/NAME` for each name in `crates`. Files that a crate includes
    /// from `OUT_DIR` are read from `generated`.
    pub fn read(root: &Path, generated: &Path, crates: &[&str]) -> Sources {
        let mut sources = Sources::default();
        for name in crates {
            let directory = root.join("crates").join(name).join("src");
            let items = parse(&directory.join("lib.rs"));
            sources.add(&vec![format!("danube_{name}")], items, &directory, generated);
        }
        let mut impls = HashMap::<_, Vec<_>>::new();
        for (module, items) in &sources.modules {
            for item in items {
                if let Item::Impl(block) = item
                    && let Type::Path(named) = &*block.self_ty
                    && let Some((path, _)) = sources.resolve(module, &segments(&named.path))
                {
                    impls.entry(path).or_default().push(block.clone());
                }
            }
        }
        Sources { impls, ..sources }
    }

    fn add(&mut self, path: &ItemPath, items: Vec<Item>, directory: &Path, generated: &Path) {
        for mut item in items {
            match &mut item {
                Item::Macro(call) if call.mac.path.is_ident("include") => {
                    let arguments = call.mac.tokens.to_string();
                    let file = arguments.rsplit('"').nth(1).expect("a file name");
                    self.add(
                        path,
                        parse(&generated.join(file.trim_start_matches('/'))),
                        directory,
                        generated,
                    );
                }
                Item::Mod(module) if has_attribute(&module.attrs, "cfg", "test") => continue,
                Item::Impl(block) if has_attribute(&block.attrs, "cfg", "test") => continue,
                Item::Mod(module) => {
                    let name = module.ident.to_string();
                    let directory = directory.join(&name);
                    let items = match (module.content.take(), directory.with_extension("rs")) {
                        (Some((_, items)), _) => items,
                        (None, file) if file.exists() => parse(&file),
                        (None, _) => parse(&directory.join("mod.rs")),
                    };
                    self.add(&[path.as_slice(), &[name]].concat(), items, &directory, generated);
                }
                _ => {}
            }
            self.modules.entry(path.clone()).or_default().push(item);
        }
    }

    pub fn items(&self, module: &[String]) -> &[Item] {
        self.modules.get(module).map_or(&[], Vec::as_slice)
    }

    pub fn impls(&self, path: &ItemPath) -> &[ItemImpl] {
        self.impls.get(path).map_or(&[], Vec::as_slice)
    }

    /// Resolves `path` as written in `module`, and returns the item with its full path. Returns
    /// `None` for an item of a crate that was not parsed.
    pub fn resolve(&self, module: &[String], path: &[String]) -> Option<(ItemPath, &Item)> {
        let (first, rest) = path.split_first()?;
        match first.as_str() {
            "crate" => return self.resolve(&module[..1], rest),
            "self" => return self.resolve(module, rest),
            "super" => return self.resolve(&module[..module.len() - 1], rest),
            _ if self.modules.contains_key(&path[..1]) => return self.resolve(&path[..1], rest),
            _ => {}
        }
        self.items(module).iter().find_map(|item| match item {
            Item::Use(import) => {
                let (_, target) =
                    imports(&import.tree).into_iter().find(|(name, _)| name == first)?;
                // `use name;` and `use name::name;` import from another crate.
                (target[0] != *first).then(|| self.resolve(module, &[&target, rest].concat()))?
            }
            _ if name_of(item)?.0 != *first => None,
            _ if rest.is_empty() => Some(([module, path].concat(), item)),
            _ => self.resolve(&[module, &path[..1]].concat(), rest),
        })
    }
}

fn parse(file: &Path) -> Vec<Item> {
    let text = std::fs::read_to_string(file).unwrap_or_else(|error| panic!("{file:?}: {error}"));
    syn::parse_file(&text).unwrap_or_else(|error| panic!("{file:?}: {error}")).items
}

fn segments(path: &syn::Path) -> ItemPath {
    path.segments.iter().map(|segment| segment.ident.to_string()).collect()
}

/// Returns whether there is an attribute `#[name(argument)]`.
pub fn has_attribute(attributes: &[Attribute], name: &str, argument: &str) -> bool {
    let expected = format!("{name}({argument})");
    attributes.iter().any(|one| one.meta.to_token_stream().to_string().replace(' ', "") == expected)
}

/// Returns the name and the visibility of an item that defines a name.
pub fn name_of(item: &Item) -> Option<(String, &Visibility)> {
    let (name, visibility) = match item {
        Item::Const(item) => (&item.ident, &item.vis),
        Item::Enum(item) => (&item.ident, &item.vis),
        Item::Fn(item) => (&item.sig.ident, &item.vis),
        Item::Mod(item) => (&item.ident, &item.vis),
        Item::Static(item) => (&item.ident, &item.vis),
        Item::Struct(item) => (&item.ident, &item.vis),
        Item::Trait(item) => (&item.ident, &item.vis),
        Item::Type(item) => (&item.ident, &item.vis),
        _ => return None,
    };
    Some((name.to_string(), visibility))
}

/// Returns each name that a `use` declaration imports, with the path that it refers to. A glob
/// import has the name `*`.
pub fn imports(tree: &UseTree) -> Vec<(String, ItemPath)> {
    match tree {
        UseTree::Name(name) => vec![(name.ident.to_string(), vec![name.ident.to_string()])],
        UseTree::Rename(name) => vec![(name.rename.to_string(), vec![name.ident.to_string()])],
        UseTree::Glob(_) => vec![("*".to_owned(), vec!["*".to_owned()])],
        UseTree::Group(group) => group.items.iter().flat_map(imports).collect(),
        UseTree::Path(path) => {
            let mut inner = imports(&path.tree);
            inner.iter_mut().for_each(|(_, target)| target.insert(0, path.ident.to_string()));
            inner
        }
    }
}
