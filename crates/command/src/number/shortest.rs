//! Formats doubles in the shortest form that round-trips, in the layout that Redis uses since 7.2.

/// Integers up to this magnitude are written with all their digits.
const INTEGER_MAX: f64 = (i64::MAX / 2) as f64;
/// Scientific notation is used for more trailing zeroes than `ZEROES_MAX`, and for more decimal places than
/// `DECIMALS_MAX` unless the decimal exponent is within `NEAR_ONE` of 0.
const ZEROES_MAX: i32 = 7;
const DECIMALS_MAX: i32 = 6;
const NEAR_ONE: i32 = 3;

/// Formats a double: `4.7`, `1e+300`, `-inf`.
pub fn shortest(value: f64) -> String {
    if value.is_nan() {
        return "nan".to_owned();
    }
    if value.is_infinite() || value == 0.0 {
        return value.to_string();
    }
    if value.trunc() == value && value.abs() <= INTEGER_MAX {
        return (value as i64).to_string();
    }
    let scientific = format!("{value:e}");
    let (mantissa, exponent) = scientific.split_once('e').expect("the format has an exponent");
    let exponent: i32 = exponent.parse().expect("the format's exponent is a number");
    let decimals = mantissa.split_once('.').map_or(0, |(_, fraction)| fraction.len() as i32) - exponent;
    if (-ZEROES_MAX..=DECIMALS_MAX).contains(&decimals) || decimals > 0 && exponent.abs() <= NEAR_ONE {
        value.to_string()
    } else {
        format!("{mantissa}e{exponent:+}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_are_written_as_by_redis_8() {
        for (value, text) in [
            (4.7, "4.7"),
            (-19.99, "-19.99"),
            (-0.0, "-0"),
            (1e17, "100000000000000000"),
            (1e19, "1e+19"),
            (1.234_567_890_123e19, "12345678901230000000"),
            (1.5e300, "1.5e+300"),
            (0.000_001, "0.000001"),
            (0.000_000_1, "1e-7"),
            (0.001_234_567_8, "0.0012345678"),
            (12_345.678_901_2, "1.23456789012e+4"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(shortest(value), text);
        }
    }
}
