//! Reads text files as editors and shells save them: UTF-8, or UTF-16 with a byte order mark.

use std::io;
use std::path::Path;

/// Reads a text file, without its byte order mark.
///
/// # Errors
/// Fails if the file cannot be read or is in another encoding.
pub fn read(path: &Path) -> io::Result<String> {
    decode(std::fs::read(path)?)
}

pub(crate) fn decode(content: Vec<u8>) -> io::Result<String> {
    let content = danube_schema::utf16_to_utf8(content);
    match std::str::from_utf8(&content) {
        Ok(text) => Ok(text.trim_start_matches('\u{FEFF}').to_owned()),
        Err(error) => {
            let line = content[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
            Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("line {line} is not valid UTF-8; save the file as UTF-8"),
            ))
        }
    }
}
