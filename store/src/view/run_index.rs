//! Lists a namespace's runs across its tasks, newest first. Finished runs come from their index. Live runs and delayed
//! jobs come from their own tables, which all namespaces share. A list by the runs' own labels comes from the index of
//! those instead. Pagination works as in [`super::lists`].

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use campanile_model::{MinuteCounts, Namespace, Run, RunId, RunState, TaskId, Timestamp};

use super::View;
use super::lists::{Page, PageBuilder, has_labels};
use crate::error::{StoreError, StoreResult};
use crate::schema::{self, RunPosition};

/// Selects runs of a namespace. All given conditions must hold.
#[derive(Clone, Debug, Default)]
pub struct RunFilter {
    pub namespace: String,
    /// Empty matches every state.
    pub states: Vec<RunState>,
    /// The run ended at or after `since`, and before `until`. For a live run, the time that it was created counts.
    pub since: Option<Timestamp>,
    pub until: Option<Timestamp>,
    /// The current version of the run's task has all these labels.
    pub labels: Vec<(String, String)>,
    /// The run itself has all these labels.
    pub run_labels: Vec<(String, String)>,
    /// The name or id of the run's task.
    pub task: Option<String>,
    /// Whether the run is a job that is not due yet.
    pub delayed: Option<bool>,
    pub after: Option<Vec<u8>>,
    pub max: usize,
}

/// Where a list continues.
#[derive(Clone, Copy)]
struct Cursor {
    before: RunPosition,
    /// The other tables are ordered by id alone, so they need a position of their own.
    live_before: RunId,
}

impl Cursor {
    fn encode(self) -> Vec<u8> {
        let (at, run) = self.before;
        [at.as_millis().to_be_bytes(), schema::run_key(run), schema::run_key(self.live_before)].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (&[at, run, live], []) = bytes.as_chunks() else { return None };
        let before = (Timestamp::from_millis(i64::from_be_bytes(at)), RunId(u64::from_be_bytes(run)));
        Some(Self { before, live_before: RunId(u64::from_be_bytes(live)) })
    }
}

/// A row of any table. A run from the index of finished runs is read only if its task matches.
struct Candidate {
    position: RunPosition,
    task: TaskId,
    live: Option<Run>,
}

type Candidates<'a> = Box<dyn Iterator<Item = StoreResult<Candidate>> + 'a>;

impl View {
    /// Lists runs with the names of their tasks.
    pub fn list_runs(&self, filter: &RunFilter) -> StoreResult<Page<(Run, String)>> {
        let mut builder = PageBuilder::new(filter.max);
        let Some(namespace) = self.namespace(&filter.namespace)? else { return Ok(builder.page) };
        let end = (filter.until.unwrap_or(Timestamp::LAST), RunId(0));
        let start = Cursor { before: end, live_before: RunId(u64::MAX) };
        let mut cursor = filter.after.as_deref().and_then(Cursor::decode).unwrap_or(start);
        cursor.before = cursor.before.min(end);
        let mut sources = Vec::new();
        let has_delayed = self.job_counts(&filter.namespace)?.delayed > 0;
        for mut source in self.sources(filter, &namespace, has_delayed, cursor) {
            sources.extend(source.next().transpose()?.map(|head| (head, source)));
        }
        let mut names: BTreeMap<TaskId, Option<String>> = BTreeMap::new();
        while let Some(newest) = (0..sources.len()).max_by_key(|index| sources[*index].0.position) {
            let (Candidate { position, task, live }, mut source) = sources.swap_remove(newest);
            sources.extend(source.next().transpose()?.map(|head| (head, source)));
            cursor.before = cursor.before.min(position);
            cursor.live_before = live.as_ref().map_or(cursor.live_before, |run| run.id);
            let name = match names.entry(task) {
                _ if live.as_ref().is_some_and(|run| !selects_run(filter, run)) => None,
                Entry::Occupied(known) => known.get().clone(),
                Entry::Vacant(unknown) => unknown.insert(self.name_if_selected(filter, &namespace, task)?).clone(),
            };
            let item = match name {
                Some(name) => {
                    Some((live.map_or_else(|| schema::required_finished_run(self.read(), position.1), Ok)?, name))
                }
                None => None,
            };
            if !builder.push(item, || cursor.encode()) {
                break;
            }
        }
        Ok(Page { next: builder.page.next.filter(|_| !sources.is_empty()), ..builder.page })
    }

    /// Lists runs in the order in which they were created. The first page decides which run is the last,
    /// so the retries of listed runs are never listed. Each page reads the whole index of the selected states.
    pub fn list_oldest_runs(&self, filter: &RunFilter) -> StoreResult<Page<Run>> {
        let mut page = Page { items: Vec::new(), next: None };
        let Some(namespace) = self.namespace(&filter.namespace)? else { return Ok(page) };
        let (after, last) = match filter.after.as_deref().map(<[u8]>::as_chunks) {
            Some((&[after, last], [])) => (RunId(u64::from_be_bytes(after)), RunId(u64::from_be_bytes(last))),
            _ => (RunId(0), RunId(u64::MAX)),
        };
        let all = Cursor { before: (filter.until.unwrap_or(Timestamp::LAST), RunId(0)), live_before: RunId(u64::MAX) };
        let (mut oldest, mut newest, mut is_selected) = (BTreeSet::new(), after, BTreeMap::new());
        for candidate in self.sources(filter, &namespace, false, all).into_iter().flatten() {
            let Candidate { position: (_, id), task, live } = candidate?;
            if id <= after || id > last || live.is_some_and(|run| !selects_run(filter, &run)) {
                continue;
            }
            if let Entry::Vacant(unknown) = is_selected.entry(task) {
                unknown.insert(self.name_if_selected(filter, &namespace, task)?.is_some());
            }
            if is_selected[&task] {
                newest = newest.max(id);
                oldest.insert(id);
                if oldest.len() > filter.max {
                    oldest.pop_last();
                }
            }
        }
        page.next = oldest.last().filter(|id| **id < newest).map(|id| [*id, newest].map(schema::run_key).concat());
        for id in oldest {
            page.items.extend(self.run_or_delayed(id)?);
        }
        Ok(page)
    }

    /// Opens the tables that may have matching runs, each newest first.
    fn sources(
        &self,
        filter: &RunFilter,
        namespace: &Namespace,
        has_delayed: bool,
        cursor: Cursor,
    ) -> Vec<Candidates<'_>> {
        let candidate = |run: Run| Candidate { position: (run.created_at(), run.id), task: run.task, live: Some(run) };
        let read_run = move |id: RunId| {
            let missing = || StoreError::Corrupt(format!("run {id} is in an index but has no row"));
            self.run_or_delayed(id)?.map(candidate).ok_or_else(missing)
        };
        let (place, since) = ((self.partition(), filter.namespace.as_str()), filter.since.unwrap_or(Timestamp::MIN));
        if let Some((key, value)) = filter.run_labels.first() {
            let runs = schema::labelled_runs(self.read(), place, (key, value), cursor.live_before);
            return vec![Box::new(runs.map(move |id| read_run(id?)))];
        }
        let only_delayed = filter.delayed == Some(true);
        let finished =
            RunState::FINISHED.into_iter().filter(|state| selects(filter, *state) && !only_delayed).map(|state| {
                let rows = schema::indexed_runs(self.read(), place, state, since, cursor.before);
                Box::new(rows.map(|row| row.map(|(position, task)| Candidate { position, task, live: None })))
                    as Candidates<'_>
            });
        let mut sources: Vec<_> = finished.collect();
        let ids = (self.inner.live_floor, cursor.live_before);
        let is_in_range = move |row: &StoreResult<Candidate>| row.as_ref().map_or(true, |row| row.position.0 >= since);
        let wants_live = filter.states.is_empty() || filter.states.iter().any(|state| !state.is_finished());
        if wants_live && !only_delayed && namespace.counts.live_runs > 0 && ids.0 < ids.1 {
            let [lower, upper] = [ids.0, ids.1].map(schema::run_key);
            let rows = self.read().scan(schema::LIVE, Bound::Included(&lower), Bound::Excluded(&upper), true);
            sources
                .push(Box::new(rows.map(move |row| Ok(candidate(schema::decode(&row?.1)?))).take_while(is_in_range)));
        }
        if has_delayed && filter.delayed != Some(false) && selects(filter, RunState::Pending) {
            let jobs = schema::delayed_jobs(self.read(), self.partition(), ids, true).map(move |job| {
                let job = job?;
                Ok(candidate(job.to_run(&schema::required_task(self.read(), job.task)?)))
            });
            sources.push(Box::new(jobs.take_while(is_in_range)));
        }
        sources
    }

    /// Returns a task's name if its runs match the filter.
    fn name_if_selected(&self, filter: &RunFilter, namespace: &Namespace, id: TaskId) -> StoreResult<Option<String>> {
        let task = schema::required_task(self.read(), id)?;
        let is_selected = task.namespace == filter.namespace
            && namespace.owns(&task)
            && filter.task.as_ref().is_none_or(|name| *name == task.name || *name == id.to_string())
            && (filter.labels.is_empty()
                || has_labels(&schema::required_spec(self.read(), id, task.version)?, &filter.labels));
        Ok(is_selected.then(|| task.display_name()))
    }

    /// Reads how many runs of a namespace ended in each minute from `since` on, oldest first. Minutes in which none
    /// ended are absent, and so are most of those that are more than a day old.
    pub fn run_counts(&self, namespace: &str, since: Timestamp) -> StoreResult<Vec<MinuteCounts>> {
        let mut minutes = schema::all_minute_counts(self.read(), self.partition(), namespace)?;
        minutes.retain(|counts| counts.minute >= since.minute());
        minutes.sort_unstable_by_key(|counts| counts.minute);
        Ok(minutes)
    }

    /// Returns whether runs that finished before level 16 have yet to be indexed.
    pub fn has_runs_to_index(&self) -> StoreResult<bool> {
        Ok(schema::index_cursor(self.read(), self.partition())?.is_some())
    }
}

/// Returns whether a run matches the conditions that do not concern its task.
fn selects_run(filter: &RunFilter, run: &Run) -> bool {
    let at = run.finished_at.unwrap_or(run.created_at());
    run.is_listed()
        && selects(filter, run.state)
        && filter.since.is_none_or(|since| at >= since)
        && filter.until.is_none_or(|until| at < until)
        && filter.delayed.is_none_or(|delayed| delayed == run.is_delayed())
        && filter.run_labels.iter().all(|(key, value)| run.details.labels.get(key) == Some(value))
}

fn selects(filter: &RunFilter, state: RunState) -> bool {
    filter.states.is_empty() || filter.states.contains(&state)
}
