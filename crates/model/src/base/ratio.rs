//! A fixed-point number for factors and fractions.

use bincode::{Decode, Encode};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A factor in thousandths, so that replicated state holds no float. JSON form: a number (`2`, `0.2`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Ratio(pub u32);

impl Ratio {
    pub const ONE: Self = Self(1000);

    /// Deserializes a number, rounding it to thousandths. Use this for measured values, which may be more precise than
    /// settings.
    pub fn nearest<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Self>, D::Error> {
        Option::<f64>::deserialize(deserializer)?.map(|number| nearest(number).map_err(D::Error::custom)).transpose()
    }
}

fn nearest(number: f64) -> Result<Ratio, String> {
    let thousandths = (number * 1000.0).round();
    if !(0.0..=1_000_000.0).contains(&thousandths) {
        let why = if number < 0.0 { "is negative" } else { "is more than 1000" };
        return Err(format!("{number} {why}"));
    }
    Ok(Ratio(thousandths as u32))
}

impl From<Ratio> for f64 {
    fn from(ratio: Ratio) -> Self {
        Self::from(ratio.0) / 1000.0
    }
}

impl Serialize for Ratio {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0.is_multiple_of(1000) {
            serializer.serialize_u32(self.0 / 1000)
        } else {
            serializer.serialize_f64((*self).into())
        }
    }
}

impl TryFrom<f64> for Ratio {
    type Error = String;

    /// Converts a setting exactly, or rejects it.
    fn try_from(number: f64) -> Result<Self, String> {
        let ratio = nearest(number)?;
        // The comparison is exact: parsing a number with three decimals and dividing by 1000 both give the nearest
        // double.
        if (f64::from(ratio) - number).abs() > 0.0 {
            return Err(format!("{number} cannot be kept exactly: it has more than three decimal places"));
        }
        Ok(ratio)
    }
}

impl<'de> Deserialize<'de> for Ratio {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::try_from(f64::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_exact_or_rejected() {
        for thousandths in 0..=100_000 {
            let text = format!("{}.{:03}", thousandths / 1000, thousandths % 1000);
            assert_eq!(serde_json::from_str::<Ratio>(&text).expect(&text), Ratio(thousandths));
        }
        for text in ["1.00049", "0.99999", "0.0001", "-0.0001", "0.2000001"] {
            let error = serde_json::from_str::<Ratio>(text).expect_err(text).to_string();
            assert!(error.contains("cannot be kept exactly"), "{error}");
        }
        let measured = Ratio::nearest(&mut serde_json::Deserializer::from_str("0.3333333333"));
        assert_eq!(measured.expect("a measured value is rounded"), Some(Ratio(333)));
    }
}
