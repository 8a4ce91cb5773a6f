//! Lists a namespace's runs across its tasks. Finished runs come from their index by time, and the others from their
//! sets. A list by the runs' own labels comes from the index of those instead. Pagination works as in [`super::lists`].

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

use campanile_model::{MinuteCounts, Namespace, Run, RunId, RunState, TaskId, TaskName, TaskState, Timestamp};

use super::View;
use super::lists::{Page, PageBuilder, has_labels};
use super::run_sets::{RunScope, Runs};
use crate::batches::in_batches;
use crate::error::StoreResult;
use crate::lookups;
use crate::schema::{self, RunKind, RunPosition};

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
    /// Lists runs with the names of their tasks, newest first.
    pub fn list_runs(&self, filter: &RunFilter) -> StoreResult<Page<(Run, String)>> {
        let mut builder = PageBuilder::new(filter.max);
        let Some(namespace) = self.namespace(&filter.namespace)? else { return Ok(builder.page) };
        let end = (filter.until.unwrap_or(Timestamp::LAST), RunId(0));
        let start = Cursor { before: end, live_before: RunId(u64::MAX) };
        let mut cursor = filter.after.as_deref().and_then(Cursor::decode).unwrap_or(start);
        cursor.before = cursor.before.min(end);
        let mut sources = Vec::new();
        for mut source in self.sources(filter, cursor)? {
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

    /// Lists runs that have not succeeded, in the order in which they were created. The first page decides which run is
    /// the last, so the retries of listed runs are never listed.
    pub fn list_oldest_runs(&self, filter: &RunFilter) -> StoreResult<Page<Run>> {
        let mut builder = PageBuilder::new(filter.max);
        let Some(namespace) = self.namespace(&filter.namespace)? else { return Ok(builder.page) };
        let (after, last) = match filter.after.as_deref().map(<[u8]>::as_chunks) {
            Some((&[after, last], [])) => (RunId(u64::from_be_bytes(after)), RunId(u64::from_be_bytes(last))),
            _ => (RunId(0), RunId(self.next_run_id().0 - 1)),
        };
        let ids = RunId(after.0.saturating_add(1))..RunId(last.0.saturating_add(1));
        let finished = RunState::FINISHED.into_iter().filter(|state| selects(filter, *state));
        let kinds: Vec<_> = live_kinds(filter).into_iter().chain(finished.filter_map(RunKind::of_state)).collect();
        let mut runs = match filter.run_labels.first() {
            Some(label) => self.labelled(filter, label, ids, false),
            None => {
                self.search(RunScope::new(&filter.namespace, &kinds), self.task_of(filter)?.as_ref(), ids, false)?
            }
        };
        let mut is_selected = BTreeMap::new();
        for run in runs.by_ref() {
            let run = run?;
            if let Entry::Vacant(unknown) = is_selected.entry(run.task) {
                unknown.insert(self.name_if_selected(filter, &namespace, run.task)?.is_some());
            }
            let id = run.id;
            let item = (is_selected[&run.task] && selects_run(filter, &run)).then_some(run);
            if !builder.push(item, || [id, last].map(schema::run_key).concat()) {
                break;
            }
        }
        Ok(Page { next: builder.page.next.filter(|_| runs.next().is_some()), ..builder.page })
    }

    fn task_of(&self, filter: &RunFilter) -> StoreResult<Option<TaskState>> {
        let Some(name) = filter.task.clone() else { return Ok(None) };
        self.find_task(&TaskName { namespace: filter.namespace.clone(), name })
    }

    fn labelled(
        &self,
        filter: &RunFilter,
        label: &(String, String),
        ids: Range<RunId>,
        newest_first: bool,
    ) -> Runs<'_> {
        let ids = schema::labelled_runs(self.read(), &filter.namespace, &label.0, &label.1, ids, newest_first);
        Box::new(in_batches(ids, |ids| lookups::runs_or_delayed(self.read(), &ids)))
    }

    /// Opens the tables that may have matching runs, each newest first.
    fn sources(&self, filter: &RunFilter, cursor: Cursor) -> StoreResult<Vec<Candidates<'_>>> {
        let candidate = |run: StoreResult<Run>| {
            run.map(|run| Candidate { position: (run.created_at(), run.id), task: run.task, live: Some(run) })
        };
        if let Some(label) = filter.run_labels.first() {
            return Ok(vec![Box::new(self.labelled(filter, label, RunId(0)..cursor.live_before, true).map(candidate))]);
        }
        let since = filter.since.unwrap_or(Timestamp::MIN);
        let only_delayed = filter.delayed == Some(true);
        let finished =
            RunState::FINISHED.into_iter().filter(|state| selects(filter, *state) && !only_delayed).map(|state| {
                let rows = schema::indexed_runs(self.read(), &filter.namespace, state, since, cursor.before);
                Box::new(rows.map(|row| row.map(|(position, task)| Candidate { position, task, live: None })))
                    as Candidates<'_>
            });
        let mut sources: Vec<_> = finished.collect();
        let task = self.task_of(filter)?;
        let mut add_unfinished = |kinds: &[RunKind], end: RunId| -> StoreResult<()> {
            let runs = self.search(RunScope::new(&filter.namespace, kinds), task.as_ref(), RunId(0)..end, true)?;
            let is_in_range =
                move |row: &StoreResult<Candidate>| row.as_ref().map_or(true, |row| row.position.0 >= since);
            sources.push(Box::new(runs.map(candidate).take_while(is_in_range)));
            Ok(())
        };
        let kinds = live_kinds(filter);
        if !kinds.is_empty() && self.namespace(&filter.namespace)?.is_some_and(|row| row.counts.live_runs > 0) {
            let end = cursor.live_before;
            add_unfinished(&kinds, filter.until.map_or(Ok(end), |until| self.end_of_runs_before(until, end))?)?;
        }
        let wants_delayed = filter.delayed != Some(false) && selects(filter, RunState::Pending);
        if wants_delayed && self.job_counts(&filter.namespace)?.delayed > 0 {
            add_unfinished(&[RunKind::Delayed], cursor.live_before)?;
        }
        Ok(sources)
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
        let mut minutes = schema::all_minute_counts(self.read(), namespace)?;
        minutes.retain(|counts| counts.minute >= since.minute());
        minutes.sort_unstable_by_key(|counts| counts.minute);
        Ok(minutes)
    }

    /// Returns whether runs that finished before level 16 have yet to be indexed.
    pub fn has_runs_to_index(&self) -> StoreResult<bool> {
        Ok(schema::index_cursor(self.read())?.is_some())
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

/// Returns the kinds of the live runs that may match.
fn live_kinds(filter: &RunFilter) -> Vec<RunKind> {
    let pending = selects(filter, RunState::Pending);
    let started = selects(filter, RunState::Running) || selects(filter, RunState::Retrying);
    let kinds = [(RunKind::Unqueued, pending || started), (RunKind::Pending, pending), (RunKind::Started, started)];
    kinds
        .into_iter()
        .filter(|(_, is_selected)| *is_selected && filter.delayed != Some(true))
        .map(|(kind, _)| kind)
        .collect()
}

fn selects(filter: &RunFilter, state: RunState) -> bool {
    filter.states.is_empty() || filter.states.contains(&state)
}
