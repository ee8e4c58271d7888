//! The additional `long double` operations that AROP needs: conversions, comparison, sums with infinities, and
//! `%.17Lg` formatting.

use std::cmp::Ordering;

use super::{Extended, FIVE_TO_13, Magnitude, round, scale};
use crate::number::{big::Big, write_general};

/// The number of significant digits that are written.
const DIGITS: usize = 17;

impl Extended {
    /// Converts a double exactly. Returns `None` for NaN.
    pub fn from_f64(value: f64) -> Option<Extended> {
        let negative = value.is_sign_negative();
        let bits = value.to_bits();
        let exponent = (bits >> 52 & 0x7ff) as i32;
        let fraction = bits & ((1 << 52) - 1);
        let size = match exponent {
            0x7ff if fraction != 0 => return None,
            0x7ff => Magnitude::Infinite,
            0 => round(u128::from(fraction), -1074, false),
            _ => round(u128::from(fraction | 1 << 52), exponent - 1075, false),
        };
        Some(Extended { negative, size })
    }

    /// The IEEE 754 sum, which is infinite on overflow. Returns `None` for opposite infinities.
    pub fn sum(self, other: Extended) -> Option<Extended> {
        match (self.is_infinite(), other.is_infinite()) {
            (true, true) => (self.negative == other.negative).then_some(self),
            (true, false) => Some(self),
            (false, true) => Some(other),
            // Only operands of the same sign can overflow.
            (false, false) => Some(
                self.checked_add(other)
                    .unwrap_or(Extended { negative: self.negative, size: Magnitude::Infinite }),
            ),
        }
    }

    /// The integer part, if it fits in an `i64`.
    pub fn truncated(self) -> Option<i64> {
        let Magnitude::Finite { mantissa, exponent } = self.size else { return None };
        let magnitude = match exponent {
            // The mantissa's highest bit is set, so the magnitude is at least 2^64.
            1.. => return None,
            _ => mantissa.checked_shr(exponent.unsigned_abs()).unwrap_or(0),
        };
        if self.negative { 0_i64.checked_sub_unsigned(magnitude) } else { i64::try_from(magnitude).ok() }
    }

    /// Appends it with 17 significant digits, as `%.17Lg`.
    pub fn write_general(self, buffer: &mut Vec<u8>) {
        let Magnitude::Finite { mantissa, exponent } = self.size else { return self.write(buffer) };
        if self.negative {
            buffer.push(b'-');
        }
        if mantissa == 0 {
            buffer.push(b'0');
            return;
        }
        // Compute all digits exactly: those of `mantissa * 2^exponent`, or for a negative exponent those of `mantissa *
        // 5^-exponent`, of which the last `-exponent` are decimal places.
        let mut whole = Big::new(mantissa);
        let decimals = if exponent >= 0 {
            whole.shift_left(exponent.unsigned_abs() as usize);
            0
        } else {
            let decimals = exponent.unsigned_abs();
            scale(&mut whole, decimals.into(), 13, FIVE_TO_13, 5, |whole, factor| {
                whole.multiply_add(factor, 0)
            });
            decimals as usize
        };
        let mut digits = whole.into_decimal();
        let mut order = digits.len() as i32 - 1 - decimals as i32;
        if round_digits(&mut digits) {
            order += 1;
        }
        write_general(buffer, &digits, order);
    }

    /// Compares two numbers. Positive and negative zero are equal.
    pub fn compare(self, other: Extended) -> Ordering {
        let size = |number: Extended| match number.size {
            Magnitude::Finite { mantissa: 0, .. } => (0, 0, 0),
            // Comparing exponents first is correct, because the mantissa is normalised unless the exponent is the
            // minimum.
            Magnitude::Finite { mantissa, exponent } => (1, exponent, mantissa),
            Magnitude::Infinite => (2, 0, 0),
        };
        match (self.negative && !self.is_zero(), other.negative && !other.is_zero()) {
            (false, false) => size(self).cmp(&size(other)),
            (true, true) => size(other).cmp(&size(self)),
            (true, false) => Ordering::Less,
            (false, true) => Ordering::Greater,
        }
    }
}

/// Rounds to `DIGITS` digits, ties to even. Returns true if the carry raised the order of magnitude.
fn round_digits(digits: &mut Vec<u8>) -> bool {
    let Some((first_left_out, rest)) = digits.get(DIGITS..).and_then(<[u8]>::split_first) else {
        return false;
    };
    let is_tie = *first_left_out == b'5' && rest.iter().all(|digit| *digit == b'0');
    let up = if is_tie { digits[DIGITS - 1] % 2 == 1 } else { *first_left_out >= b'5' };
    digits.truncate(DIGITS);
    if !up {
        return false;
    }
    for digit in digits.iter_mut().rev() {
        if *digit != b'9' {
            *digit += 1;
            return false;
        }
        *digit = b'0';
    }
    digits[0] = b'1';
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(text: &str) -> Extended {
        Extended::parse(text.as_bytes()).expect("a number")
    }

    fn text(value: Extended) -> String {
        let mut buffer = Vec::new();
        value.write_general(&mut buffer);
        String::from_utf8(buffer).expect("ASCII")
    }

    #[test]
    fn numbers_are_written_as_by_c() {
        for (given, wanted) in [
            ("0", "0"),
            ("-0", "-0"),
            ("60.5", "60.5"),
            ("0.1", "0.1"),
            ("-1e100", "-1e+100"),
            ("1e17", "1e+17"),
            ("12345678901234567", "12345678901234567"),
            ("123456789012345678", "1.2345678901234568e+17"),
            ("0.0001", "0.0001"),
            ("0.00001", "1e-05"),
            ("99999999999999999.9", "1e+17"),
            ("1e-4930", "1e-4930"),
            ("inf", "inf"),
            ("-inf", "-inf"),
        ] {
            assert_eq!(text(number(given)), wanted, "{given}");
        }
        assert_eq!(Extended::from_f64(0.7).map(text).as_deref(), Some("0.69999999999999996"));
        assert_eq!(Extended::from_f64(-5e-324).map(text).as_deref(), Some("-4.9406564584124654e-324"));
        assert_eq!(Extended::from_f64(f64::NAN), None);
    }

    #[test]
    fn sums_and_order_are_those_of_a_processor() {
        assert_eq!(number("0.1").sum(number("0.2")).map(text).as_deref(), Some("0.3"));
        assert_eq!(number("inf").sum(number("-1")), Some(number("inf")));
        assert_eq!(number("inf").sum(number("-inf")), None);
        assert_eq!(number("-1.1e4932").sum(number("-1.1e4932")), Some(number("-inf")));
        let sorted = ["-inf", "-2", "-1.5", "-1e-4940", "0", "1e-9", "1", "1.5", "2", "1e30", "inf"];
        assert!(sorted.windows(2).all(|two| number(two[0]).compare(number(two[1])) == Ordering::Less));
        assert_eq!(number("-0").compare(number("0")), Ordering::Equal);
    }

    #[test]
    fn decimals_are_cut_off() {
        for (given, wanted) in [
            ("7.9", Some(7)),
            ("-7.9", Some(-7)),
            ("0.5", Some(0)),
            ("-0", Some(0)),
            ("9223372036854775807", Some(i64::MAX)),
            ("-9223372036854775808", Some(i64::MIN)),
            ("9223372036854775808", None),
            ("1e30", None),
            ("inf", None),
        ] {
            assert_eq!(number(given).truncated(), wanted, "{given}");
        }
    }
}
