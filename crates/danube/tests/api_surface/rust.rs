//! Lists the public Rust API by parsing the sources, with one line of text (a fact) for each
//! property of an item.
//!
//! Types are named by the last segment of their path, and parameter names are omitted, so that
//! moving an item or renaming a parameter does not count as an API change. `#[doc(hidden)]` modules
//! are skipped.

mod render;
mod sources;

use crate::records::Facts;
use render::{Substitutions, render, signature, where_clause};
use sources::{ItemPath, Sources, has_attribute, imports, name_of};
use std::path::Path;
use syn::punctuated::Punctuated;
use syn::{Attribute, Fields, Generics, ImplItem, Item, ItemImpl, ItemTrait, Token, TraitItem};
use syn::{Visibility, parse_quote};

/// Lists the public API of `danube_sdk` and `danube_wire::proto` in the checkout at `root`.
/// `generated` is the directory with the code that the build of `danube-wire` generated.
pub fn facts(root: &Path, generated: &Path) -> Facts {
    facts_of_crates(
        root,
        generated,
        &["core", "schema", "sdk", "wire"],
        &["danube_sdk", "danube_wire::proto"],
    )
}

/// Parses `crates` and lists the API of the modules named in `public`, one line per property.
pub fn facts_of_crates(root: &Path, generated: &Path, crates: &[&str], public: &[&str]) -> Facts {
    let sources = Sources::read(root, generated, crates);
    let mut reader = Reader { sources: &sources, facts: Facts::new() };
    for module in public {
        reader.module(module, &module.split("::").map(str::to_owned).collect());
    }
    reader.facts
}

fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

struct Reader<'a> {
    sources: &'a Sources,
    facts: Facts,
}

impl Reader<'_> {
    /// Records the public items of the module defined at `path`, under the path `public` by which
    /// users import it.
    fn module(&mut self, public: &str, path: &ItemPath) {
        for item in self.sources.items(path) {
            if let Some((name, visibility)) = name_of(item)
                && is_public(visibility)
            {
                let path = [path.as_slice(), std::slice::from_ref(&name)].concat();
                self.item(&format!("{public}::{name}"), &path, item);
            } else if let Item::Use(export) = item
                && is_public(&export.vis)
            {
                for (name, target) in imports(&export.tree) {
                    let found = self.sources.resolve(path, &target);
                    let (path, item) = found.unwrap_or_else(|| panic!("cannot resolve {target:?}"));
                    self.item(&format!("{public}::{name}"), &path, item);
                }
            }
        }
    }

    fn item(&mut self, name: &str, path: &ItemPath, item: &Item) {
        let none = Substitutions::new();
        match item {
            Item::Mod(module) if has_attribute(&module.attrs, "doc", "hidden") => {}
            Item::Mod(_) => self.module(name, path),
            Item::Struct(item) => {
                self.fields(name, &item.fields, false);
                let is_open = item.fields.iter().all(|field| is_public(&field.vis));
                self.declaration(name, "struct", &item.generics, &item.attrs, is_open);
            }
            Item::Enum(item) => {
                for variant in &item.variants {
                    let name = format!("{name}::{}", variant.ident);
                    let value =
                        variant.discriminant.iter().map(|(_, value)| quote::quote!(= #value));
                    let value: String = value.map(|value| format!(" {value}")).collect();
                    self.facts.insert(format!("{name} variant{value}"));
                    self.fields(&name, &variant.fields, true);
                }
                self.declaration(name, "enum", &item.generics, &item.attrs, true);
            }
            Item::Trait(item) => self.required_and_provided(name, item),
            Item::Fn(item) => self.add(name, signature(&item.sig, &none)),
            Item::Const(item) => self.add(name, format!("const {}", render(&*item.ty, &none))),
            Item::Type(item) => self.add(name, format!("type {}", render(&*item.ty, &none))),
            _ => panic!("`{name}` is a kind of item that is not recorded yet"),
        }
        let generics = match item {
            Item::Struct(item) => &item.generics,
            Item::Enum(item) => &item.generics,
            _ => return,
        };
        for block in self.sources.impls(path) {
            self.implementation(name, generics, block);
        }
    }

    fn add(&mut self, name: &str, fact: impl std::fmt::Display) {
        self.facts.insert(format!("{name} {fact}"));
    }

    /// Records the declaration of a struct or enum: each number of type arguments that it accepts
    /// (as in `struct/1`), its derived traits, and whether users can construct or match it
    /// exhaustively.
    fn declaration(
        &mut self,
        name: &str,
        kind: &str,
        generics: &Generics,
        attributes: &[Attribute],
        is_open: bool,
    ) {
        let required = generics.type_params().filter(|param| param.default.is_none()).count();
        for count in required..=generics.type_params().count() {
            self.add(name, format!("{kind}/{count}"));
        }
        if is_open
            && !attributes.iter().any(|attribute| attribute.path().is_ident("non_exhaustive"))
        {
            self.add(name, "exhaustive");
        }
        for derive in attributes.iter().filter(|attribute| attribute.path().is_ident("derive")) {
            let traits =
                derive.parse_args_with(Punctuated::<syn::Path, Token![,]>::parse_terminated);
            for derived in traits.expect("a list of traits") {
                self.add(name, format!("impl {}", render(&derived, &Substitutions::new())));
            }
        }
    }

    /// Records the names and types of the public fields of a struct, or of all fields of an enum
    /// variant.
    fn fields(&mut self, name: &str, fields: &Fields, is_variant: bool) {
        for (member, field) in fields.members().zip(fields) {
            if is_variant || is_public(&field.vis) {
                let name = format!("{name}.{}", quote::quote!(#member));
                self.add(&name, render(&field.ty, &Substitutions::new()));
            }
        }
    }

    fn required_and_provided(&mut self, name: &str, item: &ItemTrait) {
        let none = Substitutions::new();
        self.add(name, "trait");
        for bound in &item.supertraits {
            self.add(name, format!("requires {}", render(bound, &none)));
        }
        for member in &item.items {
            let (member, fact, has_default) = match member {
                TraitItem::Fn(method) => {
                    (&method.sig.ident, signature(&method.sig, &none), method.default.is_some())
                }
                TraitItem::Type(item) => {
                    let bounds: Vec<_> =
                        item.bounds.iter().map(|bound| render(bound, &none)).collect();
                    (&item.ident, format!("type: {}", bounds.join(" + ")), item.default.is_some())
                }
                _ => panic!("`{name}` has a kind of member that is not recorded yet"),
            };
            self.add(&format!("{name}::{member}"), fact);
            if !has_default {
                self.add(name, format!("requires {member}"));
            }
        }
    }

    /// Records the trait or the public members of an `impl` block. `declared` holds the generic
    /// parameters from the type's declaration.
    fn implementation(&mut self, name: &str, declared: &Generics, block: &ItemImpl) {
        let none = Substitutions::new();
        if let Some((implemented, _)) = &block.trait_ {
            let implemented = render(implemented, &none);
            self.add(name, format!("impl {implemented}"));
            for member in &block.items {
                if let ImplItem::Type(member) = member {
                    self.add(
                        name,
                        format!(
                            "impl {implemented} {} = {}",
                            member.ident,
                            render(&member.ty, &none)
                        ),
                    );
                }
            }
            return;
        }
        let own = Substitutions::from([("Self".to_owned(), (*block.self_ty).clone())]);
        let bounds = where_clause(&block.generics, &none);
        self.members(name, block, &own, &bounds);
        // If all type parameters have defaults, also record the members as seen on the type without
        // arguments.
        let defaults = declared
            .type_params()
            .map(|param| Some((param.ident.to_string(), param.default.clone()?.1)));
        if let Some(mut defaults) = defaults.collect::<Option<Substitutions>>()
            && !defaults.is_empty()
            && block.generics.type_params().count() == defaults.len()
        {
            let plain = quote::format_ident!("{}", name.rsplit("::").next().unwrap_or(name));
            defaults.insert("Self".to_owned(), parse_quote!(#plain));
            self.members(name, block, &defaults, "");
        }
    }

    fn members(
        &mut self,
        name: &str,
        block: &ItemImpl,
        substitutions: &Substitutions,
        bounds: &str,
    ) {
        for member in &block.items {
            let (member, fact) = match member {
                ImplItem::Fn(method) if is_public(&method.vis) => {
                    (&method.sig.ident, signature(&method.sig, substitutions))
                }
                ImplItem::Const(constant) if is_public(&constant.vis) => {
                    (&constant.ident, format!("const {}", render(&constant.ty, substitutions)))
                }
                _ => continue,
            };
            self.add(&format!("{name}::{member}"), format!("{fact}{bounds}"));
        }
    }
}
