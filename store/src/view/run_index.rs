//! Lists a namespace's runs across its tasks, newest first. Finished runs come from their index. Live runs come from
//! their own table, which all namespaces share. Pagination works as in [`super::lists`].

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;

use campanile_model::{MinuteCounts, Namespace, Run, RunId, RunState, TaskId, Timestamp};

use super::View;
use super::lists::{Page, PageBuilder, has_labels};
use crate::error::StoreResult;
use crate::schema::{self, RunPosition};

/// Selects runs of a namespace. All given conditions must hold.
#[derive(Clone, Debug, Default)]
pub struct RunFilter {
    pub namespace: String,
    /// Empty matches every state.
    pub states: Vec<RunState>,
    /// The run ended at or after `since`, and before `until`. For a live run, the time that it fired counts.
    pub since: Option<Timestamp>,
    pub until: Option<Timestamp>,
    /// The current version of the run's task has all these labels.
    pub labels: Vec<(String, String)>,
    pub after: Option<Vec<u8>>,
    pub max: usize,
}

/// Where a list continues.
#[derive(Clone, Copy)]
struct Cursor {
    before: RunPosition,
    /// The live table is ordered by id alone, so it needs a position of its own.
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

/// A row of either table. A live run comes with its row, and a finished run is read only if it matches.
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
        for mut source in self.sources(filter, &namespace, cursor) {
            sources.extend(source.next().transpose()?.map(|head| (head, source)));
        }
        let mut names: BTreeMap<TaskId, Option<String>> = BTreeMap::new();
        while let Some(newest) = (0..sources.len()).max_by_key(|index| sources[*index].0.position) {
            let (Candidate { position, task, live }, mut source) = sources.swap_remove(newest);
            sources.extend(source.next().transpose()?.map(|head| (head, source)));
            cursor.before = cursor.before.min(position);
            cursor.live_before = live.as_ref().map_or(cursor.live_before, |run| run.id);
            let is_selected = |run: &Run| run.is_listed() && position < end && selects(filter, run.state);
            let name = match names.entry(task) {
                _ if live.as_ref().is_some_and(|run| !is_selected(run)) => None,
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

    /// Opens the tables that may have matching runs, each newest first.
    fn sources(&self, filter: &RunFilter, namespace: &Namespace, cursor: Cursor) -> Vec<Candidates<'_>> {
        let since = filter.since.unwrap_or(Timestamp::MIN);
        let finished = RunState::FINISHED.into_iter().filter(|state| selects(filter, *state)).map(|state| {
            let rows =
                schema::indexed_runs(self.read(), (self.partition(), &filter.namespace), state, since, cursor.before);
            Box::new(rows.map(|row| row.map(|(position, task)| Candidate { position, task, live: None })))
                as Candidates<'_>
        });
        let mut sources: Vec<_> = finished.collect();
        let wants_live = filter.states.is_empty() || filter.states.iter().any(|state| !state.is_finished());
        if wants_live && namespace.counts.live_runs > 0 && self.inner.live_floor < cursor.live_before {
            let [lower, upper] = [self.inner.live_floor, cursor.live_before].map(schema::run_key);
            let rows =
                self.read().scan(schema::LIVE, Bound::Included(&lower), Bound::Excluded(&upper), true).map(|row| {
                    let run: Run = schema::decode(&row?.1)?;
                    Ok(Candidate { position: (run.fired_at, run.id), task: run.task, live: Some(run) })
                });
            let is_in_range =
                move |row: &StoreResult<Candidate>| row.as_ref().map_or(true, |row| row.position.0 >= since);
            sources.push(Box::new(rows.take_while(is_in_range)));
        }
        sources
    }

    /// Returns a task's name if its runs match the filter.
    fn name_if_selected(&self, filter: &RunFilter, namespace: &Namespace, id: TaskId) -> StoreResult<Option<String>> {
        let task = schema::required_task(self.read(), id)?;
        let is_selected = task.namespace == filter.namespace
            && namespace.owns(&task)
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

fn selects(filter: &RunFilter, state: RunState) -> bool {
    filter.states.is_empty() || filter.states.contains(&state)
}
