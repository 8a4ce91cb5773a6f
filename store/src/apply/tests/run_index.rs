//! Tests of the list of runs across tasks, and of the counts by minute.

use campanile_model::*;

use crate::RunFilter;
use crate::apply::testing::*;

/// Lists runs with a page for each, so that every cursor is used.
fn list(m: &Machine, filter: RunFilter) -> Vec<RunId> {
    let mut filter = RunFilter { namespace: "default".into(), max: 1, ..filter };
    let mut runs = Vec::new();
    loop {
        let page = m.view().list_runs(&filter).unwrap();
        runs.extend(page.items.into_iter().map(|(run, _)| run.id));
        filter.after = page.next;
        if filter.after.is_none() {
            return runs;
        }
    }
}

#[test]
fn runs_are_listed_newest_first_by_their_last_time() {
    let mut m = Machine::new();
    let labels = [("team".to_owned(), "x".to_owned())];
    let id = m.create("a", TaskSpec { labels: labels.clone().into(), ..manual_task() }, None);
    m.create("b", manual_task(), None);
    let [slow, old_live, fast, new_live] = [(1, "a"), (2, "b"), (3, "b"), (5, "a")].map(|(secs, name)| {
        m.now = at(secs);
        let run = m.trigger(name);
        if secs == 3 {
            m.outcome(run, Outcome::Succeeded);
        }
        run
    });
    m.now = at(70);
    m.outcome(slow, Outcome::Failed);

    let all = RunFilter::default;
    assert_eq!(list(&m, all()), [slow, new_live, fast, old_live]);
    assert_eq!(list(&m, RunFilter { states: vec![RunState::Failed, RunState::Succeeded], ..all() }), [slow, fast]);
    assert_eq!(list(&m, RunFilter { states: vec![RunState::Running], ..all() }), [new_live, old_live]);
    assert_eq!(list(&m, RunFilter { since: Some(at(3)), until: Some(at(5)), ..all() }), [fast]);
    assert_eq!(list(&m, RunFilter { since: Some(at(9)), until: Some(at(1)), ..all() }), []);
    assert_eq!(list(&m, RunFilter { labels: labels.into(), ..all() }), [slow, new_live]);

    m.run(Command::TrimLedger { task: id, before: at(2), max_lines: 9 });
    assert_eq!(list(&m, all()), [new_live, fast, old_live]);
    let counts = m.view().run_counts("default", at(0)).unwrap();
    let expected = [(at(0), [1, 0, 0, 0, 0]), (at(60), [0, 1, 0, 0, 0])];
    let max_lateness = campanile_model::Millis(0);
    let expected = expected.map(|(minute, counts)| MinuteCounts { minute, counts, max_lateness });
    assert_eq!(counts, expected, "counts outlive their runs");
}

#[test]
fn counts_do_not_depend_on_how_entries_are_batched() {
    let mut m = Machine::new();
    m.create("a", manual_task(), None);
    // The last minute reuses the slot of the first.
    for secs in [0, 1, 61, 1441 * 60] {
        m.now = at(secs);
        let run = m.trigger("a");
        m.outcome(run, Outcome::Succeeded);
    }
    let mut lagging = Machine::blank();
    m.log.iter().for_each(|(index, entry)| drop(lagging.applier.apply(*index, entry).unwrap()));
    lagging.applier.commit(m.index, b"mark").unwrap();
    assert_eq!(lagging.view().digest().unwrap(), m.view().digest().unwrap());
    let counts = m.view().run_counts("default", at(0)).unwrap();
    assert_eq!(
        counts.iter().map(|counts| (counts.minute, counts.counts[0])).collect::<Vec<_>>(),
        [(at(60), 1), (m.now, 1)]
    );
}

#[test]
fn runs_from_before_level_16_are_indexed_in_steps() {
    let mut m = Machine::at_level(Level::BASELINE).with_node();
    m.create("a", manual_task(), None);
    let runs = [(); 3].map(|()| m.trigger("a"));
    runs.iter().for_each(|run| assert!(m.outcome(*run, Outcome::Failed)));
    m.run(Command::RaiseLevel { to: Level::V16 });
    for done in [2, 1] {
        assert!(m.view().has_runs_to_index().unwrap());
        assert_eq!(m.run(Command::IndexRuns { max_runs: 2 }), Reply::Lines { done });
    }
    assert_eq!(list(&m, RunFilter::default()), [runs[2], runs[1], runs[0]]);
    assert_eq!((m.view().has_runs_to_index().unwrap(), m.view().check_integrity().unwrap()), (false, Vec::new()));
}

fn list_oldest(m: &Machine, filter: RunFilter) -> Vec<RunId> {
    let mut filter = RunFilter { namespace: "default".into(), max: 1, ..filter };
    let mut runs = Vec::new();
    loop {
        let page = m.view().list_oldest_runs(&filter).unwrap();
        runs.extend(page.items.into_iter().map(|run| run.id));
        filter.after = page.next;
        if filter.after.is_none() {
            return runs;
        }
    }
}

#[test]
fn lists_are_the_same_before_while_and_after_the_sets_are_filled() {
    let mut m = Machine::at_level(Level::V18).with_node();
    m.create("hook", manual_task(), None);
    m.create("job", queue_task(), None);
    let [failed, sent, leased, waiting] = ["hook", "hook", "job", "job"].map(|name| m.trigger(name));
    m.outcome(failed, Outcome::Failed);
    m.claim(claim_of("w", None, 1));
    let in_states = |states: &[RunState]| RunFilter { states: states.to_vec(), ..RunFilter::default() };
    let mut steps = vec![Command::IndexRuns { max_runs: 3 }; 2];
    steps.push(Command::RaiseLevel { to: Level::V19 });
    loop {
        assert_eq!(list(&m, in_states(&[RunState::Running])), [leased, sent]);
        assert_eq!(list_oldest(&m, in_states(&[RunState::Pending, RunState::Failed])), [failed, waiting]);
        let queued = m.view().runs_in_queue("default", "mail", None, 9).unwrap().items;
        assert_eq!(queued.iter().map(|run| run.id).collect::<Vec<_>>(), [leased, waiting]);
        assert_eq!(m.view().waiting_since("default", "mail").unwrap(), Some(at(0)));
        assert_eq!(m.view().check_integrity().unwrap(), Vec::<String>::new());
        let Some(step) = steps.pop() else { break };
        m.run(step);
        assert_eq!(m.view().has_sets_to_fill().unwrap(), !steps.is_empty());
    }
}

#[test]
fn a_filter_by_name_also_finds_the_runs_of_a_deleted_task_with_that_name() {
    let mut m = Machine::new();
    m.create("a", queue_task(), None);
    m.create("b", queue_task(), None);
    let old = m.trigger("a");
    m.delete("a", false);
    m.create("a", queue_task(), None);
    let [_, new, _] = ["b", "a", "b"].map(|name| m.trigger(name));
    let filter = RunFilter { task: Some("a".into()), ..RunFilter::default() };
    assert_eq!((list(&m, filter.clone()), list_oldest(&m, filter)), (vec![new, old], vec![old, new]));
}

#[test]
fn until_lists_exactly_the_earlier_live_runs() {
    let mut m = Machine::new();
    m.create("a", queue_task(), None);
    let mut runs = Vec::new();
    for secs in 0..20 {
        m.now = at(secs / 2);
        runs.insert(0, m.trigger("a"));
    }
    for secs in 0..=10 {
        let filter = RunFilter { until: Some(at(secs)), ..RunFilter::default() };
        assert_eq!(list(&m, filter), runs[20 - 2 * secs as usize..], "until second {secs}");
    }
}
