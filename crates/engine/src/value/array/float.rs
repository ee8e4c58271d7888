//! Determines which array elements Redis would store as doubles. This is visible in sums: such an element contributes
//! the value of the double, and any other the value parsed from its text.

/// Redis never stores a longer string as a double.
const TEXT_MAX: usize = 40;
/// A number with more decimals, or more trailing zeroes, would be formatted with an exponent.
const DECIMALS_MAX: usize = 6;
const ZEROES_MAX: usize = 7;

/// The double that Redis would store for `text`: the parsed value with its lowest two bits cleared, provided that it
/// formats back to `text`.
pub(crate) fn double(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok().filter(|text| text.len() <= TEXT_MAX)?;
    let digits = text.strip_prefix('-').unwrap_or(text);
    let (whole, decimals) = digits.split_once('.')?;
    if !whole.bytes().chain(decimals.bytes()).all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let value = f64::from_bits(text.parse::<f64>().ok()?.to_bits() & !3);
    let shown = value.to_string();
    let is_plain = match shown.split_once('.') {
        Some(_) => {
            let significant = (whole.len() + decimals.len())
                - digits
                    .bytes()
                    .take_while(|byte| matches!(byte, b'0' | b'.'))
                    .filter(|byte| *byte == b'0')
                    .count();
            decimals.len() <= DECIMALS_MAX || (significant as i32 - 1 - decimals.len() as i32).abs() < 4
        }
        None => whole.bytes().rev().take_while(|byte| *byte == b'0').count() <= ZEROES_MAX,
    };
    let is_same = shown == text || text.strip_suffix(".0") == Some(&shown);
    (is_same && is_plain).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_that_round_trips_is_stored_as_a_double() {
        for (text, kept) in [
            ("20.5", Some(20.5)),
            ("1.0", Some(1.0)),
            ("-0.0", Some(-0.0)),
            ("0.001953125", Some(0.001953125)),
            ("0.0009765625", None),
            ("0.1", None),
            ("1.50", None),
            ("01.5", None),
            (".5", None),
            ("5.", None),
            ("1e3", None),
            ("1", None),
            ("1.5.5", None),
            ("0.00000095367431640625", None),
            ("100000000.0", None),
            ("10000000.0", Some(1e7)),
        ] {
            assert_eq!(double(text.as_bytes()).map(f64::to_bits), kept.map(f64::to_bits), "{text}");
        }
    }
}
