//! Quantities as Kubernetes writes them: `512Mi`, `2048M`, `1.5Gi`, `500m`, `1e9`.

use berth_model::Bytes;
use serde_json::Value;

const BINARY_SUFFIXES: [&str; 6] = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
const DECIMAL_SUFFIXES: [(&str, i32); 10] =
    [("n", -9), ("u", -6), ("m", -3), ("", 0), ("k", 3), ("M", 6), ("G", 9), ("T", 12), ("P", 15), ("E", 18)];

/// The amount, rounded up to a whole number. None for a negative or very large one, and for anything else.
pub(crate) fn parse(value: &Value) -> Option<u64> {
    match value {
        Value::String(text) => parse_text(text),
        Value::Number(number) => parse_text(&number.to_string()),
        _ => None,
    }
}

fn parse_text(text: &str) -> Option<u64> {
    let text = text.strip_prefix('+').unwrap_or(text);
    let end = text.find(|letter: char| !letter.is_ascii_digit() && letter != '.').unwrap_or(text.len());
    let (number, suffix) = text.split_at(end);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let mut amount: u128 = format!("{whole}{fraction}").parse().ok()?;
    let mut exponent = -i32::try_from(fraction.len()).ok()?;
    if let Some(step) = BINARY_SUFFIXES.iter().position(|candidate| *candidate == suffix) {
        amount = amount.checked_mul(1 << (10 * (step + 1)))?;
    } else {
        let decimal =
            DECIMAL_SUFFIXES.iter().find(|(candidate, _)| *candidate == suffix).map(|(_, exponent)| *exponent);
        exponent = exponent.checked_add(decimal.or_else(|| suffix.strip_prefix(['e', 'E'])?.parse().ok())?)?;
    }
    let power = 10_u128.checked_pow(exponent.unsigned_abs())?;
    let amount = if exponent < 0 { amount.div_ceil(power) } else { amount.checked_mul(power)? };
    u64::try_from(amount).ok().filter(|amount| i64::try_from(*amount).is_ok())
}

/// With the largest binary suffix that leaves a whole number.
pub(crate) fn format(Bytes(size): Bytes) -> String {
    let step = if size == 0 { 0 } else { size.trailing_zeros() as usize / 10 };
    format!("{}{}", size >> (10 * step), step.checked_sub(1).map_or("", |step| BINARY_SUFFIXES[step]))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn all_notations_are_read_and_rounded_up() {
        let cases = [("512Mi", 512 << 20), ("2048M", 2_048_000_000), ("1.5Gi", 3 << 29), ("500m", 1), ("1e3", 1000)];
        for (text, amount) in cases.into_iter().chain([("2", 2), ("2001m", 3), (".5k", 500), ("1E", 10_u64.pow(18))]) {
            assert_eq!(parse(&json!(text)), Some(amount), "{text}");
        }
        assert_eq!((parse(&json!(4)), parse(&json!(0.5))), (Some(4), Some(1)));
        for text in ["", "Gi", "1GB", "1gi", "-1", "1.2.3", "1 Gi", "16Ei", "1e99"] {
            assert_eq!(parse(&json!(text)), None, "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn formatted_size_is_read_back(count in 0_u64..1 << 20, shift in 0_u32..43) {
            proptest::prop_assert_eq!(parse(&json!(format(Bytes(count << shift)))), Some(count << shift));
        }
    }
}
