//! Builds the `jsonschema` validator that checks payloads and confirms counterexamples.
//!
//! The validator receives rewritten copies of the documents. `pattern` keywords use this crate's
//! regex engine, so each is compiled once and behaves the same in validation and in compatibility
//! checks. The keys of `patternProperties` cannot be delegated, so they are translated to Rust
//! regex syntax.

use super::canonical::{DATA, NAME_MAPS};
use super::documents::{SchemaDocuments, escape, unescape_uri};
use super::pattern::{AUTOMATON_LEN_MAX, MATCH_STEPS_MAX, Pattern, PatternCache, translate};
use crate::error::{SchemaError, excerpt};
use danube_core::schema::SchemaType;
use jsonschema::{Keyword, PatternOptions, ValidationError};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// Compiles the payload validator. `format` is treated as an annotation and is not validated.
pub(super) fn build(
    root: &Value,
    documents: &SchemaDocuments,
    patterns: PatternCache,
) -> Result<jsonschema::Validator, SchemaError> {
    let mut rewriter = Rewriter::default();
    let root = rewriter.schema(root);
    let mut external = documents.external();
    external.values_mut().for_each(|document| *document = rewriter.schema(document));
    let options = jsonschema::options()
        .with_draft(documents.draft().validator())
        .should_validate_formats(false)
        .with_retriever(RegistryRetriever(Arc::new(external)));
    let options = if patterns.has_irregular_names() {
        // `cost` has matched every property name within this many steps before the validator runs.
        let backtracks_max = usize::try_from(MATCH_STEPS_MAX).unwrap_or(usize::MAX);
        let engine = PatternOptions::fancy_regex().backtrack_limit(backtracks_max);
        options.with_pattern_options(
            engine.size_limit(AUTOMATON_LEN_MAX).dfa_size_limit(AUTOMATON_LEN_MAX),
        )
    } else {
        options.with_pattern_options(
            PatternOptions::regex().size_limit(AUTOMATON_LEN_MAX).dfa_size_limit(AUTOMATON_LEN_MAX),
        )
    };
    let patterns = Mutex::new(patterns);
    let options = options.with_keyword("pattern", move |_, value, location| {
        let text = value.as_str().ok_or_else(|| ValidationError::custom("is not a string"))?;
        let text = rewriter.patterns.get(text).map_or(text, String::as_str);
        let mut patterns = patterns.lock().unwrap_or_else(PoisonError::into_inner);
        match patterns.get(text, location.as_str()) {
            Ok(pattern) => Ok(Box::new(PatternKeyword(pattern))),
            Err(error) => Err(ValidationError::custom(error.to_string())),
        }
    });
    options.build(&root).map_err(|error| {
        let path = error.instance_path().to_string();
        let why: String = error.to_string().chars().take(300).collect();
        SchemaError::invalid(SchemaType::JsonSchema, format!("#{path}"), why)
    })
}

#[derive(Default)]
struct Rewriter {
    /// The original text of each `pattern` keyword, by the placeholder that replaces it.
    patterns: BTreeMap<String, String>,
}

impl Rewriter {
    fn schema(&mut self, schema: &Value) -> Value {
        match schema {
            Value::Array(items) => items.iter().map(|item| self.schema(item)).collect(),
            Value::Object(keywords) => Value::Object(
                keywords
                    .iter()
                    .map(|(key, value)| (key.clone(), self.keyword(key, value)))
                    .collect(),
            ),
            other => other.clone(),
        }
    }

    fn keyword(&mut self, key: &str, value: &Value) -> Value {
        match (key, value) {
            ("pattern", Value::String(text)) => {
                let placeholder = format!("danube-pattern-{}", self.patterns.len());
                self.patterns.insert(placeholder.clone(), text.clone());
                placeholder.into()
            }
            ("$id" | "id", Value::String(id)) => rewrite_id(id).into(),
            ("$ref", Value::String(reference)) => rewrite_reference(reference).into(),
            ("patternProperties", Value::Object(schemas)) => {
                let mut translated = Map::new();
                for (pattern, schema) in schemas {
                    let mut pattern = name_pattern(pattern);
                    if translated.contains_key(&pattern) {
                        // Two spellings of one pattern: the suffix matches the empty string.
                        pattern = format!("{pattern}(?:{}){{0}}", translated.len());
                    }
                    translated.insert(pattern, self.schema(schema));
                }
                Value::Object(translated)
            }
            (_, Value::Object(schemas)) if NAME_MAPS.contains(&key) => Value::Object(
                schemas.iter().map(|(name, schema)| (name.clone(), self.schema(schema))).collect(),
            ),
            _ if DATA.contains(&key) => value.clone(),
            _ => self.schema(value),
        }
    }
}

fn name_pattern(pattern: &str) -> String {
    translate(pattern).unwrap_or_else(|_| pattern.to_owned())
}

/// Rewrites a `$ref` whose pointer passes through a `patternProperties` key, so that it uses the
/// key's Rust regex translation. Also percent-encodes the pointer, because schema generators write
/// names such as `List<Order>` unescaped.
fn rewrite_reference(reference: &str) -> String {
    let Some((uri, pointer)) = reference.split_once("#/") else { return reference.to_owned() };
    let mut rewritten = format!("{uri}#");
    // The name map or keyword that the previous step entered, if that step was a keyword.
    let mut keyword = None;
    for step in unescape_uri(pointer).split('/') {
        let text = match keyword {
            Some("patternProperties") => {
                escape(&name_pattern(&step.replace("~1", "/").replace("~0", "~")))
            }
            _ => step.to_owned(),
        };
        keyword = NAME_MAPS.into_iter().find(|map| keyword.is_none() && *map == step);
        rewritten.push('/');
        rewritten.push_str(&percent_encode(&text, "-._~$"));
    }
    rewritten
}

/// Turns a schema `$id` into a valid base URI. A fragment after its path becomes part of the path.
fn rewrite_id(id: &str) -> String {
    let (before, rest) = id.strip_prefix('#').map_or(("", id), |anchor| ("#", anchor));
    let (rest, after) = rest.strip_suffix('#').map_or((rest, ""), |base| (base, "#"));
    format!("{before}{}{after}", percent_encode(rest, "-._~:/?[]@!$&'()*+,;=%"))
}

/// Percent-encodes every byte of `text` except letters, digits and the characters in `kept`.
fn percent_encode(text: &str, kept: &str) -> String {
    let encode = |byte: u8| {
        if byte.is_ascii_alphanumeric() || kept.as_bytes().contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    text.bytes().map(encode).collect()
}

struct PatternKeyword(Pattern);

impl Keyword for PatternKeyword {
    fn validate<'i>(&self, instance: &'i Value) -> Result<(), ValidationError<'i>> {
        if self.is_valid(instance) {
            return Ok(());
        }
        let shown = excerpt(&instance.to_string());
        let pattern = excerpt(&self.0.text);
        Err(ValidationError::custom(format!("{shown} does not match \"{pattern}\"")))
    }

    fn is_valid(&self, instance: &Value) -> bool {
        // `cost` has already refused a payload for which the steps run out.
        instance.as_str().is_none_or(|text| self.0.is_match(text, &mut { u64::MAX }) == Some(true))
    }
}

/// Serves the validator the referenced documents already loaded from the registry, so that it
/// fetches nothing.
struct RegistryRetriever(Arc<BTreeMap<String, Value>>);

impl jsonschema::Retrieve for RegistryRetriever {
    fn retrieve(
        &self,
        uri: &jsonschema::Uri<String>,
    ) -> Result<Value, Box<dyn std::error::Error + Send + Sync>> {
        let wanted = uri.as_str();
        let found = self.0.get(wanted).or_else(|| {
            // A relative name was made absolute by the validator.
            self.0
                .iter()
                .find(|(name, _)| wanted.ends_with(&format!("/{name}")))
                .map(|(_, value)| value)
        });
        found.cloned().ok_or_else(|| format!("`{wanted}` is not in the registry").into())
    }
}
