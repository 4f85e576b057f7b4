//! YAML, and JSON as a part of it, into trees of nodes.
//!
//! Reading takes bounded memory whatever the text is: aliases, which can multiply, are refused, and
//! nesting, entries, values and the parser's lookahead each have a limit.

use super::Problem;
use super::declare::OBJECTS_MAX;
use super::node::{Mark, Node, NodeValue};
use saphyr_parser::{BufferedInput, Event, Parser, ScalarStyle, Span};
use std::cell::Cell;
use std::sync::Arc;

/// Deepest nesting.
const DEPTH_MAX: usize = 32;
/// Keys and values in all files of a manifest.
pub(super) const NODES_MAX: usize = 1_000_000;
/// Punctuation characters that the parser may read before it yields the next value. It buffers all
/// tokens of a `[...]` or `{...}` that could turn out to be a key, at about 100 bytes each.
const LOOKAHEAD_MAX: usize = 400_000;

/// The documents of a file.
///
/// # Errors
/// [`Problem`] with the line, for text that is not YAML, for what manifests do not use of it, and
/// for text beyond a limit.
pub fn read(file: &str, text: &str) -> Result<Vec<Node>, Problem> {
    let Documents { nodes, cut_short } = read_within(file, text, &mut { NODES_MAX })?;
    cut_short.map_or(Ok(nodes), Err)
}

/// The documents of a file, as far as they were read.
pub(super) struct Documents {
    pub(super) nodes: Vec<Node>,
    /// The size limit at which reading stopped.
    pub(super) cut_short: Option<Problem>,
}

/// Reads up to `nodes_left` nodes, and subtracts those that it has read.
pub(super) fn read_within(
    file: &str,
    text: &str,
    nodes_left: &mut usize,
) -> Result<Documents, Problem> {
    let lookahead = Cell::new(0);
    let chars = with_document_start(text).into_iter().flat_map(str::chars).take_while(|c| {
        let begins_token = ",[]{}:?&*!\"'-".contains(*c);
        lookahead.set(lookahead.get() + usize::from(begins_token));
        lookahead.get() <= LOOKAHEAD_MAX
    });
    let mut reader = Reader {
        parser: Parser::new_from_iter(chars),
        file: file.into(),
        lookahead: &lookahead,
        line: 1,
        nodes_left,
        cut_short: None,
    };
    let mut nodes = Vec::new();
    while reader.cut_short.is_none() {
        match reader.next()? {
            (Event::StreamEnd, _) => break,
            (Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd, _)
            | (Event::Nothing, _) => {}
            (event, span) => nodes.push(reader.node(event, span, 0)?),
        }
    }
    Ok(Documents { nodes, cut_short: reader.cut_short })
}

/// Puts `--- ` before a text that is JSON. No key can follow that marker on its line, so the parser
/// does not buffer the whole document to see whether it is one.
fn with_document_start(text: &str) -> [&str; 3] {
    let is_blank = |line: &&str| matches!(line.trim_start().chars().next(), None | Some('#'));
    let skipped = text.split_inclusive('\n').take_while(is_blank).map(str::len).sum();
    let (comments, rest) = text.split_at(skipped);
    match rest.trim_start_matches(' ') {
        json if json.starts_with(['{', '[']) => [comments, "--- ", json],
        _ => [text, "", ""],
    }
}

struct Reader<'a, I: Iterator<Item = char> + 'a> {
    parser: Parser<'a, BufferedInput<I>>,
    file: Arc<str>,
    lookahead: &'a Cell<usize>,
    /// Where the last event ended.
    line: usize,
    nodes_left: &'a mut usize,
    cut_short: Option<Problem>,
}

impl<'a, I: Iterator<Item = char> + 'a> Reader<'a, I> {
    fn mark(&self, line: usize) -> Mark {
        Mark { file: Arc::clone(&self.file), line: u32::try_from(line).unwrap_or(u32::MAX) }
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
                let why = format!("this is not YAML: {}", error.info());
                Err(self.problem(error.marker().line(), why))
            }
            None => Ok((Event::StreamEnd, Span::default())),
        }
    }

    /// Returns whether reading goes on in a list or map that has `entries` so far.
    fn has_room(&mut self, line: usize, entries: usize) -> bool {
        if entries > OBJECTS_MAX && self.cut_short.is_none() {
            let why = format!("a list or map has more than {OBJECTS_MAX} entries; split it");
            self.cut_short = Some(self.problem(line, why));
        }
        self.cut_short.is_none()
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
                self.cut_short = Some(self.problem(line, why));
            }
        }
        let tagged = |tag: bool| match tag {
            true => Err(self.problem(line, "tags such as `!name` mean nothing here; leave it out")),
            false => Ok(()),
        };
        let value = match event {
            Event::Scalar(text, style, _, tag) => {
                tagged(tag.is_some())?;
                match style {
                    ScalarStyle::Plain if matches!(&*text, "" | "~" | "null" | "Null" | "NULL") => {
                        NodeValue::Null
                    }
                    ScalarStyle::Plain => NodeValue::Plain(text.into_owned()),
                    _ => NodeValue::Text(text.into_owned()),
                }
            }
            Event::SequenceStart(_, tag) => {
                tagged(tag.is_some())?;
                let mut nodes = Vec::new();
                while self.has_room(line, nodes.len()) {
                    match self.next()? {
                        (Event::SequenceEnd, _) => break,
                        (event, span) => nodes.push(self.node(event, span, depth + 1)?),
                    }
                }
                NodeValue::List(nodes)
            }
            Event::MappingStart(_, tag) => {
                tagged(tag.is_some())?;
                let mut pairs = Vec::new();
                while self.has_room(line, pairs.len()) {
                    let key = match self.next()? {
                        (Event::MappingEnd, _) => break,
                        (event, span) => self.node(event, span, depth + 1)?,
                    };
                    if self.cut_short.is_none() {
                        let (event, span) = self.next()?;
                        pairs.push((key, self.node(event, span, depth + 1)?));
                    }
                }
                NodeValue::Map(pairs)
            }
            Event::Alias(_) => {
                return Err(self.problem(line, "aliases are not taken; write the value out"));
            }
            _ => return Err(self.problem(line, "the document ends in the middle of a value")),
        };
        Ok(Node { at, value })
    }
}
