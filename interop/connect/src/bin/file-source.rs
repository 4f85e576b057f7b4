//! A source connector that follows a text file and publishes each line at least once.

use async_trait::async_trait;
use danube_connect_core::{
    ConnectorConfig, ConnectorResult, Offset, ProducerConfig, SourceConnector, SourceEnvelope,
    SourceRecord, SourceRuntime,
};
use danube_connect_interop::{Config, Line, file_error, process, read_file, write_file};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::process::ExitCode;

/// The longest line, with its line feed.
const LINE_BYTES: u64 = 64 * 1024;

struct FileSource {
    config: Config,
    /// Only `commit` advances it, because the framework drops a batch that it fails to publish.
    position: u64,
}

impl FileSource {
    /// Returns the next complete lines. A bad line is an error once it is the first.
    fn read_lines(&self) -> io::Result<Vec<Line>> {
        let mut input = BufReader::new(File::open(&self.config.input)?);
        let mut lines = Vec::new();
        let mut position = self.position;
        if input.get_ref().metadata()?.len() < position {
            return Err(io::Error::other("the file is shorter than the checkpoint"));
        }
        input.seek(SeekFrom::Start(position))?;
        while lines.len() < self.config.framework.processing.batch_size {
            match read_line(&mut input) {
                Ok(Some(text)) => {
                    let line = Line { position, text };
                    position = end_of(&line);
                    lines.push(line);
                }
                Err(error) if lines.is_empty() => {
                    return Err(io::Error::other(format!("the line at byte {position}: {error}")));
                }
                Ok(None) | Err(_) => break,
            }
        }
        Ok(lines)
    }
}

/// Returns `None` if the line has no line feed yet.
fn read_line(input: &mut impl BufRead) -> io::Result<Option<String>> {
    let mut bytes = Vec::new();
    let length = input.take(LINE_BYTES).read_until(b'\n', &mut bytes)? as u64;
    match bytes.pop() {
        Some(b'\n') => String::from_utf8(bytes).map(Some).map_err(io::Error::other),
        _ if length == LINE_BYTES => Err(io::Error::other(format!("over {LINE_BYTES} bytes"))),
        _ => Ok(None),
    }
}

fn end_of(line: &Line) -> u64 {
    line.position + line.text.len() as u64 + 1
}

#[async_trait]
impl SourceConnector for FileSource {
    async fn initialize(&mut self, _: ConnectorConfig) -> ConnectorResult<()> {
        let path = &self.config.checkpoint;
        if let Some(text) = read_file(path)? {
            self.position = text.trim().parse().map_err(|error| file_error(path, error))?;
        }
        Ok(())
    }

    async fn producer_configs(&self) -> ConnectorResult<Vec<ProducerConfig>> {
        Ok(vec![ProducerConfig::new(&self.config.topic, self.config.partitions, true)])
    }

    async fn poll(&mut self) -> ConnectorResult<Vec<SourceEnvelope>> {
        let lines = self.read_lines().map_err(|error| file_error(&self.config.input, error))?;
        let envelopes = lines.iter().map(|line| {
            let record = SourceRecord::from_json(&self.config.topic, line)?;
            Ok(SourceEnvelope::with_offset(record, Offset::new("input", end_of(line))))
        });
        envelopes.collect()
    }

    async fn commit(&mut self, offsets: Vec<Offset>) -> ConnectorResult<()> {
        // Advance first: a checkpoint that cannot be written must not repeat the batch without end.
        self.position = offsets.last().map_or(self.position, |offset| offset.value);
        Ok(write_file(&self.config.checkpoint, &self.position.to_string())?)
    }
}

fn main() -> ExitCode {
    process::main(async |config: Config| {
        let framework = config.framework.clone();
        SourceRuntime::new(FileSource { config, position: 0 }, framework).await?.run().await
    })
}
