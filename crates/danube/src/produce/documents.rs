//! Splits JSON input into documents: a single one that may span lines, or a sequence as in JSON
//! Lines. Accepts any line ending, blank lines and a byte order mark.

use serde::de::IgnoredAny;

/// One JSON document of the input.
#[derive(Debug, PartialEq, Eq)]
pub struct Document<'a> {
    /// Number of the input line on which the document begins.
    pub line: u64,
    /// The document's JSON text. If it is the only one, surrounding white space is kept.
    pub text: &'a str,
}

/// Splits `content` into JSON documents, numbering lines from `first_line`. The error names the
/// invalid line.
pub fn split(content: &[u8], first_line: u64) -> Result<Vec<Document<'_>>, String> {
    let content = content.strip_prefix("\u{FEFF}".as_bytes()).unwrap_or(content);
    let text = std::str::from_utf8(content).map_err(|error| {
        let line = first_line + line_ends(&content[..error.valid_up_to()]);
        format!("line {line} is not UTF-8, so it is not JSON")
    })?;
    let mut documents = Vec::new();
    let mut stream = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    let mut line = first_line;
    let mut end = 0;
    while let Some(parsed) = stream.next() {
        let start = text.len() - text[end..].trim_ascii_start().len();
        let skipped = line_ends(&content[end..start]);
        line += skipped;
        if let Err(error) = parsed {
            // Parsed again on its own, so that the position is within the document.
            let error = serde_json::from_str::<IgnoredAny>(&text[start..]).err().unwrap_or(error);
            return Err(format!("line {line} is not JSON: {error}"));
        }
        if skipped == 0 && !documents.is_empty() {
            return Err(format!("line {line} is not JSON: it has more than one value"));
        }
        end = stream.byte_offset();
        documents.push(Document { line, text: &text[start..end] });
        line += line_ends(&content[start..end]);
    }
    if let [only] = documents.as_mut_slice() {
        only.text = text;
    }
    Ok(documents)
}

/// Counts the line endings (LF, CRLF or CR) in `bytes`.
fn line_ends(bytes: &[u8]) -> u64 {
    let ends = |at: &usize| {
        bytes[*at] == b'\n' || bytes[*at] == b'\r' && bytes.get(at + 1) != Some(&b'\n')
    };
    (0..bytes.len()).filter(ends).count() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(content: &str) -> Result<Vec<(u64, &str)>, String> {
        Ok(split(content.as_bytes(), 1)?.into_iter().map(|part| (part.line, part.text)).collect())
    }

    #[test]
    fn splits_documents_with_any_line_ending_or_byte_order_mark() {
        for end in ["\n", "\r\n", "\r"] {
            let content = ["\u{FEFF}[1]", "  ", "{", "}", "2", ""].join(end);
            let spanning = format!("{{{end}}}");
            assert_eq!(parts(&content), Ok(vec![(1, "[1]"), (3, spanning.as_str()), (5, "2")]));
        }
        assert_eq!(parts("\u{FEFF}{\n}\n"), Ok(vec![(1, "{\n}\n")]));
        assert_eq!(parts(" \t\n"), Ok(Vec::new()));
    }

    #[test]
    fn an_error_names_its_line() {
        for content in ["1\n\n{x}", "1\r\r2 3", "1\n2\nnot json"] {
            let error = parts(content).unwrap_err();
            assert!(error.starts_with("line 3 is not JSON"), "{content:?}: {error}");
        }
    }
}
