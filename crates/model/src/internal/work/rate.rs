//! Rates, and the token bucket that enforces a queue's rate.

use std::fmt;
use std::str::FromStr;

use bincode::{Decode, Encode};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{Millis, Timestamp};

/// A count per period. JSON form: `"1000/s"`, `"10/m"`, `"5/15m"`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Rate {
    pub count: u32,
    pub per: Millis,
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let per = self.per.to_string();
        write!(
            f,
            "{}/{}",
            self.count,
            per.strip_prefix('1').filter(|unit| !unit.starts_with(char::is_numeric)).unwrap_or(&per)
        )
    }
}

impl FromStr for Rate {
    type Err = ParseRateError;

    fn from_str(text: &str) -> Result<Self, ParseRateError> {
        let error = || ParseRateError(text.to_owned());
        let (count, per) = text.split_once('/').ok_or_else(error)?;
        // The count is digits, and the period is one unit with an optional multiplier.
        let is_plain = count.bytes().all(|byte| byte.is_ascii_digit())
            && per.trim_start_matches(|c: char| c.is_ascii_digit()).bytes().all(|byte| byte.is_ascii_lowercase());
        if !is_plain {
            return Err(error());
        }
        let per = if per.starts_with(|c: char| c.is_ascii_digit()) { per.to_owned() } else { format!("1{per}") };
        let count = count.parse().map_err(|_| error())?;
        let per = per.parse::<Millis>().map_err(|_| error())?;
        if count == 0 || per.0 == 0 || per > Millis::from_days(1) {
            return Err(error());
        }
        Ok(Self { count, per })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a rate such as 1000/s, 10/m or 5/15m; the count must be at least 1 and the period at most a day")]
pub struct ParseRateError(String);

impl Serialize for Rate {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Rate {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

const MILLION: u64 = 1_000_000;
/// A bucket's capacity is the refill of this period, and at least one run. Unused rate beyond that is lost.
const BURST: Millis = Millis(250);
/// A bucket allows no claim until it holds the refill of this period, and at least one run. Otherwise many workers
/// would claim one run each, and every claim is a log write.
const MIN_BATCH: Millis = Millis(125);

impl Rate {
    /// Returns the interval between two events at this rate, in nanoseconds.
    pub fn interval_nanos(self) -> u128 {
        (u128::from(self.per.0) * u128::from(MILLION) / u128::from(self.count)).max(1)
    }

    /// Returns the refill over `span`, in millionths of a run.
    fn refill_over(self, span: Millis) -> u64 {
        let millionths = u128::from(span.0) * u128::from(self.count) * u128::from(MILLION) / u128::from(self.per.0);
        u64::try_from(millionths).unwrap_or(u64::MAX)
    }
}

/// A token bucket for a queue's rate limit, refilled by the log's time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Bucket {
    /// The bucket's content, in millionths of a run.
    pub millionths: u64,
    /// When `millionths` was computed.
    pub at: Timestamp,
}

impl Bucket {
    /// Returns the bucket refilled up to `now`.
    pub fn filled(self, rate: Rate, now: Timestamp) -> Self {
        let capacity = rate.refill_over(BURST).max(MILLION);
        let filled = self.millionths.saturating_add(rate.refill_over(now.since(self.at)));
        Self { millionths: filled.min(capacity), at: now.max(self.at) }
    }

    /// Returns how many runs may be claimed now.
    pub(super) fn available(self, rate: Rate) -> u64 {
        if self.wait(rate).is_some() { 0 } else { self.millionths / MILLION }
    }

    /// Returns the bucket after `claimed` runs are taken from it.
    pub fn take(self, claimed: u64) -> Self {
        Self { millionths: self.millionths.saturating_sub(claimed.saturating_mul(MILLION)), ..self }
    }

    /// Returns how long until runs can be claimed, or `None` if they can be now.
    pub fn wait(self, rate: Rate) -> Option<Millis> {
        let minimum = rate.refill_over(MIN_BATCH).max(MILLION);
        let missing = minimum.checked_sub(self.millionths).filter(|missing| *missing > 0)?;
        let millis =
            (u128::from(missing) * u128::from(rate.per.0)).div_ceil(u128::from(rate.count) * u128::from(MILLION));
        Some(Millis(u64::try_from(millis).unwrap_or(u64::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_round_trip() {
        for (text, count, per, printed) in [
            ("1000/s", 1000, 1000, "1000/s"),
            ("10/60s", 10, 60_000, "10/m"),
            ("5/15m", 5, 900_000, "5/15m"),
            ("3/100ms", 3, 100, "3/100ms"),
            ("1/10s", 1, 10_000, "1/10s"),
        ] {
            let rate: Rate = text.parse().unwrap();
            assert_eq!((rate.count, rate.per.0, rate.to_string().as_str()), (count, per, printed), "{text}");
            assert_eq!(printed.parse(), Ok(rate));
        }
        for bad in ["", "5", "0/s", "5/", "-1/s", "5/0s", "5/2d", "1.5/s", "five/s"] {
            assert!(bad.parse::<Rate>().is_err(), "{bad}");
        }
        for odd in ["+5/s", "5/day", "5/ s", "5/1h30m", "5/1.5s"] {
            assert!(odd.parse::<Rate>().is_err(), "{odd}: the OpenAPI document has no such rate");
        }
    }
}
