//! Reads text files that were saved as UTF-16, as Windows PowerShell and Notepad write them.

/// Returns the content of a file as UTF-8 if it is UTF-16 with a byte order mark, and otherwise
/// unchanged.
pub fn utf16_to_utf8(content: Vec<u8>) -> Vec<u8> {
    let unit = match content.as_slice() {
        [0xFF, 0xFE, ..] => u16::from_le_bytes,
        [0xFE, 0xFF, ..] => u16::from_be_bytes,
        _ => return content,
    };
    let (pairs, []) = content[2..].as_chunks::<2>() else { return content };
    let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
    String::from_utf16(&units).map_or(content, String::into_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_marked_utf16_is_converted() {
        assert_eq!(utf16_to_utf8(b"\xFF\xFE{\0\xE9\0".into()), "{é".as_bytes());
        assert_eq!(utf16_to_utf8(b"\xFE\xFF\0{\0\xE9".into()), "{é".as_bytes());
        for unchanged in [&b"{}"[..], b"", b"\xFF\xFE{", b"\xFF\xFE\0\xD8"] {
            assert_eq!(utf16_to_utf8(unchanged.into()), unchanged);
        }
    }
}
