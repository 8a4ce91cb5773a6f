//! The rows of the `events` family about matches that have no run. Only delayed ones exist below level 17.
//!
//! | Key: namespace, 0, then | Value |
//! |---|---|
//! | 3, due time, `TaskId`, event's number | `DelayedMatch` |
//! | 10, event's time, `TaskId`, event's number | `KeptMatch` that waits for room |
//! | 11, expiry, `TaskId`, event's number | `KeptMatch` that did not fire |

use std::ops::Bound;

use campanile_model::api::MatchState;
use campanile_model::codec::Versioned;
use campanile_model::{MatchId, TaskId};

use super::inbox::{EVENTS, InboxKey};
use super::keys::{decode_instant, encode_instant};
use super::rows::{bad_key, decode, get, set};
use crate::engine::Read;
use crate::error::StoreResult;
use crate::overlay::Overlay;

/// Identifies a namespace's matches in one state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Matches<'a>(pub InboxKey<'a>, pub MatchState);

impl Matches<'_> {
    fn kind(self) -> u8 {
        match self.1 {
            MatchState::Delayed => 3,
            MatchState::Waiting => 10,
            _ => 11,
        }
    }

    fn key(self, id: MatchId) -> Vec<u8> {
        self.0.key(self.kind(), &[&encode_instant(id.at), &id.task.0.to_be_bytes(), &id.event.to_be_bytes()])
    }

    pub fn get<T: Versioned>(self, read: &dyn Read, id: MatchId) -> StoreResult<Option<T>> {
        get(read, EVENTS, &self.key(id))
    }

    pub fn set<T: Versioned>(self, overlay: &mut Overlay, id: MatchId, row: Option<&T>) {
        set(overlay, EVENTS, self.key(id), row);
    }

    /// Iterates over the encoded matches from `from` on.
    pub fn scan<'r>(
        self,
        read: &'r dyn Read,
        from: MatchId,
    ) -> impl Iterator<Item = StoreResult<(MatchId, Vec<u8>)>> + use<'r> {
        let lower = self.key(from);
        let upper = self.0.key(self.kind() + 1, &[]);
        read.scan(EVENTS, Bound::Included(&lower), Bound::Excluded(&upper), false).map(move |row| {
            let (key, value) = row?;
            let ([at, task, event], []) = key[upper.len()..].as_chunks() else { return Err(bad_key(EVENTS, &key)) };
            let task = TaskId(u64::from_be_bytes(*task));
            let event = u64::from_be_bytes(*event);
            Ok((MatchId { at: decode_instant(*at), task, event }, value))
        })
    }

    /// Reads the first match that is not before `from`.
    pub fn next<T: Versioned>(self, read: &dyn Read, from: MatchId) -> StoreResult<Option<(MatchId, T)>> {
        self.scan(read, from).next().transpose()?.map(|(id, value)| Ok((id, decode(&value)?))).transpose()
    }
}
