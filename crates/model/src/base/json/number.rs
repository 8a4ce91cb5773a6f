//! Handles JSON numbers as text, without losing precision.

/// Replaces each number in a JSON text with the result of `replace`.
pub fn map_numbers(text: &str, replace: impl Fn(&str) -> String) -> String {
    let bytes = text.as_bytes();
    let mut out = String::with_capacity(text.len());
    let mut from = 0;
    let mut at = 0;
    let mut in_string = false;
    while let Some(byte) = bytes.get(at) {
        match byte {
            b'\\' if in_string => at += 1,
            b'"' => in_string = !in_string,
            b'-' | b'0'..=b'9' if !in_string => {
                let is_number_byte = |byte: &&u8| matches!(byte, b'-' | b'+' | b'.' | b'e' | b'E' | b'0'..=b'9');
                let end = at + bytes[at..].iter().take_while(is_number_byte).count();
                out.push_str(&text[from..at]);
                out.push_str(&replace(&text[at..end]));
                from = end;
                at = end;
                continue;
            }
            _ => {}
        }
        at += 1;
    }
    out.push_str(&text[from..]);
    out
}

/// Returns whether a number survives parsing and serializing, that is, whether a double or a 64-bit integer holds it
/// (RFC 8259, section 6).
pub fn is_exact(number: &str) -> bool {
    /// A double holds any number of this many digits, unless an exponent makes it too small.
    const SAFE_DIGITS: usize = 15;
    (number.len() <= SAFE_DIGITS && !number.contains(['e', 'E']))
        || serde_json::from_str::<serde_json::Number>(number)
            .is_ok_and(|parsed| decimal(&parsed.to_string()) == decimal(number))
}

/// Normalizes a number to its sign, its digits without leading or trailing zeros, and a power of ten.
pub fn decimal(number: &str) -> (bool, String, i64) {
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = format!("{}{fraction}", whole.trim_start_matches('-'));
    let significant = digits.trim_end_matches('0');
    let dropped = (digits.len() - significant.len()) as i64;
    let significant = significant.trim_start_matches('0');
    if significant.is_empty() {
        return (false, String::new(), 0);
    }
    let exponent: i64 = exponent.trim_start_matches('+').parse().unwrap_or(i64::MAX / 2);
    (
        number.starts_with('-'),
        significant.to_owned(),
        exponent.saturating_sub(fraction.len() as i64).saturating_add(dropped),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numbers_outside_strings_are_replaced() {
        let text = r#"{"a1": [-1.5E+3, "2 \" 3"], "b\\": 4, "é": true}"#;
        let quoted = map_numbers(text, |number| format!("<{number}>"));
        assert_eq!(quoted, r#"{"a1": [<-1.5E+3>, "2 \" 3"], "b\\": <4>, "é": true}"#);
        assert_eq!(map_numbers("7", |_| "8".into()), "8");
    }

    #[test]
    fn inexact_numbers_are_detected() {
        for exact in [
            "0.1 -0.0 1e3 6.02e23 1E-30 0e-400 100000000000000000000 18446744073709551615 1.50000000000000000000",
            // Doubles as other programs print them.
            "-9.091608338027143 0.011000000000000001 2.2250738585072014e-308 5e-324",
        ] {
            assert_eq!(exact.split(' ').find(|number| !is_exact(number)), None);
        }
        let inexact = "18446744073709551617 12345678901234567.89 -9223372036854775809 0.12345678901234567890 1e-400 \
                       -1.5E-400 1e400 0.1e-9223372036854775808";
        assert_eq!(inexact.split(' ').find(|number| is_exact(number)), None);
    }
}
