//! Parses YAML, including JSON, into node trees.
//!
//! Memory use is bounded: manifests may not use aliases, and nesting, entries, values and parser
//! lookahead are limited.

use super::Problem;
use super::declare::OBJECTS_MAX;
use super::node::{Node, NodeValue, SourceLocation};
use saphyr_parser::{BufferedInput, Event, Parser, ScalarStyle, Span};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum nesting depth of a YAML document.
const DEPTH_MAX: usize = 32;
/// Maximum total bytes that YAML anchors and aliases may copy in a configuration file.
const COPIED_BYTES_MAX: usize = 1 << 20;
/// Maximum number of keys and values across all files of a manifest.
pub(super) const NODES_MAX: usize = 1_000_000;
/// Maximum number of punctuation characters that the YAML parser may read before it yields the next
/// value. This bounds memory: the parser buffers all tokens of a `[...]` or `{...}` that could turn
/// out to be a key, at about 100 bytes each.
const LOOKAHEAD_MAX: usize = 400_000;

/// Parses the YAML documents of a manifest file.
///
/// # Errors
/// A [`Problem`] with the line number for invalid YAML, aliases, tags or an exceeded limit.
pub fn read(file: &str, text: &str) -> Result<Vec<Node>, Problem> {
    let Documents { nodes, limit_error } = read_within(file, text, &mut { NODES_MAX })?;
    limit_error.map_or(Ok(nodes), Err)
}

/// Parses the YAML documents of a configuration file. Unlike a manifest, it may use aliases and
/// standard tags such as `!!str`.
///
/// # Errors
/// A [`Problem`] with the line number for invalid YAML, a custom tag or an exceeded limit.
pub fn read_settings(text: &str) -> Result<Vec<Node>, Problem> {
    let anchors = Some(Anchors::default());
    let Documents { nodes, limit_error } = read_with("", text, &mut { NODES_MAX }, anchors)?;
    limit_error.map_or(Ok(nodes), Err)
}

/// The anchored YAML values that later aliases can refer to.
#[derive(Default)]
struct Anchors {
    by_id: BTreeMap<usize, Node>,
    copied_bytes: usize,
}

fn size_in_memory(node: &Node) -> usize {
    let inner = match &node.value {
        NodeValue::Null => 0,
        NodeValue::Plain(text) | NodeValue::Text(text) => text.len(),
        NodeValue::List(nodes) => nodes.iter().map(size_in_memory).sum(),
        NodeValue::Map(pairs) => {
            pairs.iter().map(|(key, value)| size_in_memory(key) + size_in_memory(value)).sum()
        }
    };
    size_of::<Node>() + inner
}

/// The YAML documents of a file, which are incomplete if a size limit stopped the parser.
pub(super) struct Documents {
    pub(super) nodes: Vec<Node>,
    /// The error for the size limit that stopped the parser; `None` if the whole file was read.
    pub(super) limit_error: Option<Problem>,
}

/// Parses a manifest file within a budget of `nodes_left` YAML nodes, and subtracts the nodes read
/// from that budget.
pub(super) fn read_within(
    file: &str,
    text: &str,
    nodes_left: &mut usize,
) -> Result<Documents, Problem> {
    read_with(file, text, nodes_left, None)
}

fn read_with(
    file: &str,
    text: &str,
    nodes_left: &mut usize,
    anchors: Option<Anchors>,
) -> Result<Documents, Problem> {
    let text = text.trim_start_matches('\u{FEFF}');
    let lookahead = Cell::new(0);
    let chars = with_document_start(text).into_iter().flat_map(str::chars).take_while(|c| {
        let begins_token = ",[]{}:?&*!\"'-".contains(*c);
        lookahead.set(lookahead.get() + usize::from(begins_token));
        lookahead.get() <= LOOKAHEAD_MAX
    });
    let mut reader = Reader {
        parser: Parser::new_from_iter(chars),
        file: file.into(),
        text,
        lookahead: &lookahead,
        line: 1,
        nodes_left,
        limit_error: None,
        anchors,
    };
    let mut nodes = Vec::new();
    while reader.limit_error.is_none() {
        match reader.next()? {
            (Event::StreamEnd, _) => break,
            (Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd, _)
            | (Event::Nothing, _) => {}
            (event, span) => nodes.push(reader.node(event, span, 0)?),
        }
    }
    Ok(Documents { nodes, limit_error: reader.limit_error })
}

/// Prepends the YAML document marker `--- ` if the text is JSON. No mapping key can follow that
/// marker on the same line, so the parser need not buffer the whole document to rule out a key.
fn with_document_start(text: &str) -> [&str; 3] {
    let is_blank = |line: &&str| matches!(line.trim_start().chars().next(), None | Some('#'));
    let skipped = text.split_inclusive('\n').take_while(is_blank).map(str::len).sum();
    let (comments, rest) = text.split_at(skipped);
    match rest.trim_start_matches(' ') {
        json if json.starts_with(['{', '[']) => [comments, "--- ", json],
        _ => [text, "", ""],
    }
}

/// Looks for copy-and-paste artefacts in invalid YAML: a code fence or a no-break space. Returns a
/// hint to append to the error message.
fn pasting_mistake(text: &str) -> Option<String> {
    text.lines().zip(1_usize..).find_map(|(line, number)| {
        if line.starts_with("```") {
            return Some(format!(" (remove the Markdown code fence on line {number})"));
        }
        let is_syntax =
            line.contains(":\u{a0}") || line.trim_start_matches([' ', '-']).starts_with('\u{a0}');
        is_syntax.then(|| format!(" (replace the no-break space on line {number} with a space)"))
    })
}

struct Reader<'a, I: Iterator<Item = char> + 'a> {
    parser: Parser<'a, BufferedInput<I>>,
    file: Arc<str>,
    text: &'a str,
    lookahead: &'a Cell<usize>,
    /// Line on which the last parser event ended.
    line: usize,
    nodes_left: &'a mut usize,
    /// The YAML anchors seen so far; `None` for manifests, which may not use aliases or tags.
    anchors: Option<Anchors>,
    limit_error: Option<Problem>,
}

impl<'a, I: Iterator<Item = char> + 'a> Reader<'a, I> {
    fn mark(&self, line: usize) -> SourceLocation {
        SourceLocation {
            file: Arc::clone(&self.file),
            line: u32::try_from(line).unwrap_or(u32::MAX),
        }
    }

    fn problem(&self, line: usize, why: impl Into<String>) -> Problem {
        Problem { at: Some(self.mark(line)), entry: String::new(), why: why.into() }
    }

    fn next(&mut self) -> Result<(Event<'a>, Span), Problem> {
        let next = self.parser.next_event();
        if self.lookahead.replace(0) > LOOKAHEAD_MAX {
            let why = format!(
                "a single value has more than {LOOKAHEAD_MAX} punctuation characters; split it, or \
                 write it as indented YAML"
            );
            return Err(self.problem(self.line, why));
        }
        match next {
            Some(Ok((event, span))) => {
                self.line = span.end.line();
                Ok((event, span))
            }
            Some(Err(error)) => {
                let cause = pasting_mistake(self.text).unwrap_or_default();
                let why = format!("invalid YAML: {}{cause}", error.info());
                Err(self.problem(error.marker().line(), why))
            }
            None => Ok((Event::StreamEnd, Span::default())),
        }
    }

    /// Returns whether another entry may be read into a list or map that has `entries` so far.
    fn can_read_entry(&mut self, line: usize, entries: usize) -> bool {
        if entries > OBJECTS_MAX && self.limit_error.is_none() {
            let why = format!("a list or map has more than {OBJECTS_MAX} entries; split it");
            self.limit_error = Some(self.problem(line, why));
        }
        self.limit_error.is_none()
    }

    fn node(&mut self, event: Event<'a>, span: Span, depth: usize) -> Result<Node, Problem> {
        let line = span.start.line();
        let at = self.mark(line);
        if depth > DEPTH_MAX {
            return Err(self.problem(line, format!("nested deeper than {DEPTH_MAX} levels")));
        }
        match self.nodes_left.checked_sub(1) {
            Some(left) => *self.nodes_left = left,
            None => {
                let why = format!("more than {NODES_MAX} keys and values; split the manifest");
                self.limit_error = Some(self.problem(line, why));
            }
        }
        let (anchor, tag) = match &event {
            Event::Scalar(_, _, anchor, tag)
            | Event::SequenceStart(anchor, tag)
            | Event::MappingStart(anchor, tag) => (*anchor, tag.as_deref()),
            _ => (0, None),
        };
        if tag.is_some_and(|tag| self.anchors.is_none() || !tag.is_yaml_core_schema()) {
            return Err(
                self.problem(line, "YAML tags such as `!name` are not supported; remove the tag")
            );
        }
        let is_text = tag.is_some_and(|tag| tag.suffix == "str");
        let is_alias = matches!(event, Event::Alias(_));
        let value = match event {
            Event::Scalar(text, ..) if is_text => NodeValue::Text(text.into_owned()),
            Event::Scalar(text, style, ..) => match style {
                ScalarStyle::Plain if matches!(&*text, "" | "~" | "null" | "Null" | "NULL") => {
                    NodeValue::Null
                }
                ScalarStyle::Plain => NodeValue::Plain(text.into_owned()),
                _ => NodeValue::Text(text.into_owned()),
            },
            Event::SequenceStart(..) => {
                let mut nodes = Vec::new();
                while self.can_read_entry(line, nodes.len()) {
                    match self.next()? {
                        (Event::SequenceEnd, _) => break,
                        (event, span) => nodes.push(self.node(event, span, depth + 1)?),
                    }
                }
                NodeValue::List(nodes)
            }
            Event::MappingStart(..) => {
                let mut pairs = Vec::new();
                while self.can_read_entry(line, pairs.len()) {
                    let key = match self.next()? {
                        (Event::MappingEnd, _) => break,
                        (event, span) => self.node(event, span, depth + 1)?,
                    };
                    if self.limit_error.is_none() {
                        let (event, span) = self.next()?;
                        pairs.push((key, self.node(event, span, depth + 1)?));
                    }
                }
                NodeValue::Map(pairs)
            }
            Event::Alias(id) => {
                match self.anchors.as_ref().and_then(|anchors| anchors.by_id.get(&id)) {
                    Some(node) => node.value.clone(),
                    None => {
                        return Err(self.problem(
                            line,
                            "YAML aliases are not supported; repeat the value instead",
                        ));
                    }
                }
            }
            _ => return Err(self.problem(line, "the document ends in the middle of a value")),
        };
        let node = Node { at, value };
        // The parser numbers anchors from 1.
        if let Some(anchors) = self.anchors.as_mut().filter(|_| is_alias || anchor > 0) {
            anchors.copied_bytes += size_in_memory(&node);
            if anchors.copied_bytes > COPIED_BYTES_MAX {
                let why = format!("aliases copy more than {COPIED_BYTES_MAX} bytes; use fewer");
                return Err(self.problem(line, why));
            }
            if anchor > 0 {
                anchors.by_id.insert(anchor, node.clone());
            }
        }
        Ok(node)
    }
}
