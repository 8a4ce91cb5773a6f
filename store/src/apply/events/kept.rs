//! Keeps matches that have no run: those that wait for room in the quota of live runs, and those that did not fire and
//! can be replayed. Each has a copy of its event, and is removed by the entry that fires it.

use campanile_model::api::MatchState::{self, Delayed, Unfired, Waiting};
use campanile_model::{
    Code, Counts, DelayedMatch, EVENT_STEP, EventChain, EventWait, KeptMatch, ListenerId, Match, MatchId, Reason,
    Reply, Rule, StoredEvent, TaskName, TaskState, TaskStatus, Timestamp, limits, text,
};
use campanile_seam::{knob, sometimes};

use super::STEP_BYTES;
use super::delays::delayed_matches;
use super::delays::end_pending;
use crate::apply::context::{Apply, ApplyResult, reject};
use crate::error::StoreResult;
use crate::schema::{self, InboxKey, Matches, Wait, Waiter};

impl Apply<'_> {
    /// Has the later events that a match's workflow waits for kept, or ends that.
    pub(super) fn set_match_interests(
        &mut self,
        namespace: &str,
        state: MatchState,
        id: MatchId,
        waits: &[EventWait],
        is_interested: bool,
    ) -> StoreResult<()> {
        let waiter = if state == Unfired { Waiter::Unfired(id.task) } else { Waiter::Pending(id.task) };
        let interest = Wait { key: None, from: id.event + 1, waiter };
        waits.iter().try_for_each(|wait| match is_interested {
            true => self.add_wait(namespace, wait, interest),
            false => self.remove_wait(namespace, ListenerId::of(wait), interest),
        })
    }

    fn add_kept(&mut self, namespace: &str, state: MatchState, id: MatchId, kept: &KeptMatch) -> StoreResult<()> {
        Matches(InboxKey { namespace }, state).set(self.overlay, id, Some(kept));
        let inbox = self.inbox_mut(namespace);
        inbox.pending += u64::from(state == Waiting);
        if state == Waiting { &mut inbox.waiting } else { &mut inbox.unfired }.add(id.at);
        self.set_match_interests(namespace, state, id, &kept.waits, true)
    }

    fn remove_kept(&mut self, namespace: &str, state: MatchState, id: MatchId, kept: &KeptMatch) -> StoreResult<()> {
        Matches(InboxKey { namespace }, state).set::<KeptMatch>(self.overlay, id, None);
        let inbox = self.inbox_mut(namespace);
        inbox.pending -= u64::from(state == Waiting);
        if state == Waiting { &mut inbox.waiting } else { &mut inbox.unfired }.remove();
        self.set_match_interests(namespace, state, id, &kept.waits, false)
    }

    /// Records that a match did not fire for a reason that a person can remove, and keeps it for a replay. `is_due` says
    /// that it has been through its trigger's delay. The caller writes the task.
    pub(super) fn leave_unfired(
        &mut self,
        task: &mut TaskState,
        number: u64,
        stored: &StoredEvent,
        reason: Reason,
        detail: &str,
        is_due: bool,
    ) -> StoreResult<()> {
        let namespace = &task.namespace.clone();
        if !self.level().has(Rule::KeptMatches) {
            self.record_unfired(task, stored, reason, detail);
            return Ok(());
        }
        if reason != Reason::Paused {
            task.details.matches.failed_at = Some(self.time);
        }
        if self.inbox(namespace).unfired.count >= self.pending_quota(namespace) {
            let detail = format!("{detail} (not kept for a replay: the quota of pending events is full)");
            self.record_unfired(task, stored, reason, detail.trim_start());
            self.inbox_mut(namespace).dropped += 1;
            return Ok(());
        }
        self.record_unfired(task, stored, reason, detail);
        task.details.matches.unfired += 1;
        let id = MatchId { at: self.time.saturating_add(limits::UNFIRED_KEPT), task: task.id, event: number };
        let unfired = Some((reason, text::shorten(detail.to_owned(), limits::ERROR_BYTES)));
        let kept = KeptMatch { waits: self.event_waits_of(task)?, unfired, is_due, event: stored.clone() };
        self.add_kept(namespace, Unfired, id, &kept)
    }

    fn has_room_for_run(&self, namespace: &str) -> bool {
        self.check_derived_quota(namespace, Counts { live_runs: 1, ..Counts::default() }).is_none()
    }

    /// Returns whether a new match can fire without exceeding the quota, and without passing one that waits.
    pub(super) fn has_room_for_match(&self, namespace: &str) -> bool {
        self.inbox(namespace).waiting.count == 0 && self.has_room_for_run(namespace)
    }

    /// Keeps a match until there is room for its run. The caller writes the task.
    pub(super) fn wait_for_room(&mut self, task: &mut TaskState, number: u64, stored: &StoredEvent) -> StoreResult<()> {
        if !self.has_room_to_wait(&task.namespace) {
            let detail = "the namespace has reached its quotas of live runs and of pending events";
            return self.leave_unfired(task, number, stored, Reason::Rejected, detail, true);
        }
        sometimes!(MatchWaited);
        task.details.matches.pending += 1;
        let id = MatchId { at: stored.accepted_at, task: task.id, event: number };
        let kept = KeptMatch { waits: self.event_waits_of(task)?, unfired: None, is_due: true, event: stored.clone() };
        self.add_kept(&task.namespace, Waiting, id, &kept)
    }

    /// Fires the oldest matches that wait, as far as there is room. Returns their number.
    pub(super) fn fire_waiting(&mut self, namespace: &str) -> ApplyResult<u32> {
        let Some(first) = self.inbox(namespace).waiting.first else { return Ok(0) };
        let mut from = MatchId::first_at(first);
        let max_bytes = self.overlay.bytes() + STEP_BYTES;
        let mut done = 0;
        while done < knob!(EventStep, EVENT_STEP)
            && self.overlay.bytes() < max_bytes
            && self.has_room_for_run(namespace)
        {
            let next = Matches(InboxKey { namespace }, Waiting).next::<KeptMatch>(&self.read(), from)?;
            let Some((id, kept)) = next else { break };
            self.inbox_mut(namespace).waiting.first = Some(id.at);
            self.remove_kept(namespace, Waiting, id, &kept)?;
            if let Some(mut task) = self.undeleted_task(id.task)? {
                end_pending(&mut task);
                if task.status == TaskStatus::Paused {
                    self.leave_unfired(&mut task, id.event, &kept.event, Reason::Paused, "", true)?;
                } else {
                    self.fire_or_record(&mut task, id.event, &kept.event, self.time, id.event + 1)?;
                }
                self.save_task(&task);
            }
            from = id;
            done += 1;
        }
        Ok(done as u32)
    }

    /// Does one bounded step, and returns whether more unfired matches have expired.
    pub(super) fn remove_expired_matches(&mut self, namespace: &str) -> StoreResult<bool> {
        let Some(first) = self.inbox(namespace).unfired.first.filter(|at| *at <= self.time) else { return Ok(false) };
        let mut from = MatchId::first_at(first);
        let mut bytes = 0;
        let mut done = 0;
        loop {
            let next = Matches(InboxKey { namespace }, Unfired).next::<KeptMatch>(&self.read(), from)?;
            let Some((id, kept)) = next else { return Ok(false) };
            self.inbox_mut(namespace).unfired.first = Some(id.at);
            if id.at > self.time || done >= knob!(EventStep, EVENT_STEP) || bytes >= STEP_BYTES {
                return Ok(id.at <= self.time);
            }
            self.remove_kept(namespace, Unfired, id, &kept)?;
            if let Some(mut task) = self.undeleted_task(id.task)? {
                task.details.matches.unfired -= 1;
                self.save_task(&task);
                self.inbox_mut(namespace).dropped += 1;
            }
            from = id;
            bytes += kept.event.event.bytes();
            done += 1;
        }
    }

    /// Has the matches of a task that is being deleted removed, so that they do not fill the quota.
    pub fn orphan_matches(&mut self, task: &TaskState) {
        if task.details.matches.pending + task.details.matches.unfired > 0 {
            self.inbox_mut(&task.namespace).orphans_from = Some((Delayed, MatchId::first_at(Timestamp::MIN)));
        }
    }

    /// Does one bounded step of that, and returns whether more is left.
    pub(super) fn remove_orphans(&mut self, namespace: &str) -> StoreResult<bool> {
        let mut bytes = 0;
        let mut next = self.inbox(namespace).orphans_from;
        for _ in 0..knob!(EventStep, EVENT_STEP) {
            let Some((state, from)) = next.filter(|_| bytes < STEP_BYTES) else { break };
            let found = Matches(InboxKey { namespace }, state).scan(&self.read(), from).next().transpose()?;
            let Some((id, row)) = found else {
                let later = [Delayed, Waiting, Unfired].into_iter().skip_while(|other| *other != state).nth(1);
                next = later.map(|state| (state, MatchId::first_at(Timestamp::MIN)));
                continue;
            };
            next = Some((state, id.successor()));
            bytes += row.len();
            match self.undeleted_task(id.task)? {
                Some(_) => {}
                None if state == Delayed => {
                    self.remove_delayed(namespace, id, &schema::decode::<DelayedMatch>(&row)?.delay)?
                }
                None => self.remove_kept(namespace, state, id, &schema::decode(&row)?)?,
            }
        }
        if next != self.inbox(namespace).orphans_from {
            self.inbox_mut(namespace).orphans_from = next;
        }
        Ok(next.is_some())
    }

    fn task_of_matches(&self, namespace: &str, name: &str) -> ApplyResult<TaskState> {
        self.check_namespace_open(namespace)?;
        self.existing_task(&TaskName { namespace: namespace.to_owned(), name: name.to_owned() })
    }

    /// Removes matches, and replies with their number. The ledger records a pending one as withdrawn.
    pub(super) fn cancel_matches(
        &mut self,
        namespace: &str,
        task: &str,
        state: MatchState,
        ids: &[MatchId],
    ) -> ApplyResult {
        let mut task = self.task_of_matches(namespace, task)?;
        let mut done = 0;
        let matches = Matches(InboxKey { namespace }, state);
        let task_id = task.id;
        for id in ids.iter().copied().filter(|id| id.task == task_id) {
            let event = if state == Delayed {
                let Some(DelayedMatch { event, delay }) = matches.get(&self.read(), id)? else { continue };
                self.remove_delayed(namespace, id, &delay)?;
                event
            } else {
                let Some(kept) = matches.get::<KeptMatch>(&self.read(), id)? else { continue };
                self.remove_kept(namespace, state, id, &kept)?;
                kept.event
            };
            if state == Unfired {
                task.details.matches.unfired -= 1;
            } else {
                end_pending(&mut task);
                self.record_unfired(&mut task, &event, Reason::Withdrawn, "cancelled by a caller");
            }
            done += 1;
        }
        self.save_task(&task);
        Ok(Reply::Lines { done })
    }

    /// Lets a delayed match that came during a pause fire when it is due. Returns whether there was one.
    fn release_paused_match(&mut self, namespace: &str, id: MatchId) -> StoreResult<bool> {
        let delayed = delayed_matches(namespace).get::<DelayedMatch>(&self.read(), id)?;
        let Some(mut delayed) = delayed.filter(|delayed| delayed.delay.is_paused) else { return Ok(false) };
        delayed.delay.is_paused = false;
        delayed_matches(namespace).set(self.overlay, id, Some(&delayed));
        Ok(true)
    }

    /// Fires or delays unfired matches, and replies with their number. One that the quota or the task's `overlap` or
    /// keys do not let fire stays as it is.
    pub(super) fn replay_matches(
        &mut self,
        namespace: &str,
        task: &str,
        version: u32,
        matches: &[(MatchId, Match)],
    ) -> ApplyResult {
        let mut task = self.task_of_matches(namespace, task)?;
        let mut done = 0;
        if task.status == TaskStatus::Paused || task.version != version {
            return reject(Code::InvalidField, "the task was paused or changed during the replay; replay again");
        }
        let task_id = task.id;
        for (id, matched) in matches.iter().filter(|(id, _)| id.task == task_id) {
            let kept = Matches(InboxKey { namespace }, Unfired).get::<KeptMatch>(&self.read(), *id)?;
            let Some(kept) = kept else {
                done += u32::from(self.release_paused_match(namespace, *id)?);
                continue;
            };
            // A person has asked for the run, so it starts a new chain.
            let mut stored = StoredEvent { depth: 0, chain: EventChain::default(), ..kept.event.clone() };
            stored.starters.extend(self.caller.clone().filter(|caller| !kept.event.starters.contains(caller)));
            if let Match::Delay(delay) = matched {
                if !self.has_room_to_wait(namespace) {
                    break;
                }
                self.remove_kept(namespace, Unfired, *id, &kept)?;
                self.delay_match(&mut task, id.event, &stored, (**delay).clone(), self.time)?;
            } else {
                if !self.has_room_for_run(namespace) {
                    break;
                }
                match self.fire_event(&mut task, id.event, &stored, self.time, id.event + 1)? {
                    Some((Reason::Deduplicated, _)) => {
                        self.record_unfired(&mut task, &stored, Reason::Deduplicated, "")
                    }
                    Some(_) => continue,
                    None => {}
                }
                self.remove_kept(namespace, Unfired, *id, &kept)?;
            }
            sometimes!(MatchReplayed);
            task.details.matches.unfired -= 1;
            done += 1;
        }
        self.save_task(&task);
        Ok(Reply::Lines { done })
    }
}
