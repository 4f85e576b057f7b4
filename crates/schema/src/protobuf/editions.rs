//! Supports Protobuf editions 2023 and 2024, which `protox` does not parse.
//!
//! An edition is proto2 without labels and groups, plus `features` options. The text is rewritten
//! as proto2 with the same line numbers and compiled by `protox`. Features that change the wire
//! format (required fields, packing, delimited messages) are then applied to the descriptors.

use super::tokens::{Token, tokens};
use crate::error::{SchemaError, excerpt};
use danube_core::schema::SchemaType;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FileDescriptorProto};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The supported Protobuf edition features and their allowed values.
const FEATURES: [(&str, &[&str]); 8] = [
    ("field_presence", &["EXPLICIT", "IMPLICIT", "LEGACY_REQUIRED"]),
    ("enum_type", &["OPEN", "CLOSED"]),
    ("repeated_field_encoding", &["PACKED", "EXPANDED"]),
    ("utf8_validation", &["VERIFY", "NONE"]),
    ("message_encoding", &["LENGTH_PREFIXED", "DELIMITED"]),
    ("json_format", &["ALLOW", "LEGACY_BEST_EFFORT"]),
    ("enforce_naming_style", &["STYLE2024", "STYLE_LEGACY"]),
    ("default_symbol_visibility", &["EXPORT_ALL", "EXPORT_TOP_LEVEL", "LOCAL_ALL", "STRICT"]),
];

/// The edition and feature settings of a `.proto` file, which its proto2 form does not carry.
pub(super) struct Edition {
    year: String,
    /// Feature settings, keyed by the dotted name (without package) of the element that sets them.
    /// The empty key is the file itself.
    features: BTreeMap<String, BTreeMap<String, String>>,
}

/// Returns the proto2 form of `text`, or `None` if `text` does not declare an edition.
pub(super) fn to_proto2(text: &str) -> Result<Option<(String, Edition)>, SchemaError> {
    if tokens(text).next().is_none_or(|first| first.text != "edition") {
        return Ok(None);
    }
    let tokens: Vec<Token<'_>> = tokens(text).collect();
    let year = tokens.get(2).map_or("", Token::unquoted);
    let edition = Edition { year: year.to_owned(), features: BTreeMap::new() };
    let mut rewriter = EditionRewriter { text, rest: &tokens, edits: Vec::new(), edition };
    if !matches!(year, "2023" | "2024") {
        let why = format!("edition `{}` is not supported; use 2023 or 2024", excerpt(year));
        return Err(rewriter.error(&tokens[0], &why));
    }
    rewriter.edits.push((tokens[0].span(), "syntax"));
    rewriter.edits.push((tokens[2].span(), "\"proto2\""));
    rewriter.block("", false)?;
    rewriter.edits.sort_by_key(|(span, _)| (span.start, span.end));
    let mut proto2 = String::with_capacity(text.len());
    let mut copied = 0;
    for (span, replacement) in rewriter.edits {
        proto2.extend([text.get(copied..span.start).unwrap_or_default(), replacement]);
        copied = span.end;
    }
    proto2.push_str(&text[copied..]);
    Ok(Some((proto2, rewriter.edition)))
}

struct EditionRewriter<'a> {
    text: &'a str,
    rest: &'a [Token<'a>],
    edits: Vec<(Range<usize>, &'static str)>,
    edition: Edition,
}

impl<'a> EditionRewriter<'a> {
    /// Rewrites the statements of one `{ ... }` block from Protobuf editions syntax to proto2. The
    /// caller must have limited the nesting depth. Malformed input is left for `protox` to report.
    fn block(&mut self, scope: &str, has_labels: bool) -> Result<(), SchemaError> {
        loop {
            let (mut statement, end) = self.statement();
            if let [visibility, kind, _] = statement
                && matches!(visibility.text, "export" | "local")
                && matches!(kind.text, "message" | "enum")
            {
                self.remove(&statement[..1]);
                statement = &statement[1..];
            }
            match (statement, end) {
                ([kind, name, ..], Some("{")) => match kind.text {
                    "message" => self.block(&join(scope, name.text), true)?,
                    "extend" => self.block(scope, true)?,
                    "oneof" => self.block(scope, false)?,
                    "enum" | "service" | "rpc" => self.block(&join(scope, name.text), false)?,
                    _ => return Err(self.error(kind, NO_GROUPS)),
                },
                (_, Some(";")) => self.simple(statement, scope, has_labels)?,
                _ => return Ok(()),
            }
        }
    }

    /// Returns the tokens of the next statement, and the `;`, `{` or `}` that ends it.
    fn statement(&mut self) -> (&'a [Token<'a>], Option<&'a str>) {
        let tokens = self.rest;
        let is_option = tokens.first().is_some_and(|first| first.text == "option");
        let mut depth = 0_usize;
        let len = tokens.iter().position(|token| {
            let ends =
                depth == 0 && (matches!(token.text, ";" | "}") || token.text == "{" && !is_option);
            depth = nest(depth, token);
            ends
        });
        let Some(len) = len else {
            self.rest = &[];
            return (tokens, None);
        };
        self.rest = &tokens[len + 1..];
        (&tokens[..len], Some(tokens[len].text))
    }

    /// Rewrites one Protobuf editions statement that has no `{ ... }` body, such as a field or
    /// option, to proto2.
    fn simple(
        &mut self,
        statement: &[Token<'a>],
        scope: &str,
        has_labels: bool,
    ) -> Result<(), SchemaError> {
        let [first, second, ..] = statement else { return Ok(()) };
        match first.text {
            "option" if self.feature(&statement[1..], scope)? => self.remove(statement),
            "import" if statement.iter().any(is_language_features) => self.remove(statement),
            "import" if second.text == "option" => self.remove(&statement[1..2]),
            "reserved"
                if !second.text.starts_with(|char: char| char.is_ascii_digit() || char == '-') =>
            {
                for name in statement[1..].iter().filter(|token| token.is_word()) {
                    let Range { start, end } = name.span();
                    self.edits.extend([(start..start, "\""), (end..end, "\"")]);
                }
            }
            "optional" | "required" if has_labels => return Err(self.error(first, NO_LABELS)),
            "edition" | "package" | "import" if scope.is_empty() && !has_labels => {}
            "option" | "reserved" => {}
            _ => {
                let has_own_label =
                    matches!(first.text, "repeated" | "extensions") || second.text == "<";
                if has_labels && !has_own_label {
                    self.edits.push((first.start..first.start, "optional "));
                }
                let name = statement.iter().take_while(|token| token.text != "=").last();
                self.bracketed_options(statement, &join(scope, name.unwrap_or(first).text))?;
            }
        }
        Ok(())
    }

    /// Records and removes the feature settings in the `[…]` options of a field or enum value.
    fn bracketed_options(
        &mut self,
        statement: &[Token<'a>],
        owner: &str,
    ) -> Result<(), SchemaError> {
        let open = statement.iter().position(|token| token.text == "[");
        let Some([open, inner @ .., close]) = open.map(|at| &statement[at..]) else {
            return Ok(());
        };
        let mut depth = 0;
        let options = inner.split_inclusive(|token| {
            depth = nest(depth, token);
            depth == 0 && token.text == ","
        });
        let mut last_kept = None;
        for option in options {
            if self.feature(option, owner)? {
                self.remove(option);
            } else {
                last_kept = option.last();
            }
        }
        match last_kept {
            None => self.remove(&[*open, *close]),
            Some(comma) if comma.text == "," => self.remove(&[*comma]),
            Some(_) => {}
        }
        Ok(())
    }

    /// Records a Protobuf option of the form `features.name = VALUE` or `features = { name: VALUE
    /// }`, and returns whether the option is a feature setting. Language-specific features, such as
    /// `features.(pb.cpp).string_type`, are dropped.
    fn feature(&mut self, option: &[Token<'a>], owner: &str) -> Result<bool, SchemaError> {
        let [first, rest @ ..] = option else { return Ok(false) };
        let settings: Vec<(&str, &Token<'a>)> = match (first.text.strip_prefix("features"), rest) {
            (Some(""), _) => {
                let mut depth = 0;
                let own = rest.windows(3).filter(|setting| {
                    depth = nest(depth, &setting[0]);
                    depth == 1 && setting[0].is_word() && setting[1].text == ":"
                });
                own.map(|setting| (setting[0].text, &setting[2])).collect()
            }
            (Some("."), _) => Vec::new(),
            (Some(name), [_, value, ..]) if name.starts_with('.') => vec![(&name[1..], value)],
            _ => return Ok(false),
        };
        for (name, value) in settings {
            if !FEATURES
                .iter()
                .any(|(known, values)| *known == name && values.contains(&value.text))
            {
                let setting = excerpt(&format!("features.{name} = {}", value.text));
                return Err(
                    self.error(first, &format!("`{setting}` is not a feature of the edition"))
                );
            }
            let features = self.edition.features.entry(owner.to_owned()).or_default();
            features.insert(name.to_owned(), value.text.to_owned());
        }
        Ok(true)
    }

    fn remove(&mut self, tokens: &[Token<'_>]) {
        self.edits.extend(tokens.iter().map(|token| (token.span(), "")));
    }

    fn error(&self, at: &Token<'_>, why: &str) -> SchemaError {
        let line = 1 + self.text[..at.start].matches('\n').count();
        SchemaError::syntax(SchemaType::Protobuf, format!("line {line}: {why}"))
    }
}

const NO_LABELS: &str =
    "editions have no labels `optional` and `required`; use `features.field_presence`";
const NO_GROUPS: &str = "editions have no groups; use `features.message_encoding = DELIMITED`";

fn nest(depth: usize, token: &Token<'_>) -> usize {
    match token.text {
        "{" | "[" => depth + 1,
        "}" | "]" => depth.saturating_sub(1),
        _ => depth,
    }
}

fn is_language_features(token: &Token<'_>) -> bool {
    let file = token.unquoted();
    file.starts_with("google/protobuf/") && file.ends_with("_features.proto")
}

pub(super) fn join(prefix: &str, name: &str) -> String {
    if prefix.is_empty() { name.to_owned() } else { format!("{prefix}.{name}") }
}

impl Edition {
    /// Returns the edition and its feature settings as text to include in the schema fingerprint.
    pub(super) fn canonical(&self) -> String {
        let mut form = format!("\nedition {}", self.year);
        for (owner, features) in &self.features {
            form.extend(features.iter().map(|(name, value)| format!("\n{owner} {name} {value}")));
        }
        form
    }

    /// Applies the edition's feature settings to the descriptors that were compiled from the file's
    /// proto2 rewrite.
    pub(super) fn apply(&self, file: &mut FileDescriptorProto) {
        let package = file.package().to_owned();
        file.message_type.iter_mut().for_each(|message| self.apply_to(message, &package, ""));
    }

    fn apply_to(&self, message: &mut DescriptorProto, package: &str, scope: &str) {
        let is_map_entry =
            |message: &DescriptorProto| message.options.as_ref().is_some_and(|of| of.map_entry());
        if is_map_entry(message) {
            return;
        }
        let scope = join(scope, message.name());
        let maps: BTreeSet<String> = (message.nested_type.iter())
            .filter(|nested| is_map_entry(nested))
            .map(|nested| format!(".{}", join(&join(package, &scope), nested.name())))
            .collect();
        for field in &mut message.field {
            let own = self.features.get(&join(&scope, field.name()));
            let feature = |name: &str| {
                let mut layers = own.into_iter().chain(self.features.get(""));
                layers.find_map(|features| features.get(name)).map_or("", String::as_str)
            };
            let is_repeated = field.label() == Label::Repeated;
            match field.r#type() {
                Type::Message if maps.contains(field.type_name()) => {}
                Type::Message if feature("message_encoding") == "DELIMITED" => {
                    field.set_type(Type::Group);
                }
                Type::Message | Type::Group | Type::String | Type::Bytes => {}
                _ if is_repeated && feature("repeated_field_encoding") != "EXPANDED" => {
                    field.options.get_or_insert_default().packed = Some(true);
                }
                _ => {}
            }
            if !is_repeated && feature("field_presence") == "LEGACY_REQUIRED" {
                field.set_label(Label::Required);
            }
        }
        message.nested_type.iter_mut().for_each(|nested| self.apply_to(nested, package, &scope));
    }
}
