//! Stores the first reply to a request with an `Idempotency-Key`, and returns it for repeats. Dedup and rate keys share
//! the same table and expire in the same way.

use std::ops::Bound;

use campanile_model::{
    Code, ContentKey, Idempotency, IdempotencyRow, JobOptions, Millis, Reply, Rule, Timestamp, limits,
};
use campanile_seam::{knob, planted, sometimes};

use crate::apply::CachedNamespace;
use crate::apply::context::{Apply, ApplyResult, reject};
use crate::engine::Read;
use crate::error::StoreResult;
use crate::schema::{self, TtlKeyKind};
use crate::{legacy, lookups};

/// How many keys of each [`TtlKeyKind`] a namespace has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RunKeyCounts {
    rates: u64,
    dedups: u64,
    contents: u64,
    breakers: u64,
}

impl RunKeyCounts {
    pub fn load(read: &dyn Read, namespace: &str) -> StoreResult<Self> {
        let mut counts = Self::default();
        for kind in TtlKeyKind::ALL {
            let prefix = schema::ttl_key(kind, namespace, "");
            let end = schema::prefix_end(&prefix);
            let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            for row in read.scan(schema::IDEM, Bound::Included(&prefix), upper, false) {
                row?;
                *counts.count_mut(kind) += 1;
            }
        }
        Ok(counts)
    }

    pub fn count_mut(&mut self, kind: TtlKeyKind) -> &mut u64 {
        match kind {
            TtlKeyKind::Rate => &mut self.rates,
            TtlKeyKind::Dedup => &mut self.dedups,
            TtlKeyKind::Content => &mut self.contents,
            TtlKeyKind::Breaker => &mut self.breakers,
        }
    }
}

/// The longest time for which the row of a key outlasts its run.
const LONGEST_HOLD: Millis = Millis::from_days(1);

fn is_long(ttl: Option<Millis>) -> bool {
    ttl.is_some_and(|ttl| ttl > limits::IDEMPOTENCY_TTL)
}

impl Apply<'_> {
    /// Returns the stored reply for this key, if any. Rejects the command if the key was used for another request, or
    /// if it is new and the namespace has too many keys.
    pub fn stored_reply(&mut self, namespace: &str, idempotency: Option<&Idempotency>) -> ApplyResult<Option<Reply>> {
        let Some(Idempotency { key, fingerprint }) = idempotency else { return Ok(None) };
        let limit = knob!(IdempotencyKeys, legacy::idempotency_keys(self.level()));
        let stored = schema::idempotency(&self.read(), &schema::namespaced_key(namespace, key))?;
        match stored {
            Some(row) if self.is_key_in_use(&row)? && !planted!(IdempotencyForgotten) => {
                if row.fingerprint != *fingerprint {
                    let advice = match row.reply {
                        Reply::Run(first) | Reply::Delayed(first, _) | Reply::Deduplicated(first) => {
                            format!("its job, run {}, stands, and a new key would start a second one", first.run)
                        }
                        _ => "use a new key".to_owned(),
                    };
                    let message = format!("idempotency key {key:?} was used for another request; {advice}");
                    return reject(Code::IdempotencyMismatch, message);
                }
                sometimes!(ResponseReplayed);
                Ok(Some(self.repeat(row.reply)))
            }
            // The expired row will be overwritten, so it needs no quota.
            Some(_) => Ok(None),
            None if self.has_too_many_keys(namespace, limit)? => {
                sometimes!(KeysFull);
                reject(
                    Code::QuotaExceeded,
                    format!(
                        "the namespace has reached its limit of {limit} idempotency keys; try again when some have \
                     expired"
                    ),
                )
            }
            None => Ok(None),
        }
    }

    fn is_key_in_use(&self, row: &IdempotencyRow) -> StoreResult<bool> {
        lookups::is_key_in_use(&self.read(), row, self.time, self.level())
    }

    /// Returns the reply to a request that repeats one with the reply `first`.
    fn repeat(&mut self, first: Reply) -> Reply {
        self.is_repeated = true;
        let names_run = matches!(first, Reply::Run(_) | Reply::Delayed(..) | Reply::Deduplicated(_));
        if names_run && self.level().has(Rule::KeysLastWhileLive) { Reply::Repeated(Box::new(first)) } else { first }
    }

    /// Keeps an idempotency key whose time is over, if its work is still live. Returns whether it is. The caller has
    /// removed the key from the expiry index.
    pub fn hold_key(&mut self, row_key: &[u8]) -> StoreResult<bool> {
        let is_idempotency_key = matches!(schema::ttl_key_kind(row_key), None | Some(TtlKeyKind::Content));
        if !is_idempotency_key || !self.level().has(Rule::KeysLastWhileLive) {
            return Ok(false);
        }
        let Some(mut row) = schema::idempotency(&self.read(), row_key)? else { return Ok(false) };
        let Some(since) = lookups::live_since(&self.read(), &row.reply)? else { return Ok(false) };
        // The checks get rarer as the work gets older.
        let age = self.time.since(since).max(knob!(IdempotencyTtl, limits::IDEMPOTENCY_TTL));
        row.expires_at = self.time.saturating_add(age.min(LONGEST_HOLD));
        row.is_held = true;
        self.overlay.put(schema::IDEM_EXPIRY, schema::expiry_key(row.expires_at, row_key), Vec::new());
        schema::put_idempotency(self.overlay, row_key.to_vec(), &row);
        Ok(true)
    }

    /// Like [`Self::stored_reply`], for a job. With a content key, `idempotency` stands for a position in a list.
    pub fn stored_job_reply(
        &mut self,
        namespace: &str,
        idempotency: Option<&Idempotency>,
        content_key: Option<ContentKey>,
    ) -> ApplyResult<Option<Reply>> {
        if let Some((position, content_key)) = idempotency.zip(content_key) {
            let unexpired = |key: Vec<u8>| -> StoreResult<_> {
                let Some(row) = schema::idempotency(&self.read(), &key)? else { return Ok(None) };
                Ok(self.is_key_in_use(&row)?.then_some(row))
            };
            if let Some(row) = unexpired(schema::content_key(namespace, content_key.key))? {
                if row.fingerprint != content_key.task {
                    return reject(
                        Code::IdempotencyMismatch,
                        "an earlier call with this idempotency key stored this job for another task",
                    );
                }
                return Ok(Some(self.repeat(row.reply)));
            }
            let earlier = unexpired(schema::namespaced_key(namespace, &position.key))?;
            if earlier.is_some_and(|row| row.has_content_key || row.fingerprint != position.fingerprint) {
                return reject(
                    Code::IdempotencyMismatch,
                    "an earlier call with this idempotency key had another job at this position; if this job is new, \
                     submit it with a key of its own",
                );
            }
        }
        self.stored_reply(namespace, idempotency)
    }

    /// Stores the reply to an accepted request under its idempotency key.
    pub fn store_reply(
        &mut self,
        namespace: &str,
        idempotency: Option<&Idempotency>,
        reply: &Reply,
    ) -> ApplyResult<()> {
        self.store_reply_for(&JobOptions::default(), namespace, idempotency, reply)
    }

    /// Like [`Self::store_reply`], for a job, which may have a content key and choose how long its keys last.
    pub fn store_reply_for(
        &mut self,
        &JobOptions { key_ttl: ttl, content_key, .. }: &JobOptions,
        namespace: &str,
        idempotency: Option<&Idempotency>,
        reply: &Reply,
    ) -> ApplyResult<()> {
        let Some(Idempotency { key, fingerprint }) = idempotency else { return Ok(()) };
        let expires_at = self.time.saturating_add(ttl.unwrap_or(knob!(IdempotencyTtl, limits::IDEMPOTENCY_TTL)));
        let mut row = IdempotencyRow::new(*fingerprint, expires_at, reply.clone());
        row.has_content_key = content_key.is_some();
        if let Some(content_key) = content_key {
            self.put_expiring_key(
                schema::content_key(namespace, content_key.key),
                &IdempotencyRow { fingerprint: content_key.task, ..row.clone() },
            )?;
        }
        let row_key = schema::namespaced_key(namespace, key);
        let long_key = is_long(ttl).then(|| schema::expiry_key(expires_at, &row_key));
        self.put_expiring_key(row_key, &row)?;
        if let Some(key) = long_key {
            self.overlay.put(schema::IDEM_EXPIRY, key, schema::LONG_KEY.to_vec());
            self.update_job_counts(namespace, |counts| counts.long_keys += 1)?;
        }
        Ok(())
    }

    /// Rejects a key with a long life if the namespace has too many of those.
    pub fn check_key_ttl(&self, namespace: &str, ttl: Option<Millis>) -> ApplyResult<()> {
        let quota = self.cached.namespaces[namespace].row.quota().long_idempotency_keys;
        let allowed = quota.unwrap_or(limits::LONG_IDEMPOTENCY_KEYS);
        if is_long(ttl) && self.job_counts(namespace)?.long_keys >= allowed {
            let message = format!("namespace {namespace:?} has reached its quota of {allowed} long idempotency keys");
            return reject(Code::QuotaExceeded, message);
        }
        Ok(())
    }

    /// Returns whether a namespace has `limit` idempotency keys of at most the default life.
    fn has_too_many_keys(&self, namespace: &str, limit: u64) -> StoreResult<bool> {
        let CachedNamespace { row, run_keys, .. } = &self.cached.namespaces[namespace];
        let all =
            row.counts.idempotency_keys - run_keys.rates - run_keys.dedups - run_keys.contents - run_keys.breakers;
        Ok(all >= limit && all.saturating_sub(self.job_counts(namespace)?.long_keys) >= limit)
    }

    /// Removes a key's row from the expiry index. `value` is that row's value.
    pub fn delete_key_expiry(&mut self, row_key: &[u8], expires_at: Timestamp, value: &[u8]) -> StoreResult<()> {
        self.overlay.delete(schema::IDEM_EXPIRY, schema::expiry_key(expires_at, row_key));
        match schema::parse_key_namespace(row_key).filter(|_| value == schema::LONG_KEY) {
            Some(namespace) => self.update_job_counts(namespace, |counts| counts.long_keys -= 1),
            None => Ok(()),
        }
    }

    /// Updates the namespace's counts after a key was added or removed.
    pub fn adjust_key_count(&mut self, row_key: &[u8], change: i64) -> StoreResult<()> {
        let namespace = schema::parse_key_namespace(row_key).ok_or_else(|| schema::bad_key(schema::IDEM, row_key))?;
        let add = |count: &mut u64| *count = count.saturating_add_signed(change);
        self.update_counts(namespace, |counts| add(&mut counts.idempotency_keys));
        if let (Some(kind), Some(cached)) = (schema::ttl_key_kind(row_key), self.cached.namespaces.get_mut(namespace)) {
            add(cached.run_keys.count_mut(kind));
        }
        Ok(())
    }

    /// Writes a row that expires, replacing any row with the same key, and updates the expiry index.
    pub fn put_expiring_key(&mut self, row_key: Vec<u8>, row: &IdempotencyRow) -> StoreResult<()> {
        match schema::idempotency(&self.read(), &row_key)? {
            Some(before) => {
                let may_be_long = self.level().has(Rule::Jobs) && schema::ttl_key_kind(&row_key).is_none();
                let key = schema::expiry_key(before.expires_at, &row_key);
                let value = if may_be_long { self.read().get(schema::IDEM_EXPIRY, &key)? } else { None };
                self.delete_key_expiry(&row_key, before.expires_at, &value.unwrap_or_default())?;
            }
            None => self.adjust_key_count(&row_key, 1)?,
        }
        self.overlay.put(schema::IDEM_EXPIRY, schema::expiry_key(row.expires_at, &row_key), Vec::new());
        // Move the cursor back if needed: garbage collection would never find a row that expires before it.
        self.cached.keys_expired_until = self.cached.keys_expired_until.min(row.expires_at);
        schema::put_idempotency(self.overlay, row_key, row);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::*;

    use super::RunKeyCounts;
    use crate::apply::testing::*;

    /// Builds a task whose runs take a dedup key and a rate key.
    fn with_keys() -> TaskSpec {
        let rate = Rate { count: 1, per: Millis::from_secs(9) };
        TaskSpec {
            dedup: Some(Dedup { key: "a".into(), ttl: Millis::from_secs(60), mode: DedupMode::Reject }),
            rate_limit: Some(RateLimit { key: "b".into(), rate }),
            ..manual_task()
        }
    }

    /// Overwrites the namespace's cached key counts.
    fn set_key_counts(m: &mut Machine, run_keys: RunKeyCounts, all: u64) {
        let namespace = m.applier.pending_batch().unwrap().cached.namespaces.get_mut("default").unwrap();
        namespace.run_keys = run_keys;
        namespace.row.counts.idempotency_keys = all;
    }

    fn trigger(key: Option<&str>) -> Command {
        let idempotency = key.map(|key| Idempotency { key: key.into(), fingerprint: 1 });
        Command::TriggerTask(TriggerTask { task: named("a"), idempotency })
    }

    #[test]
    fn idempotency_key_limit_excludes_dedup_and_rate_keys() {
        let limit = limits::IDEMPOTENCY_KEYS;
        let cases = [(limit + 4, None), (limit + 5, Some(Code::QuotaExceeded))];
        for (all, rejected) in cases {
            let mut m = Machine::new();
            m.create("a", manual_task(), None);
            set_key_counts(&mut m, RunKeyCounts { rates: 2, dedups: 3, contents: 0, breakers: 0 }, all);
            assert_eq!(code(&m.run(trigger(Some("new")))), rejected, "{all} keys");
        }
    }

    #[test]
    fn dedup_and_rate_keys_are_limited_separately() {
        let limit = limits::RUN_KEYS;
        let cases = [(limit - 1, limit - 1, false), (limit, 0, true), (0, limit, true)];
        for (rates, dedups, rejected) in cases {
            let mut m = Machine::new();
            m.create("a", with_keys(), None);
            set_key_counts(&mut m, RunKeyCounts { rates, dedups, contents: 0, breakers: 0 }, rates + dedups);
            let actual = code(&m.run(trigger(None)));
            let expected = rejected.then_some(Code::QuotaExceeded);
            assert_eq!(actual, expected, "{rates} rates, {dedups} dedups");
        }
        let mut m = Machine::new();
        m.create("a", with_keys(), None);
        m.run(trigger(None));
        set_key_counts(&mut m, RunKeyCounts { rates: limit, dedups: limit, contents: 0, breakers: 0 }, 2 * limit);
        assert_eq!(code(&m.run(trigger(None))), None, "existing keys need no quota");
    }

    #[test]
    fn dedup_and_rate_keys_are_counted_separately() {
        let mut m = Machine::new();
        m.create("a", with_keys(), None);
        let idempotency = Some(Idempotency { key: "c".into(), fingerprint: 1 });
        m.run(Command::TriggerTask(TriggerTask { task: named("a"), idempotency }));
        let counts = |m: &mut Machine| {
            let cached = &m.applier.pending_batch().unwrap().cached.namespaces["default"];
            let counts = (cached.run_keys, cached.row.counts.idempotency_keys);
            assert_eq!(RunKeyCounts::load(m.view().read(), "default").unwrap(), counts.0);
            counts
        };
        assert_eq!(counts(&mut m), (RunKeyCounts { rates: 1, dedups: 1, contents: 0, breakers: 0 }, 3));
        let run = m.view().live_runs(None, 1).unwrap()[0].id;
        m.outcome(run, Outcome::Succeeded);
        m.now = at(3600);
        assert_eq!(m.run(Command::ExpireKeys { before: at(3600), max_keys: 9 }), Reply::Lines { done: 3 });
        assert_eq!(counts(&mut m), (RunKeyCounts::default(), 0));
    }
}
