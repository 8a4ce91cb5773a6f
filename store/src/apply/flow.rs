//! Flow: limits that runs of many tasks share by a key. A run passes them before each of its attempts.
//!
//! 1. **Concurrency.** So many runs of a key are under way at one time. The others stand in line, and go by priority and age
//!    ([`as_if_since`]). Who leaves lets in the next one, in the same entry: waiting costs nothing, and no place stays empty.
//! 2. **Rate.** The attempts of a key begin apart. Who comes too early stands in line as well: see [`pace`].
//!
//! A place is held until the attempt has ended, also while the run waits in a queue: so workers find no run that they may not
//! have. A run that waits for its time holds none: see [`both`].

mod both;
mod pace;

use std::collections::BTreeMap;
use std::ops::Bound;

use campanile_model::{
    Code, Concurrency, Flow, Gate, Lack, Level, Line, Partition, Run, RunFlow, RunId, RunState, TaskSpec, TaskState,
    Timestamp, Token, as_if_since, limits,
};
use campanile_seam::{bound, filled, sometimes};

use super::context::{Answer, Apply, reject};
use crate::effect::Effect;
use crate::engine::Read;
use crate::error::StoreResult;
use crate::keys::{self, Beside, Kept};
use crate::{lookups, tables};

/// Who leaves lets in so many at most: one takes the place, and one more where the limit was raised.
const LET_IN: u32 = 2;
/// Where limits are raised, an entry lets in so many at most, whatever it raises; and so many whose times have come.
const FILLED: u32 = 1000;

/// A run's priority, and itself.
type Place = (i8, RunId);

/// Of lines in which runs of several priorities wait, by what their keys begin with: the first run of each priority but the
/// highest, whose first the line's own row knows. It says nothing that the rows do not say, and spares the one who looks for the
/// next one their runs, and the remains of those who went before.
pub(super) type Behind = BTreeMap<Vec<u8>, Heads>;

/// By priority: a run, and since when it waits.
type Heads = BTreeMap<i8, (RunId, Timestamp)>;

pub(super) fn load(read: &dyn Read, partition: Partition) -> StoreResult<Behind> {
    let (mut behind, mut before) = (Behind::new(), (Vec::new(), 0));
    for row in tables::beside(read, &keys::beside(partition, Beside::InLine)) {
        let (mut line, _) = row?;
        let (priority, run) = read_place(&line)?;
        line.truncate(line.len() - keys::IN_LINE_BYTES);
        if before.0 == line && before.1 != priority {
            let since = waits_since(&tables::known_live_run(read, run)?);
            behind.entry(line.clone()).or_default().insert(priority, (run, since));
        }
        before = (line, priority);
    }
    Ok(behind)
}

impl Apply<'_> {
    /// Whether a run may start its next attempt now. One that may not is left where it waits, and goes on by itself.
    pub fn admit(&mut self, run: &mut Run) -> StoreResult<bool> {
        let Some(flow) = run.flow.as_deref() else { return Ok(true) };
        if let Some(both) = self.line_of_both(flow).filter(|_| !flow.is_paced) {
            return self.admit_with_both(run, &both);
        }
        let (namespace, concurrency) = (flow.namespace.clone(), flow.flow.concurrency.clone());
        if let Some(concurrency) = concurrency.filter(|_| flow.gate != Gate::Through) {
            let key = self.line_key(&namespace, &concurrency.key);
            let mut line = tables::line(&self.read(), &key)?;
            let limit = self.limit_of(run)?;
            let is_free = has_room(&line, limit);
            // Without a limit it passes all who wait for a place.
            if !is_free || (line.waiting > 0 && limit.is_some()) {
                sometimes!(RunInLine);
                self.stand_in_line(run, &key, line, Gate::InLine { since: self.time })?;
                tables::put_live_run(self.overlay, run);
                if is_free {
                    self.let_in(&key, LET_IN)?;
                }
                return Ok(false);
            }
            line.under_way += 1;
            tables::put_line(self.overlay, &key, &line);
            set_gate(run, Gate::Through);
        }
        self.pace(run)
    }

    /// The run's attempt has ended, or the run while it waited.
    pub fn leave_flow(&mut self, run: &mut Run) -> StoreResult<()> {
        if run.lacks().is_some() {
            self.leave_both(run)?;
            if let Some(flow) = run.flow.as_mut() {
                (flow.gate, flow.is_paced) = (Gate::Outside, false);
            }
            return self.give_times_of(run);
        }
        if run.is_slowed() {
            self.leave_paced_line(run)?;
        }
        let Some(flow) = run.flow.as_mut() else { return Ok(()) };
        flow.is_paced = false;
        let gate = std::mem::take(&mut flow.gate);
        let (Some(concurrency), false) = (&flow.flow.concurrency, gate == Gate::Outside) else { return Ok(()) };
        let place = (flow.flow.priority, run.id);
        let key = self.line_key(&flow.namespace, &concurrency.key);
        let mut line = tables::line(&self.read(), &key)?;
        if let Gate::InLine { .. } = gate {
            self.step_out(&key, place, &mut line)?;
            tables::put_line(self.overlay, &key, &line);
            return Ok(());
        }
        line.under_way -= 1;
        tables::put_line(self.overlay, &key, &line);
        self.let_in(&key, LET_IN).map(drop)
    }

    /// How many of a run's key may be under way.
    fn limit_of(&self, run: &Run) -> StoreResult<Option<u32>> {
        let limit = |flow: &Flow| Some(flow.concurrency.as_ref()?.limit);
        self.said_by_now(run, limit, |spec| Some(spec.concurrency?.key))
    }

    /// A limit of a run. What its task has changed since it fired holds for it, too: there may be no limit any more.
    fn said_by_now<T: PartialEq>(
        &self,
        run: &Run,
        limit: fn(&Flow) -> Option<T>,
        key: fn(TaskSpec) -> Option<String>,
    ) -> StoreResult<Option<T>> {
        let own = run.flow.as_deref().and_then(|flow| limit(&flow.flow));
        let read = self.read();
        let (id, version) = lookups::definition_of(&read, run, self.level())?;
        let task = tables::task(&read, id)?.filter(|task| task.version != version && self.knows_turns());
        let Some(task) = task else { return Ok(own) };
        let now = task.flow.as_deref().and_then(limit);
        if now == own {
            return Ok(own);
        }
        if now.is_none() {
            return Ok(None);
        }
        // It may be that of other keys.
        let key_of = |version| -> StoreResult<Option<String>> { Ok(tables::spec(&read, id, version)?.and_then(key)) };
        Ok(if key_of(version)? == key_of(task.version)? { now } else { own })
    }

    /// The task's limit may have been raised since it was `before`, or taken away: those who wait by its own key go on. Payloads make
    /// other keys, and there may be more than one entry lets in: the leader looks for them.
    pub fn fill_line(&mut self, task: &TaskState, before: Option<Concurrency>) -> StoreResult<()> {
        if !self.knows_turns() {
            return Ok(());
        }
        let now = task.flow.as_ref().and_then(|flow| flow.concurrency.clone());
        let limit = now.as_ref().map_or(u32::MAX, |it| it.limit);
        if before.as_ref().is_some_and(|before| before.limit < limit) {
            self.emit(Effect::LimitEased);
        }
        let Some(concurrency) = now.or(before) else { return Ok(()) };
        let key = self.line_key(&task.namespace, &concurrency.key);
        self.filled += self.let_in(&key, limit.min(FILLED.saturating_sub(self.filled)))?;
        Ok(())
    }

    /// A run that stands in line is looked at again, because its task's limit was raised or taken away, or because it
    /// is time. Whether anybody goes.
    pub fn look_at_line(&mut self, mut run: Run) -> StoreResult<bool> {
        if run.lacks() == Some(Lack::Turn) {
            if self.limit_of(&run)?.is_some() && self.rate_of(&run)?.is_some() {
                return Ok(false);
            }
            // Those before it wait for what does not concern it any more.
            run = self.seek(run, Lack::Time)?;
        }
        if run.is_slowed() {
            return self.wake(run);
        }
        let flow = run.flow.as_deref().filter(|_| self.knows_turns());
        let Some((flow, concurrency)) = flow.and_then(|flow| Some((flow, flow.flow.concurrency.as_ref()?))) else {
            return Ok(false);
        };
        let (key, place) = (self.line_key(&flow.namespace, &concurrency.key), (flow.flow.priority, run.id));
        if self.limit_of(&run)?.is_none() {
            // Anyone who stands before it may have to wait all the same.
            let line = tables::line(&self.read(), &key)?;
            self.let_through(run, &key, place, line)?;
            return Ok(true);
        }
        let done = self.let_in(&key, FILLED.saturating_sub(self.filled))?;
        self.filled += done;
        Ok(done > 0)
    }

    /// Whether a line goes by age and by the limits as they are now. To builds before this level it goes by priority, and by the limits
    /// that its runs have fired under: until all members know better, all do the same.
    fn knows_turns(&self) -> bool {
        self.cached.globals.level >= Level::ROOM
    }

    fn line_key(&self, namespace: &str, key: &str) -> Vec<u8> {
        keys::beside_named(self.partition, Beside::Line, namespace, key)
    }

    /// The line in which a run stands, beside that of those who have both of its keys.
    fn own_line(&self, flow: &RunFlow) -> Option<Vec<u8>> {
        match flow.gate {
            Gate::Outside | Gate::Through | Gate::Replaced { .. } | Gate::Both { lacks: Lack::Turn, .. } => None,
            Gate::InLine { .. } | Gate::Both { lacks: Lack::Place, .. } => self.line_of_places(flow),
            Gate::Slowed { .. } | Gate::Both { lacks: Lack::Time | Lack::TimeToKeep, .. } => self.line_of_times(flow),
        }
    }

    fn line_of_places(&self, flow: &RunFlow) -> Option<Vec<u8>> {
        Some(self.line_key(&flow.namespace, &flow.flow.concurrency.as_ref()?.key))
    }

    fn line_of_times(&self, flow: &RunFlow) -> Option<Vec<u8>> {
        Some(keys::paced_line(self.partition, &flow.namespace, &flow.flow.rate.as_ref()?.key))
    }

    /// The caller writes the run.
    fn stand_in_line(&mut self, run: &mut Run, key: &[u8], line: Line, gate: Gate) -> StoreResult<()> {
        set_gate(run, gate);
        (run.state, run.retry_at) = (RunState::Pending, None);
        self.line_up(run, key, line)?;
        self.arm_giving_up(run);
        self.announce(run);
        Ok(())
    }

    /// Enters a run in a line.
    fn line_up(&mut self, run: &Run, key: &[u8], mut line: Line) -> StoreResult<()> {
        let since = waits_since(run);
        let place = (run.flow.as_ref().map_or(0, |flow| flow.flow.priority), run.id);
        self.overlay.put(keys::NAMES, keys::in_line(key, place), Vec::new());
        line.waiting += 1;
        let is_first = line.first.is_none_or(|first| keys::in_line(key, place) < keys::in_line(key, first));
        let behind = if is_first { line.first.replace(place) } else { Some(place) };
        if let (Some((priority, id)), Some(first)) = (behind, line.first)
            && priority != first.0
        {
            let since = if is_first { waits_since(&tables::known_live_run(&self.read(), id)?) } else { since };
            let of_line = self.cached.behind.entry(keys::in_line_of(key)).or_default();
            let known = of_line.entry(priority).or_insert((id, since));
            *known = (id, since).min(*known);
        }
        tables::put_line(self.overlay, key, &line);
        Ok(())
    }

    /// The caller writes the line.
    fn step_out(&mut self, key: &[u8], place: Place, line: &mut Line) -> StoreResult<()> {
        let (row, line_key) = (keys::in_line(key, place), keys::in_line_of(key));
        self.overlay.delete(keys::NAMES, row.clone());
        line.waiting -= 1;
        let is_first = line.first == Some(place);
        let heads_others = |behind: &Heads| behind.get(&place.0).is_some_and(|(id, _)| *id == place.1);
        if !is_first && !self.cached.behind.get(&line_key).is_some_and(heads_others) {
            return Ok(());
        }
        // Behind it, so that nobody wades through the remains of those who went before, and among those of its priority.
        let end = keys::after_prefix(&row[..=line_key.len()]);
        let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.read().scan(keys::NAMES, Bound::Excluded(&row), upper, false).next().transpose()?;
        let next = next.map(|(key, _)| read_place(&key)).transpose()?;
        let mut behind = self.cached.behind.remove(&line_key).unwrap_or_default();
        if is_first {
            line.first = next.or_else(|| behind.pop_last().map(|(priority, (id, _))| (priority, id)));
        } else if let Some((priority, id)) = next {
            let since = waits_since(&tables::known_live_run(&self.read(), id)?);
            behind.insert(priority, (id, since));
        } else {
            behind.remove(&place.0);
        }
        if !behind.is_empty() {
            self.cached.behind.insert(line_key, behind);
        }
        Ok(())
    }

    /// Who goes next of a line that is not empty.
    fn next_in_line(&self, key: &[u8], first: Place) -> StoreResult<(Place, Run)> {
        let read = self.read();
        let run = tables::known_live_run(&read, first.1)?;
        let (mut next, mut earliest) = (first, as_if_since(first.0, waits_since(&run)));
        let behind = self.cached.behind.get(&keys::in_line_of(key)).filter(|_| self.knows_turns());
        for (priority, (id, since)) in behind.into_iter().flatten().rev() {
            let since = as_if_since(*priority, *since);
            if since < earliest {
                (next, earliest) = ((*priority, *id), since);
            }
        }
        let run = if next == first { run } else { tables::known_live_run(&read, next.1)? };
        Ok((next, run))
    }

    /// Lets in those who are next, as far as there is room for them, and so many at most. Answers how many it were.
    fn let_in(&mut self, key: &[u8], most: u32) -> StoreResult<u32> {
        let mut done = 0;
        while done < most {
            let line = tables::line(&self.read(), key)?;
            let Some(first) = line.first else { return Ok(done) };
            let (place, run) = self.next_in_line(key, first)?;
            if !has_room(&line, self.limit_of(&run)?) {
                return Ok(done);
            }
            let before = line.under_way;
            self.let_through(run, key, place, line)?;
            // One whose time has yet to come leaves the place to the next.
            done += u32::from(tables::line(&self.read(), key)?.under_way > before);
        }
        Ok(done)
    }

    /// A run that stood in line is under way, unless it has to have its time as well.
    fn let_through(&mut self, mut run: Run, key: &[u8], place: Place, mut line: Line) -> StoreResult<()> {
        if run.lacks().is_some() {
            return self.look_for_time(run);
        }
        self.step_out(key, place, &mut line)?;
        // It may have come before the level from which on it holds no place until then.
        let has_both = run.flow.as_deref().is_some_and(|flow| self.line_of_both(flow).is_some());
        line.under_way += u64::from(!has_both);
        tables::put_line(self.overlay, key, &line);
        set_gate(&mut run, if has_both { Gate::Outside } else { Gate::Through });
        let token = self.shared_token();
        self.hand_out(run, token)
    }

    /// Gives a run that has not ended another priority.
    pub fn set_priority(&mut self, run: &mut Run, priority: i8) -> StoreResult<()> {
        if let Some(flow) = run.flow.as_deref() {
            let (gate, place) = (flow.gate, (flow.flow.priority, run.id));
            let of_both = self.line_of_both(flow).filter(|_| run.lacks().is_some());
            let lines = self.own_line(flow).into_iter().chain(of_both);
            if let Some(flow) = run.flow.as_mut() {
                flow.flow.priority = priority;
            }
            for key in lines {
                let mut line = tables::line(&self.read(), &key)?;
                self.step_out(&key, place, &mut line)?;
                self.stand_in_line(run, &key, line, gate)?;
            }
        }
        self.set_priority_in_queue(run, priority)
    }

    /// Too late, it is given up: see [`Run::given_up_at`].
    pub fn arm_giving_up(&mut self, run: &Run) {
        if let Some(wake_at) = run.given_up_at().map(|at| at.max(self.time)) {
            tables::put_retry_timer(self.overlay, wake_at, run.id, run.token);
            self.emit(Effect::RetryArmed { run: run.id, token: run.token, wake_at });
        }
    }

    /// Refuses a run that somebody starts if there is no room for its keys. What is due fires all the same, and has them.
    pub fn check_run_keys(&self, namespace: &str, flow: Option<&Flow>) -> Answer<()> {
        let Some(flow) = flow.filter(|_| self.cached.globals.level >= Level::ROOM) else { return Ok(()) };
        let (mut taken, most) = (self.cached.namespaces[namespace].run_keys, bound!(RunKeys, limits::RUN_KEYS));
        let dedup = flow.dedup.as_ref().map(|dedup| (Kept::Dedup, "dedup", &dedup.key));
        let rate = flow.rate.as_ref().map(|rate| (Kept::Rate, "rate_limit", &rate.key));
        for (kind, what, key) in dedup.into_iter().chain(rate) {
            let named = keys::kept(self.partition, kind, namespace, key);
            let is_new = tables::idempotency(&self.read(), &named)?.is_none();
            let taken = *taken.of_kind(kind);
            if is_new && taken >= most {
                sometimes!(RunKeysFull);
                return reject(Code::QuotaExceeded, format!("{most} keys of `{what}` are taken already"));
            }
            filled!("keys of runs", if is_new { taken as usize + 1 } else { 0 }, most as usize);
        }
        Ok(())
    }

    /// For runs that an entry lets in: each gets one at most, and only tokens of one run are compared.
    fn shared_token(&mut self) -> Token {
        match self.shared_place {
            Some(place) => Token::at(place),
            None => {
                let place = self.next_place();
                self.shared_place = Some(place);
                Token::at(place)
            }
        }
    }
}

fn set_gate(run: &mut Run, gate: Gate) {
    if let Some(flow) = run.flow.as_mut() {
        flow.gate = gate;
    }
}

/// Whether another run may go that has this limit, or none.
fn has_room(line: &Line, limit: Option<u32>) -> bool {
    limit.is_none_or(|limit| line.under_way < u64::from(limit))
}

/// Since when a run stands in line.
fn waits_since(run: &Run) -> Timestamp {
    match run.flow.as_deref().map(|flow| flow.gate) {
        Some(Gate::InLine { since } | Gate::Slowed { since } | Gate::Both { since, .. }) => since,
        _ => run.fired_at,
    }
}

fn read_place(key: &[u8]) -> StoreResult<Place> {
    keys::read_in_line(key).ok_or_else(|| tables::bad_key(keys::NAMES, key))
}

#[cfg(test)]
#[path = "flow_tests.rs"]
mod tests;
