//! Converts Avro decimals between text and their unscaled value in big-endian two's complement,
//! without rounding.

use crate::avro::Decimal;
use crate::avro::datum::read_long;
use crate::avro::encode::write_long;
use num_bigint::{BigInt, Sign};
use serde_json::Value;

/// Maximum number of digits, and maximum scale, of a decimal. Conversion time is quadratic in the
/// length.
pub(super) const DIGITS_MAX: u64 = 1_000;
/// Maximum size in bytes of a decimal that is converted to or from text.
pub(super) const LEN_MAX: usize = 512;
/// Maximum number of decimal digits that a JSON number, read as a double, is certain to preserve.
const DOUBLE_DIGITS_MAX: usize = 15;

/// A parsed decimal number, whose magnitude is `digits` × 10^(-`scale`).
struct ParsedDecimal {
    is_negative: bool,
    /// Decimal digits without leading zeros; empty for zero.
    digits: String,
    scale: i64,
}

impl ParsedDecimal {
    fn of(value: &Value) -> Result<Option<ParsedDecimal>, String> {
        let number = match value {
            Value::String(text) => return Ok(ParsedDecimal::of_text(text.trim_matches(' '))),
            Value::Number(number) => number,
            _ => return Ok(None),
        };
        let text = number.to_string();
        let parsed = ParsedDecimal::of_text(text.strip_suffix(".0").unwrap_or(&text));
        let is_inexact = |parsed: &ParsedDecimal| {
            parsed.digits.len() as i64 - parsed.scale.min(0) > DOUBLE_DIGITS_MAX as i64
        };
        if number.is_f64() && parsed.as_ref().is_some_and(is_inexact) {
            return Err(
                "has more digits than a JSON number keeps exactly; write it as a string".into()
            );
        }
        Ok(parsed)
    }

    fn of_text(text: &str) -> Option<ParsedDecimal> {
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let (mantissa, exponent) = match unsigned.split_once(['e', 'E']) {
            Some((mantissa, exponent)) => (mantissa, exponent.parse::<i32>().ok()?),
            None => (unsigned, 0),
        };
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let digits = [whole, fraction].concat();
        if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        Some(ParsedDecimal {
            is_negative: text.starts_with('-'),
            digits: digits.trim_start_matches('0').to_owned(),
            scale: fraction.len() as i64 - i64::from(exponent),
        })
    }

    /// Returns the unscaled value at `scale`. Fails if that needs rounding or more than `precision`
    /// digits.
    fn unscaled(&self, scale: i64, precision: u64) -> Result<BigInt, String> {
        let significant = self.digits.trim_end_matches('0');
        if significant.is_empty() {
            return Ok(BigInt::ZERO);
        }
        let zeros = (self.digits.len() - significant.len()) as i64 + scale - self.scale;
        let zeros = usize::try_from(zeros)
            .map_err(|_| format!("has more than {scale} digits after the point"))?;
        let precision = precision.min(DIGITS_MAX);
        if (significant.len() + zeros) as u64 > precision {
            return Err(format!("does not fit a precision of {precision} digits at scale {scale}"));
        }
        let digits =
            significant.bytes().map(|byte| byte - b'0').chain(std::iter::repeat_n(0, zeros));
        let sign = if self.is_negative { Sign::Minus } else { Sign::Plus };
        Ok(BigInt::from_radix_be(sign, &digits.collect::<Vec<u8>>(), 10).expect("decimal digits"))
    }
}

/// Encodes a JSON decimal as its unscaled value in big-endian two's complement, sign-extended to
/// `size` bytes if that is given. Returns `Ok(None)` if `value` is not a number.
pub(super) fn encode(
    value: &Value,
    of: Decimal,
    size: Option<usize>,
) -> Result<Option<Vec<u8>>, String> {
    let Some(parsed) = ParsedDecimal::of(value)? else { return Ok(None) };
    let unscaled = parsed.unscaled(of.scale.cast_signed(), of.precision)?;
    let bytes = unscaled.to_signed_bytes_be();
    let size = size.unwrap_or(bytes.len());
    let padding =
        size.checked_sub(bytes.len()).ok_or_else(|| format!("does not fit {size} bytes"))?;
    let fill = if unscaled.sign() == Sign::Minus { 0xFF } else { 0 };
    Ok(Some(std::iter::repeat_n(fill, padding).chain(bytes).collect()))
}

/// Encodes `value` as a `big-decimal`: the unscaled value as Avro bytes, then the scale as an Avro
/// int. `Ok(None)` means that `value` is not a number.
pub(super) fn encode_big(value: &Value) -> Result<Option<Vec<u8>>, String> {
    let Some(parsed) = ParsedDecimal::of(value)? else { return Ok(None) };
    if parsed.scale.unsigned_abs() > DIGITS_MAX {
        return Err(format!("has a scale beyond {DIGITS_MAX}"));
    }
    let unscaled = parsed.unscaled(parsed.scale, DIGITS_MAX)?.to_signed_bytes_be();
    let mut bytes = Vec::new();
    write_long(&mut bytes, unscaled.len() as i64);
    bytes.extend(unscaled);
    write_long(&mut bytes, parsed.scale);
    Ok(Some(bytes))
}

/// Returns whether the unscaled value in `bytes` is within the decimal's precision.
pub(super) fn fits(bytes: &[u8], of: Decimal) -> bool {
    show(bytes, 0).is_some_and(|text| text.trim_start_matches('-').len() as u64 <= of.precision)
}

pub(super) fn show(bytes: &[u8], scale: i64) -> Option<String> {
    if bytes.len() > LEN_MAX || scale.unsigned_abs() > DIGITS_MAX {
        return None;
    }
    let unscaled = BigInt::from_signed_bytes_be(bytes);
    let Ok(scale @ 1..) = usize::try_from(scale) else {
        return Some(if scale == 0 {
            unscaled.to_string()
        } else {
            format!("{unscaled}E{}", -scale)
        });
    };
    let digits = format!("{:0>1$}", unscaled.magnitude().to_string(), scale + 1);
    let (whole, fraction) = digits.split_at(digits.len() - scale);
    Some(format!("{}{whole}.{fraction}", if unscaled.sign() == Sign::Minus { "-" } else { "" }))
}

pub(super) fn show_big(mut bytes: &[u8]) -> Option<String> {
    let len = usize::try_from(read_long(&mut bytes).ok()?).ok()?;
    let (unscaled, mut rest) = bytes.split_at_checked(len)?;
    let scale = read_long(&mut rest).ok()?;
    show(unscaled, scale).filter(|_| rest.is_empty())
}
