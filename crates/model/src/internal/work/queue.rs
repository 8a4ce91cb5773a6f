//! A queue's row and settings: how many runs wait, and how many may be claimed.

use std::collections::BTreeMap;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::{Bucket, FairnessBucket, Labels, Rate, default_weak_after, labels_match};
use crate::base::limits;
use crate::internal::codec::{Extended, Trailing, Versioned, decode_extended, encode_extended};
use crate::{Millis, Timestamp};

/// A queue, where runs wait for workers.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Queue {
    pub created_at: Timestamp,
    pub settings: QueueSettings,
    /// The set of definition files that the queue belongs to.
    pub set: crate::codec::Marked<Option<String>>,
    /// The number of waiting runs.
    pub waiting: u64,
    /// The number of runs that workers hold.
    pub leased: u64,
    pub bucket: Bucket,
    /// For each priority in use: the fairness bucket that was served last.
    pub turns: BTreeMap<i8, FairnessBucket>,
    /// The label selectors of waiting runs, including node exclusions. A selector keeps its index while any run uses
    /// it.
    pub wanted: Trailing<Vec<LabelSelector>>,
}

/// The labels that some tasks require of workers.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LabelSelector {
    pub labels: Labels,
    /// The number of waiting runs with exactly this selector.
    pub waiting: u64,
}

impl Versioned for Queue {
    const NAME: &'static str = "queue";
}

impl Queue {
    pub fn new(now: Timestamp, settings: QueueSettings) -> Self {
        let bucket = Bucket { millionths: 0, at: Timestamp::MIN };
        let turns = BTreeMap::new();
        Self {
            created_at: now,
            settings,
            set: Default::default(),
            waiting: 0,
            leased: 0,
            bucket,
            turns,
            wanted: Trailing(None),
        }
    }

    /// Returns this private queue with the settings and limit state of its shared queue.
    pub fn with_limits_of(self, shared: &Self) -> Self {
        Self { settings: shared.settings, leased: shared.leased, bucket: shared.bucket, ..self }
    }

    /// Returns the queue's label selectors, each with its count of waiting runs.
    pub fn selectors(&self) -> &[LabelSelector] {
        self.wanted.as_ref().map_or(&[], |selectors| selectors.as_slice())
    }

    /// Returns the number of waiting runs that a worker with these labels may claim.
    pub fn waiting_for(&self, labels: &Labels) -> u64 {
        let unmatched = self.selectors().iter().filter(|selector| !labels_match(&selector.labels, labels));
        self.waiting - unmatched.map(|selector| selector.waiting).sum::<u64>()
    }

    /// Returns how many runs the rate and concurrency limits allow to be claimed now; 0 if the queue is paused.
    pub fn allows(&self, now: Timestamp) -> u64 {
        let by_rate = self.settings.rate.map_or(u64::MAX, |rate| self.bucket.filled(rate, now).available(rate));
        self.free_slots().min(by_rate)
    }

    /// See [`crate::api::QueueView::demand`].
    pub fn demand(&self) -> u64 {
        let by_rate = self.settings.rate.map_or(u64::MAX, |rate| (u64::from(rate.count) * 1000).div_ceil(rate.per.0));
        self.leased + self.waiting.min(self.free_slots()).min(by_rate)
    }

    fn free_slots(&self) -> u64 {
        let limit = if self.settings.paused { Some(0) } else { self.settings.concurrency };
        limit.map_or(u64::MAX, |max| u64::from(max).saturating_sub(self.leased))
    }

    /// Returns how long until the rate limit allows a claim, if nothing else blocks the queue.
    pub fn opens_in(&self, now: Timestamp) -> Option<Millis> {
        let rate = self.settings.rate?;
        let is_full = self.settings.concurrency.is_some_and(|max| self.leased >= u64::from(max));
        self.bucket.filled(rate, now).wait(rate).filter(|_| !self.settings.paused && !is_full)
    }
}

/// The settings of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct QueueSettings {
    /// No runs can be claimed from the queue.
    pub paused: bool,
    /// The maximum rate at which runs are claimed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<Rate>,
    /// The maximum number of runs that workers hold at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u32>,
    /// How long a worker may be silent before it loses its runs, however long its lease. Default: one minute.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_after: Option<Millis>,
    /// How long a worker may be silent before it is suspected to be dead and gets few new runs. Default: three quarters
    /// of `lost_after`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub weak_after: Option<Millis>,
    /// The minimum time that dead letters are kept. Default: their tasks' retention.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention: Option<Millis>,
    /// A higher priority always goes first. By default, a run gains a point for each 5 s that it has waited.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub strict_priority: bool,
}

impl Encode for QueueSettings {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { paused, rate, concurrency, lost_after, weak_after, retention, strict_priority } = self;
        // Zero encodes `None`, because it is not valid for any of the times.
        let newest = Extended(weak_after.unwrap_or_default(), strict_priority.then_some(()));
        let has_newest = weak_after.is_some() || *strict_priority;
        let last = Extended(retention.unwrap_or_default(), has_newest.then_some(newest));
        let has_last = retention.is_some() || has_newest;
        let extra = Extended(lost_after.unwrap_or_default(), has_last.then_some(last));
        let has_extra = lost_after.is_some() || has_last;
        encode_extended(encoder, &(paused, rate, concurrency), has_extra.then_some(&extra))
    }
}

impl<Context> Decode<Context> for QueueSettings {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let ((paused, rate, concurrency), extra) = decode_extended(decoder)?;
        let Extended(lost_after, last): Extended<Millis, Extended<Millis, Extended<Millis, ()>>> =
            extra.unwrap_or_default();
        let Extended(retention, newest) = last.unwrap_or_default();
        let Extended(weak_after, strict) = newest.unwrap_or_default();
        let [lost_after, retention, weak_after] =
            [lost_after, retention, weak_after].map(|span| Some(span).filter(|span| *span > Millis(0)));
        Ok(Self { paused, rate, concurrency, lost_after, weak_after, retention, strict_priority: strict.is_some() })
    }
}

bincode::impl_borrow_decode!(QueueSettings);

impl QueueSettings {
    /// See [`QueueSettings::lost_after`].
    pub fn lost_after(&self) -> Millis {
        self.lost_after.unwrap_or(limits::WORKER_LOST_AFTER)
    }

    /// See [`QueueSettings::weak_after`].
    pub fn weak_after(&self) -> Millis {
        self.weak_after.unwrap_or(default_weak_after(self.lost_after()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::internal::codec::{decode_body, encode_body};

    #[test]
    fn newer_settings_are_encoded_only_when_set() {
        let encode = |settings: QueueSettings| {
            let mut bytes = Vec::new();
            encode_body(&settings, &mut bytes);
            assert_eq!(decode_body::<QueueSettings>("settings", &bytes).unwrap(), settings);
            bytes
        };
        let defaults = QueueSettings::default();
        let span = Some(Millis::from_secs(9));
        assert_eq!(encode(defaults), [0, 0, 0]);
        assert_eq!(encode(QueueSettings { lost_after: span, ..defaults }), [255, 0, 0, 0, 251, 35, 40]);
        assert_eq!(encode(QueueSettings { retention: span, ..defaults }), [255, 0, 0, 0, 255, 0, 251, 35, 40]);
        encode(QueueSettings { lost_after: span, retention: span, ..defaults });
        let weak = encode(QueueSettings { weak_after: span, ..defaults });
        assert_eq!(weak, [255, 0, 0, 0, 255, 0, 255, 0, 251, 35, 40]);
        assert_eq!(encode(QueueSettings { strict_priority: true, ..defaults }), [255, 0, 0, 0, 255, 0, 255, 0, 255, 0]);
        encode(QueueSettings { lost_after: span, weak_after: Some(Millis(7)), retention: span, ..defaults });
    }

    #[test]
    fn the_token_bucket_keeps_its_rate_with_a_small_burst() {
        let rate: Rate = "1000/s".parse().unwrap();
        let at = Timestamp::from_millis;
        let mut queue = Queue::new(at(0), QueueSettings { rate: Some(rate), ..QueueSettings::default() });
        assert_eq!(queue.allows(at(0)), 250, "a full bucket holds one burst");
        for max in [1, u64::MAX] {
            let mut claimed = 0;
            let mut claims = 0;
            for now in 0..10_000 {
                queue.bucket = queue.bucket.filled(rate, at(now));
                let taken = queue.allows(at(now)).min(max);
                queue.bucket = queue.bucket.take(taken);
                claimed += taken;
                claims += u64::from(taken > 0);
            }
            assert!((9_870..=10_250).contains(&claimed), "{claimed} in ten seconds");
            assert!(max == 1 || claims <= 81, "{claims} claims in ten seconds");
            queue.bucket.at = at(0);
        }
        let slow: Rate = "3/m".parse().unwrap();
        let empty = Bucket { millionths: 0, at: at(0) };
        assert_eq!(empty.wait(slow), Some(Millis(20_000)));
        assert_eq!(empty.filled(slow, at(19_999)).wait(slow), Some(Millis(1)));
        assert_eq!(empty.filled(slow, at(20_000)).wait(slow), None);
        assert_eq!(empty.wait(rate), Some(Millis(125)), "claims are batched instead of one per millisecond");
    }
}
