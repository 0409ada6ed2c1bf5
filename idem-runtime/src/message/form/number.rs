//! Encodes the numbers of `serde_json`, which arrive as text if any crate in the program enables its feature
//! `arbitrary_precision`.

use crate::message::form::writer::{Writer, tag};

/// The struct name under which `serde_json` passes a number's text to serializers.
pub(crate) const NAME: &str = "$serde_json::private::Number";

/// Writes a number that arrived as text. If it fits an integer or a float without loss, it gets the same encoding as
/// without `arbitrary_precision`. Otherwise all its digits are written.
pub(crate) fn write(mut writer: Writer<'_>, text: &str) {
    if let Ok(number) = text.parse::<u64>() {
        return writer.integer("u64", false, number.into());
    }
    // Do not encode `-0` as an integer, because without `arbitrary_precision`, `serde_json` reads it as a float.
    if text != "-0"
        && let Ok(number) = text.parse::<i64>()
    {
        return writer.integer("i64", true, number.unsigned_abs().into());
    }
    let digits = digits(text);
    if let Ok(float) = text.parse::<f64>()
        && digits.is_some()
        && digits == self::digits(&format!("{float:e}"))
    {
        return writer.float("f64", float);
    }
    writer.long(tag::DIGITS, digits.unwrap_or_else(|| text.to_owned()).as_bytes());
}

/// Normalises a number, so that all its spellings are equal: `1.50` and `15e-1` both become `15e-1`. Returns `None` if
/// the text is not a number, or the exponent overflows.
fn digits(text: &str) -> Option<String> {
    let (sign, text) = match text.strip_prefix('-') {
        Some(text) => ("-", text),
        None => ("", text),
    };
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all = format!("{whole}{fraction}");
    if !all.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }

    // Drop the decimal point and the trailing zeros, and adjust the exponent for both.
    let significant = all.trim_end_matches('0');
    let places = i64::try_from(fraction.len()).ok()?;
    let zeros = i64::try_from(all.len() - significant.len()).ok()?;
    let exponent = exponent.parse::<i64>().ok()?;
    let exponent = exponent.checked_sub(places)?.checked_add(zeros)?;
    match significant.trim_start_matches('0') {
        "" => Some(format!("{sign}0")),
        digits => Some(format!("{sign}{digits}e{exponent}")),
    }
}
