//! Prints Rust types and signatures in a canonical form, so that they can be compared as text.

use quote::ToTokens;
use std::collections::HashMap;
use syn::visit_mut::{self, VisitMut};
use syn::{FnArg, Generics, ReturnType, Signature, Type, TypeParamBound, WherePredicate};

/// The concrete types to substitute for `Self` and for type parameters when printing a signature,
/// keyed by the name that they replace.
pub type Substitutions = HashMap<String, Type>;

/// A syntax tree visitor that replaces `Self` and type parameters with concrete types, and shortens
/// each path to its last segment.
pub struct Shorten<'a>(&'a Substitutions);

impl VisitMut for Shorten<'_> {
    fn visit_type_mut(&mut self, node: &mut Type) {
        if let Type::Path(named) = node
            && let Some(substitute) =
                named.path.get_ident().and_then(|name| self.0.get(&name.to_string()))
        {
            *node = substitute.clone();
        }
        if let Type::Path(syn::TypePath { qself: Some(qself), path, .. }) = node {
            // `<T as a::Trait>::Name` keeps the trait and the name.
            path.segments =
                path.segments.iter().skip(qself.position.saturating_sub(1)).cloned().collect();
            qself.position = qself.position.min(1);
            self.visit_type_mut(&mut qself.ty);
            return visit_mut::visit_path_mut(self, path);
        }
        visit_mut::visit_type_mut(self, node);
    }

    fn visit_path_mut(&mut self, path: &mut syn::Path) {
        // Modules are in lower case; `Self::Name` and `T::Name` stay.
        let is_module =
            |segment: &&syn::PathSegment| segment.ident.to_string().starts_with(char::is_lowercase);
        let modules =
            path.segments.iter().take(path.segments.len() - 1).take_while(is_module).count();
        path.segments = path.segments.iter().skip(modules).cloned().collect();
        path.leading_colon = None;
        visit_mut::visit_path_mut(self, path);
    }
}

/// A Rust syntax node, such as a type or a trait bound, whose paths can be shortened for printing.
pub trait Node: Clone + ToTokens {
    fn accept(&mut self, visitor: &mut Shorten<'_>);
}

macro_rules! nodes {
    ($($node:ty => $visit:ident),*) => { $(
        impl Node for $node {
            fn accept(&mut self, visitor: &mut Shorten<'_>) {
                visitor.$visit(self);
            }
        }
    )* };
}

nodes!(Type => visit_type_mut, syn::Path => visit_path_mut, syn::TypeParam => visit_type_param_mut);
nodes!(TypeParamBound => visit_type_param_bound_mut, WherePredicate => visit_where_predicate_mut);

pub fn render(node: &impl Node, substitutions: &Substitutions) -> String {
    let mut node = node.clone();
    node.accept(&mut Shorten(substitutions));
    let spacing = [
        (" :: ", "::"),
        (" < ", "<"),
        ("< ", "<"),
        (" >", ">"),
        (" ,", ","),
        (",>", ">"),
        ("& ", "&"),
        (" : ", ": "),
    ];
    let text = node.to_token_stream().to_string();
    spacing.iter().fold(text, |text, (wide, narrow)| text.replace(wide, narrow))
}

/// Returns all bounds of `generics` as a ` where ...` clause, or an empty string if there are none.
pub fn where_clause(generics: &Generics, substitutions: &Substitutions) -> String {
    let inline = generics.type_params().filter(|param| !param.bounds.is_empty());
    let listed = generics.where_clause.iter().flat_map(|clause| &clause.predicates);
    let bounds: Vec<String> = inline
        .map(|param| render(param, substitutions))
        .chain(listed.map(|predicate| render(predicate, substitutions)))
        .collect();
    if bounds.is_empty() { String::new() } else { format!(" where {}", bounds.join(", ")) }
}

fn receiver_type(receiver: &syn::Receiver) -> Type {
    match &receiver.kind {
        syn::ReceiverKind::Value => syn::parse_quote!(Self),
        syn::ReceiverKind::Reference(_, lifetime, mutability) => {
            syn::parse_quote!(&#lifetime #mutability Self)
        }
        syn::ReceiverKind::Typed(_, written) => (**written).clone(),
        _ => panic!("a method has a new kind of receiver"),
    }
}

pub fn signature(signature: &Signature, substitutions: &Substitutions) -> String {
    let inputs = signature.inputs.iter().map(|input| match input {
        FnArg::Receiver(receiver) => {
            render(&receiver_type(receiver), &Substitutions::new()).replace("Self", "self")
        }
        FnArg::Typed(argument) => render(&*argument.ty, substitutions),
    });
    let output = match &signature.output {
        ReturnType::Default => String::new(),
        ReturnType::Type(_, output) => format!(" -> {}", render(&**output, substitutions)),
    };
    let kind = if signature.asyncness.is_some() { "async fn" } else { "fn" };
    let inputs = inputs.collect::<Vec<_>>().join(", ");
    let bounds = where_clause(&signature.generics, substitutions);
    format!("{kind}({inputs}){output}{bounds}")
}
