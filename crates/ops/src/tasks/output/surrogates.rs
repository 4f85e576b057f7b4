//! Joins the halves of a UTF-16 surrogate pair that a worker has split between two chunks.
//!
//! A read may end between the two halves, and the console and MCP keep nothing but `last_event` for
//! the next read. So each unpaired first half is appended to the event's id, as `.HALF-PART` in
//! hexadecimal.

use std::collections::BTreeMap;
use std::fmt::Write as _;

/// The unpaired high surrogate with which each output part's text ends so far, by the part's name.
pub(super) type Halves = BTreeMap<String, u16>;

/// The text of a decoded chunk and, separately, the unpaired high surrogate at its end, if any.
pub(super) struct Decoded {
    pub(super) text: String,
    pub(super) half: Option<u16>,
}

/// Decodes a JSON string that follows the high surrogate `half`. Returns `None` for any other JSON
/// value, and if a surrogate has no partner.
pub(super) fn decode(half: Option<u16>, chunk: &str) -> Option<Decoded> {
    if let Some(half) = half {
        let rest = chunk.trim_start().strip_prefix('"')?;
        return decode(None, &format!("\"\\u{half:04x}{rest}"));
    }
    if let Ok(text) = serde_json::from_str::<String>(chunk) {
        return Some(Decoded { text, half: None });
    }
    let (start, digits) = chunk.trim_end().strip_suffix('"')?.rsplit_once("\\u")?;
    let half = parse_half(digits)?;
    let text = serde_json::from_str::<String>(&format!("{start}\"")).ok()?;
    Some(Decoded { text, half: Some(half) })
}

fn parse_half(digits: &str) -> Option<u16> {
    let unit = u16::from_str_radix(digits, 16).ok()?;
    (digits.len() == 4 && (0xd800..0xdc00).contains(&unit)).then_some(unit)
}

pub(super) fn append_to_id(id: &mut String, halves: &Halves) {
    for (part, half) in halves {
        let _ = write!(id, ".{half:04x}-");
        for byte in part.bytes() {
            let _ = write!(id, "{byte:02x}");
        }
    }
}

/// Removes and returns the surrogates that [`append_to_id`] has added to an event id. The rest of
/// the id stays, for the broker to check.
pub(super) fn take_from_id(id: &mut String) -> Halves {
    let mut halves = Halves::new();
    while let Some(dot) = id.rfind('.') {
        let Some((part, half)) = parse_suffix(&id[dot + 1..]) else { break };
        halves.insert(part, half);
        id.truncate(dot);
    }
    halves
}

fn parse_suffix(suffix: &str) -> Option<(String, u16)> {
    let (half, part) = suffix.split_once('-')?;
    let mut name = Vec::new();
    for start in (0..part.len()).step_by(2) {
        name.push(u8::from_str_radix(part.get(start..start + 2)?, 16).ok()?);
    }
    Some((String::from_utf8(name).ok()?, parse_half(half)?))
}
