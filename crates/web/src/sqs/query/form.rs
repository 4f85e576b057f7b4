//! Parses the form-encoded parameters of a Query request into those of the JSON protocol.
//!
//! A name is a path such as `MessageAttribute.1.Value.DataType`, in which a number selects an item
//! of a list or map. Numbers only order the items: they may have gaps, and a single item needs
//! none.

use super::{COLLECTIONS, Collection};
use crate::sqs::error::{ErrorCode, SqsError, invalid, missing};
use crate::sqs::params::Params;
use percent_encoding::percent_decode;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// Maximum number of parameters of a Query request. The largest valid batch has about 400.
pub(super) const QUERY_PARAMETERS_MAX: usize = 1_024;
/// Maximum length of a parameter's name in bytes, as it is sent.
pub(super) const QUERY_NAME_LEN_MAX: usize = 256;
/// Maximum number of dot-separated parts of a parameter's name.
pub(super) const QUERY_NAME_PARTS_MAX: usize = 8;

#[derive(Debug)]
pub(in crate::sqs) struct QueryRequest {
    pub action: String,
    pub params: Params,
}

/// A node in the tree of dotted parameter names. It holds the parameters with one common prefix.
#[derive(Default)]
struct Node {
    text: Option<String>,
    children: BTreeMap<String, Node>,
}

/// Parses the parameters in a request's URL and body. A `path` other than `/` names the queue,
/// unless there is a parameter `QueueUrl`.
pub(in crate::sqs) fn parse(
    path: &str,
    url_query: &str,
    body: &[u8],
) -> Result<QueryRequest, SqsError> {
    let mut root = Node::default();
    let pairs = [url_query.as_bytes(), body]
        .into_iter()
        .flat_map(|form| form.split(|byte| *byte == b'&'))
        .filter(|pair| !pair.is_empty());
    for (index, pair) in pairs.enumerate() {
        if index == QUERY_PARAMETERS_MAX {
            return Err(malformed(format!(
                "the request has more than {QUERY_PARAMETERS_MAX} parameters"
            )));
        }
        root.insert(pair)?;
    }
    let action = root.children.remove("Action").and_then(|action| action.text);
    let action = action.filter(|action| !action.is_empty()).ok_or_else(|| {
        ErrorCode::MissingAction.because("an SQS request needs the parameter `Action`")
    })?;
    let mut fields = root.into_fields()?;
    if action == "CreateQueue"
        && let Some(tags) = fields.remove("Tags")
    {
        fields.insert("tags".to_owned(), tags);
    }
    if path != "/" {
        fields.entry("QueueUrl").or_insert_with(|| path.into());
    }
    Ok(QueryRequest { action, params: Params(fields) })
}

fn malformed(message: String) -> SqsError {
    ErrorCode::MalformedQueryString.because(message)
}

/// Decodes a name or value. Returns `None` if it is not UTF-8, where a form library would replace
/// bytes and so corrupt a message.
fn decode(encoded: &[u8]) -> Option<String> {
    let mut decoded = Vec::with_capacity(encoded.len());
    for (index, word) in encoded.split(|byte| *byte == b'+').enumerate() {
        if index > 0 {
            decoded.push(b' ');
        }
        decoded.extend(percent_decode(word));
    }
    String::from_utf8(decoded).ok()
}

impl Node {
    fn insert(&mut self, pair: &[u8]) -> Result<(), SqsError> {
        let mut sides = pair.splitn(2, |byte| *byte == b'=');
        let name = sides.next().unwrap_or_default();
        if name.len() > QUERY_NAME_LEN_MAX {
            return Err(malformed(format!(
                "the name of a parameter is longer than {QUERY_NAME_LEN_MAX} bytes"
            )));
        }
        let name = decode(name)
            .ok_or_else(|| malformed("the name of a parameter is not UTF-8".to_owned()))?;
        if name.split('.').count() > QUERY_NAME_PARTS_MAX {
            return Err(malformed(format!("`{name}` has more than {QUERY_NAME_PARTS_MAX} parts")));
        }
        let text = decode(sides.next().unwrap_or_default())
            .ok_or_else(|| malformed(format!("the value of `{name}` is not UTF-8")))?;
        let node =
            name.split('.').fold(self, |node, part| node.children.entry(part.into()).or_default());
        if node.text.as_ref().is_some_and(|earlier| *earlier != text) {
            return Err(malformed(format!("`{name}` is given twice, with different values")));
        }
        node.text = Some(text);
        Ok(())
    }

    fn into_value(self) -> Result<Value, SqsError> {
        if self.children.is_empty() {
            return Ok(self.text.unwrap_or_default().into());
        }
        self.into_fields().map(Value::Object)
    }

    fn into_fields(self) -> Result<Map<String, Value>, SqsError> {
        let mut fields = Map::new();
        for (name, node) in self.children {
            // `QueueUrl` names a list item only in responses. In a request it is a plain parameter.
            let collection = COLLECTIONS.iter().find(|of| of.item == name && name != "QueueUrl");
            if let Some(collection) = collection {
                fields.insert(collection.member.to_owned(), node.into_collection(collection)?);
            } else if !COLLECTIONS.iter().any(|of| of.member == name) {
                fields.insert(name, node.into_value()?);
            } else if !node.children.is_empty() || node.text.is_some_and(|text| !text.is_empty()) {
                // A Query request may use the JSON protocol's name for a collection only if the
                // collection is empty, as in botocore's `Entries=`.
                return Err(malformed(format!(
                    "`{name}` is not a parameter of the Query protocol; number each item, as in \
                     `AttributeName.1`"
                )));
            }
        }
        Ok(fields)
    }

    fn into_collection(self, collection: &Collection) -> Result<Value, SqsError> {
        let items = self.into_items();
        let Some(key_field) = collection.key else {
            return items.into_iter().map(Node::into_value).collect();
        };
        let item_name = collection.item;
        let mut entries = Map::new();
        for mut item in items {
            let key = item.children.remove(key_field).and_then(|key| key.text);
            let key = key.ok_or_else(|| missing(&format!("{item_name}.N.{key_field}")))?;
            let value = item.children.remove("Value");
            let value = value.ok_or_else(|| missing(&format!("{item_name}.N.Value")))?;
            if entries.contains_key(&key) {
                return Err(invalid(format!("two items of `{item_name}` have the key `{key}`")));
            }
            entries.insert(key, value.into_value()?);
        }
        Ok(Value::Object(entries))
    }

    /// Returns a collection's items, sorted by the numbers in their parameter names. Parameters
    /// without a number form the first item.
    fn into_items(self) -> Vec<Node> {
        let text = self.text.filter(|text| !text.is_empty());
        let mut unnumbered = Node { text, children: BTreeMap::new() };
        let mut numbered = Vec::new();
        for (name, node) in self.children {
            match name.parse::<u32>() {
                Ok(number) => numbered.push((number, node)),
                Err(_) => drop(unnumbered.children.insert(name, node)),
            }
        }
        numbered.sort_by_key(|(number, _)| *number);
        let has_unnumbered = unnumbered.text.is_some() || !unnumbered.children.is_empty();
        let first = has_unnumbered.then_some(unnumbered);
        first.into_iter().chain(numbered.into_iter().map(|(_, node)| node)).collect()
    }
}
