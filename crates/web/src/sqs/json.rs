//! Writes JSON strings faster than `serde_json`, which looks at one byte at a time.
//!
//! Invariant: the output is exactly that of `serde_json`.

use std::sync::LazyLock;

/// The number of bytes that are checked together.
const BLOCK_LEN: usize = 32;
/// The length to which escape sequences are padded. It fits the longest, such as `\u001f`, and can
/// be copied with one instruction.
const PADDED_LEN: usize = 8;

/// A lookup table of each byte's representation in a JSON string.
struct Escapes {
    padded: [[u8; PADDED_LEN]; 256],
    lens: [u8; 256],
}

static ESCAPES: LazyLock<Escapes> = LazyLock::new(|| {
    let mut escapes = Escapes { padded: [[0; PADDED_LEN]; 256], lens: [0; 256] };
    for byte in 0..=u8::MAX {
        let mut sequence = vec![byte];
        if needs_escape(byte) {
            let quoted = serde_json::to_vec(&char::from(byte)).expect("a character serializes");
            sequence = quoted[1..quoted.len() - 1].to_vec();
        }
        escapes.padded[usize::from(byte)][..sequence.len()].copy_from_slice(&sequence);
        escapes.lens[usize::from(byte)] = sequence.len() as u8;
    }
    escapes
});

fn needs_escape(byte: u8) -> bool {
    (byte < b' ') | (byte == b'"') | (byte == b'\\')
}

/// Appends `text`, which must be UTF-8, as a JSON string with its quotes.
pub(super) fn write_string(out: &mut Vec<u8>, text: &[u8]) {
    let mut buffer = [0; BLOCK_LEN * PADDED_LEN];
    out.push(b'"');
    let (blocks, rest) = text.as_chunks::<BLOCK_LEN>();
    for block in blocks {
        // The check has no early exit, so that the compiler vectorises it.
        if block.iter().fold(false, |found, byte| found | needs_escape(*byte)) {
            out.extend_from_slice(escape(block, &mut buffer));
        } else {
            out.extend_from_slice(block);
        }
    }
    out.extend_from_slice(escape(rest, &mut buffer));
    out.push(b'"');
}

/// Escapes at most one block. It does not branch on the bytes, because the processor cannot predict
/// where the quotes of a JSON body are.
#[inline]
fn escape<'a>(block: &[u8], buffer: &'a mut [u8; BLOCK_LEN * PADDED_LEN]) -> &'a [u8] {
    let escapes = &*ESCAPES;
    let mut len = 0;
    for &byte in block {
        buffer[len..len + PADDED_LEN].copy_from_slice(&escapes.padded[usize::from(byte)]);
        len += usize::from(escapes.lens[usize::from(byte)]);
    }
    &buffer[..len]
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn written(text: &str) -> Vec<u8> {
        let mut out = Vec::new();
        write_string(&mut out, text.as_bytes());
        out
    }

    #[test]
    fn each_character_is_written_as_by_serde_json_at_each_position_of_a_block() {
        for character in '\0'..='\u{ff}' {
            for before in 0..=BLOCK_LEN {
                let text = format!("{}{character}{}", "a".repeat(before), "#".repeat(BLOCK_LEN));
                assert_eq!(written(&text), serde_json::to_vec(&text).unwrap());
            }
        }
    }

    proptest! {
        #[test]
        fn any_text_is_written_as_by_serde_json(
            text in r#"([\x00-\x24]|["\\]{1,70}|["\\a-cé]{40}|[a-z]{40}|.){0,8}"#
        ) {
            prop_assert_eq!(written(&text), serde_json::to_vec(&text)?);
        }
    }
}
