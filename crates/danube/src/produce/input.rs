//! Input of `danube produce`: a text, a file, or the lines of stdin.
//!
//! A text or file is fully encoded before anything is sent. Stdin is streamed with bounded memory.

use super::documents;
use crate::schema::Codec;
use bytes::Bytes;
use danube_commands::eprint_line;
use danube_commands::failure::Failure;
use std::collections::VecDeque;
use std::io::{BufRead, BufReader, IsTerminal, Read};
use std::path::PathBuf;
use tokio::sync::mpsc;

const BYTE_ORDER_MARK: &[u8] = "\u{FEFF}".as_bytes();
/// Size of the stdin read buffer, in bytes.
const BUFFER_LEN: usize = 64 << 10;
/// Maximum number of line batches queued for publishing.
const BATCHES_MAX: usize = 4;
/// Maximum line length in bytes; larger than any topic's message size limit.
const LINE_LEN_MAX: u64 = 64 << 20;

/// Flags that give the payload. Without them, each line of stdin is a message.
#[derive(Debug, clap::Args)]
#[group(id = "content", multiple = false)]
pub struct Content {
    /// The text to publish; JSON where an Avro or Protobuf schema encodes it
    #[arg(short, long, value_name = "TEXT", allow_negative_numbers = true)]
    message: Option<String>,
    /// The file to publish, as it is; with an Avro, Protobuf or JSON schema, each JSON document in
    /// it is a message. Without --message and --file, each line of standard input that is not empty
    /// is a message
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
}

/// A batch of input lines, each with its line number.
type LineBatch = VecDeque<(u64, Bytes)>;

/// A failure to read or encode the input.
#[derive(Debug)]
pub struct InputError {
    failure: Failure,
    /// The part of the input that the schema has refused.
    refused: Option<Vec<u8>>,
}

impl From<Failure> for InputError {
    fn from(failure: Failure) -> InputError {
        InputError { failure, refused: None }
    }
}

impl InputError {
    /// Returns the failure, which names an older schema version if that accepts the input.
    pub async fn explain(self, codec: Option<&Codec>) -> Failure {
        let InputError { mut failure, refused } = self;
        if let Some((codec, refused)) = codec.zip(refused)
            && let Some(version) = codec.older_version_for(&refused).await
        {
            failure.message = format!(
                "{}; it fits version {version}, which `--schema-version {version}` selects",
                failure.message
            );
        }
        failure
    }
}

/// The sequence of payloads to publish.
#[derive(Debug)]
pub enum Input {
    /// Payloads from `--message` or `--file`, repeated `count` times.
    Given {
        /// The payloads of one repetition; never empty.
        payloads: Vec<Bytes>,
        count: u64,
        /// Number of payloads returned so far, over all repetitions.
        taken: u64,
    },
    /// Payloads read line by line from stdin.
    Lines {
        /// Remaining lines of the current batch.
        batch: LineBatch,
        /// Further batches from the reader thread.
        batches: mpsc::Receiver<std::io::Result<LineBatch>>,
        /// Encodes or validates each line, if a schema is used.
        codec: Option<Codec>,
        /// Payloads of the last line that were not taken yet.
        ready: VecDeque<Bytes>,
        has_warned_of_cr: bool,
    },
}

impl Input {
    /// Loads the text or file, to be published `count` times, or waits for the first line of stdin.
    /// Empty input is a usage error.
    pub async fn open(content: &Content, count: u64) -> Result<Input, Failure> {
        let given = match (&content.message, &content.file) {
            (Some(text), _) => Bytes::from(text.clone()),
            (None, Some(path)) => std::fs::read(path).map(Bytes::from).map_err(|error| {
                Failure::usage(format!("file `{}` cannot be read: {error}", path.display())).help(
                    "give the path of a readable file, a text with --message, or neither of them \
                     to publish the lines of standard input",
                )
            })?,
            (None, None) => return Input::lines().await,
        };
        Ok(Input::Given { payloads: vec![given], count, taken: 0 })
    }

    /// Applies a schema: a text or file is encoded now, and stdin lines as they arrive.
    pub fn encoded(self, codec: &Codec) -> Result<Input, InputError> {
        Ok(match self {
            Input::Given { payloads, count, taken } => {
                Input::Given { payloads: encode_all(codec, payloads.concat())?, count, taken }
            }
            Input::Lines { batch, batches, ready, has_warned_of_cr, .. } => {
                Input::Lines { batch, batches, codec: Some(codec.clone()), ready, has_warned_of_cr }
            }
        })
    }

    async fn lines() -> Result<Input, Failure> {
        if std::io::stdin().is_terminal() {
            eprint_line!("each line is a message; press Ctrl-D to finish");
        }
        let (outgoing, mut batches) = mpsc::channel(BATCHES_MAX);
        // A detached thread, so that a blocked read does not delay process exit.
        let stdin = BufReader::with_capacity(BUFFER_LEN, std::io::stdin());
        std::thread::spawn(move || read(stdin, &outgoing));
        let first = batches.recv().await.transpose().map_err(|error| unreadable(&error))?;
        match first {
            Some(batch) => Ok(Input::Lines {
                batch,
                batches,
                codec: None,
                ready: VecDeque::new(),
                has_warned_of_cr: false,
            }),
            None => Err(Failure::usage("there is nothing to send: standard input has no line")
                .help(
                    "give a text with --message, a file with --file, or lines on standard input",
                )),
        }
    }

    /// Returns the total number of messages, or `None` for stdin.
    pub fn total(&self) -> Option<u64> {
        match self {
            Input::Given { payloads, count, .. } => {
                Some(count.saturating_mul(payloads.len() as u64))
            }
            Input::Lines { .. } => None,
        }
    }

    /// Returns the next payload, or `None` at the end. Cancel safe. Fails on a read error or a
    /// schema mismatch.
    pub async fn next(&mut self) -> Result<Option<Bytes>, InputError> {
        let total = self.total();
        match self {
            Input::Given { taken, .. } if Some(*taken) == total => Ok(None),
            Input::Given { payloads, taken, .. } => {
                let index = usize::try_from(*taken % payloads.len() as u64).unwrap_or_default();
                *taken += 1;
                Ok(Some(payloads[index].clone()))
            }
            Input::Lines { batch, batches, codec, ready, has_warned_of_cr } => loop {
                if let Some(payload) = ready.pop_front() {
                    return Ok(Some(payload));
                }
                if batch.is_empty() {
                    match batches.recv().await {
                        None => return Ok(None),
                        Some(next) => *batch = next.map_err(|error| unreadable(&error))?,
                    }
                }
                let Some((number, line)) = batch.pop_front() else { return Ok(None) };
                // A schema that takes JSON splits its input at any line end.
                let is_split = codec.as_ref().is_some_and(Codec::takes_json);
                if !*has_warned_of_cr && !is_split && line.contains(&b'\r') {
                    *has_warned_of_cr = true;
                    eprint_line!(
                        "warning: line {number} has a carriage return (CR), which does not end a \
                         line, so it is sent as one message; if the input has CR line ends, pipe \
                         it through `tr '\\r' '\\n'`"
                    );
                }
                let Some(codec) = codec else { return Ok(Some(line)) };
                *ready = payloads(codec, &line, number)?.into();
            },
        }
    }
}

fn unreadable(error: &std::io::Error) -> Failure {
    Failure::refused(format!("standard input cannot be read: {error}"))
}

/// Reads the lines of `input`. UTF-16, as Windows PowerShell saves it, is converted as a whole
/// first.
fn read(mut input: BufReader<impl Read>, outgoing: &mpsc::Sender<std::io::Result<LineBatch>>) {
    match input.fill_buf() {
        Ok([]) => return,
        Ok([0xFF, 0xFE, rest @ ..] | [0xFE, 0xFF, rest @ ..]) if rest.contains(&0) => {}
        _ => return read_lines(input, outgoing),
    }
    let mut text = Vec::new();
    let error = match input.take(LINE_LEN_MAX + 1).read_to_end(&mut text) {
        Ok(len) if len as u64 <= LINE_LEN_MAX => {
            let text = danube_schema::utf16_to_utf8(text);
            return read_lines(BufReader::new(text.as_slice()), outgoing);
        }
        Ok(_) => std::io::Error::other(format!(
            "it is UTF-16 of more than {LINE_LEN_MAX} bytes; convert it to UTF-8"
        )),
        Err(error) => error,
    };
    let _ = outgoing.blocking_send(Err(error));
}

/// Reads lines until EOF or until the receiver closes. Lines that are already buffered are sent as
/// one batch, without waiting for more.
fn read_lines(
    mut input: BufReader<impl Read>,
    outgoing: &mpsc::Sender<std::io::Result<LineBatch>>,
) {
    let mut batch = LineBatch::new();
    let mut follows_json = false;
    for number in 1.. {
        let mut line = Vec::new();
        match input.by_ref().take(LINE_LEN_MAX).read_until(b'\n', &mut line) {
            Ok(0) => break,
            Ok(_) => {}
            Err(error) => {
                let _ = outgoing.blocking_send(Err(error));
                return;
            }
        }
        if line.last() == Some(&b'\n') {
            line.pop();
            line.pop_if(|last| *last == b'\r');
        }
        if number == 1 && line.starts_with(BYTE_ORDER_MARK) {
            line.drain(..BYTE_ORDER_MARK.len());
        }
        // White space is a message in plain text, but not between JSON documents.
        let trimmed = line.trim_ascii();
        let is_blank = if follows_json { trimmed.is_empty() } else { line.is_empty() };
        if !is_blank {
            follows_json = matches!(trimmed, [b'{', .., b'}'] | [b'[', .., b']']);
            batch.push_back((number, line.into()));
        }
        let has_buffered_line = input.buffer().contains(&b'\n');
        if !batch.is_empty() && !has_buffered_line {
            // The receiver is dropped when publishing fails.
            if outgoing.blocking_send(Ok(std::mem::take(&mut batch))).is_err() {
                return;
            }
        }
    }
    if !batch.is_empty() {
        let _ = outgoing.blocking_send(Ok(batch));
    }
}

/// Returns the payloads of a whole text or file; there is at least one.
fn encode_all(codec: &Codec, content: Vec<u8>) -> Result<Vec<Bytes>, InputError> {
    let content = if codec.takes_json() { danube_schema::utf16_to_utf8(content) } else { content };
    match payloads(codec, &content, 1) {
        Ok(payloads) if payloads.is_empty() => {
            Err(Failure::usage("there is no line to send").into())
        }
        Ok(payloads) => Ok(payloads),
        Err(InputError { failure, refused }) => Err(InputError {
            failure: failure.help("nothing was sent; correct the input"),
            refused,
        }),
    }
}

/// Encodes or checks `content`, which begins on line `first_line` of the input.
fn payloads(codec: &Codec, content: &[u8], first_line: u64) -> Result<Vec<Bytes>, InputError> {
    let encode = |input: &[u8], line: u64| {
        let refused =
            |why| InputError { failure: Failure::usage(why), refused: Some(input.into()) };
        codec.encode(input, line).map_err(refused)
    };
    if !codec.takes_json() {
        return Ok(vec![encode(content, first_line)?]);
    }
    let documents = documents::split(content, first_line).map_err(Failure::usage)?;
    documents.iter().map(|document| encode(document.text.as_bytes(), document.line)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_non_empty_line_is_a_message() {
        let lines = |text: &[u8]| {
            let (outgoing, mut incoming) = mpsc::channel(100);
            read(BufReader::new(text), &outgoing);
            drop(outgoing);
            let batches = std::iter::from_fn(|| incoming.blocking_recv());
            batches.flat_map(|batch| batch.expect("memory can be read")).collect::<Vec<_>>()
        };
        let expected: [(u64, &[u8]); 5] =
            [(1, b"one"), (3, b"two"), (4, b"\xff"), (6, b" "), (7, b"last")];
        let expected = expected.map(|(number, line)| (number, Bytes::from(line)));
        assert_eq!(lines(b"one\r\n\ntwo\n\xff\n\n \nlast"), expected);
        for utf16 in [b"\xff\xfea\0\r\0\n\0\xe9\0", b"\xfe\xff\0a\0\r\0\n\0\xe9"] {
            assert_eq!(lines(utf16), [(1, Bytes::from("a")), (2, Bytes::from("é"))]);
        }
        assert!(lines(b"").is_empty() && lines(b"\n\n").is_empty());
    }
}
