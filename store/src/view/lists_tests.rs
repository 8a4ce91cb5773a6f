//! Tests of paginated task, run and ledger listings.

use campanile_model::*;

use super::*;
use crate::apply::testing::*;
use crate::view::{LedgerQuery, RunQuery};

/// Fetches all pages of size `max` and concatenates their items.
fn pages<T>(max: usize, page: impl Fn(Option<Vec<u8>>, usize) -> Page<T>) -> Vec<T> {
    let mut items = Vec::new();
    let mut after = None;
    loop {
        let page = page(after, max);
        assert!(page.items.len() <= max);
        items.extend(page.items);
        match page.next {
            Some(next) => after = Some(next),
            None => return items,
        }
    }
}

fn names(m: &Machine, max: usize, query: TaskQuery) -> Vec<String> {
    let list = |after, max| m.view().list_tasks(&TaskQuery { after, max, ..query.clone() }).unwrap();
    pages(max, list).iter().map(TaskState::display_name).collect()
}

#[test]
fn tasks_are_listed_by_name_then_by_id_in_pages_of_any_size() {
    let mut m = Machine::new();
    for name in ["pear", "apple/2", "apple/1", "fig"] {
        m.create(name, recurring(), next(60));
    }
    let x = m.create("", manual_task(), None);
    let y = m.create("", one_shot(90), next(90));
    m.delete("fig", false);
    let all = ["apple/1", "apple/2", "pear", &x.to_string(), &y.to_string()];
    for max in 1..7 {
        assert_eq!(names(&m, max, TaskQuery::default()), all, "in pages of {max}");
    }
    let query = |prefix: &str| TaskQuery { name_prefix: prefix.into(), ..TaskQuery::default() };
    assert_eq!(names(&m, 1, query("apple/")), ["apple/1", "apple/2"]);
    assert_eq!(names(&m, 9, query(&x.to_string())), [x.to_string()]);
    let elsewhere = TaskQuery { namespace: "other".into(), ..TaskQuery::default() };
    assert!(names(&m, 9, elsewhere).is_empty());
}

#[test]
fn tasks_are_filtered() {
    let mut m = Machine::new();
    let labels = |value: &str| [("team".to_string(), value.to_string())].into();
    m.create("a", TaskSpec { labels: labels("x"), ..recurring() }, next(60));
    m.create("b", TaskSpec { labels: labels("y"), ..recurring() }, next(70));
    m.create("c", manual_task(), None);
    m.pause("b");
    let all = TaskQuery::default;
    let status = Some(TaskStatus::Paused);
    assert_eq!(names(&m, 1, TaskQuery { status, ..all() }), ["b"]);
    assert_eq!(names(&m, 1, TaskQuery { due_from: Some(at(61)), ..all() }), ["b"]);
    assert_eq!(names(&m, 1, TaskQuery { due_until: Some(at(70)), ..all() }), ["a"]);
    let mut labels = vec![("team".to_string(), "x".to_string())];
    assert_eq!(names(&m, 1, TaskQuery { labels: labels.clone(), ..all() }), ["a"]);
    labels.push(("tier".into(), "1".into()));
    assert_eq!(names(&m, 1, TaskQuery { labels, ..all() }), [""; 0], "every label must match");
}

#[test]
fn a_page_ends_at_the_scan_limit_and_can_be_continued() {
    let mut m = Machine::new();
    for n in 0..12 {
        let puts = (0..1000)
            .map(|i| m.prepared_put(&format!("{:05}", n * 1000 + i), manual_task(), PutMode::Create, None))
            .map(|put| Command::PutTask(Box::new(put)));
        m.run_all(puts.collect());
    }
    let query = TaskQuery { status: Some(TaskStatus::Paused), ..TaskQuery::default() };
    let page = m.view().list_tasks(&query).unwrap();
    assert!(page.items.is_empty());
    let after = page.next.expect("a cursor for the unscanned rows");
    let page = m.view().list_tasks(&TaskQuery { after: Some(after), ..query }).unwrap();
    assert_eq!(page, Page { items: vec![], next: None });
}

#[test]
fn a_forged_cursor_returns_no_rows_of_other_tasks() {
    let mut m = Machine::new();
    let id = m.create("a", recurring(), next(60));
    let other = m.create("b", recurring(), next(60));
    m.fire(other, next(120));
    for after in [vec![], vec![0], vec![1], vec![1, 255], vec![2], vec![2, 255], vec![9, 9], vec![255; 30]] {
        let after = Some(after);
        m.view().list_tasks(&TaskQuery { after: after.clone(), ..TaskQuery::default() }).unwrap();
        let runs = m.view().runs_of(id, &RunQuery { after: after.clone(), ..RunQuery::default() }).unwrap();
        assert!(runs.items.is_empty(), "runs of another task");
        let entries = m.view().ledger(id, &LedgerQuery { after, ..LedgerQuery::default() }).unwrap();
        assert!(entries.items.is_empty(), "ledger entries of another task");
    }
}

#[test]
fn runs_and_ledger_entries_are_listed_in_pages_of_any_size() {
    let mut m = Machine::new();
    let id = m.create("a", recurring(), next(60));
    let mut runs = Vec::new();
    for n in 1..4 {
        runs.push(m.fire(id, next(60 * (2 * n))).unwrap());
        runs.push(m.trigger("a"));
        let skip = Decision::Lapse { last: at(120 * n), count: 1, reason: Reason::PolicySkip };
        m.decide(id, skip, next(60 * (2 * n + 1)));
    }
    m.outcome(runs[2], Outcome::Succeeded);
    m.put("a", one_shot(600), next(600));
    runs.push(m.fire(id, None).unwrap());
    runs.push(m.trigger("a"));
    let newest_first: Vec<_> = runs.iter().rev().copied().collect();
    for max in 1..10 {
        let view = m.view();
        let list = |after, max| view.runs_of(id, &RunQuery { after, max, state: None }).unwrap();
        let ids: Vec<_> = pages(max, list).iter().map(|run| run.id).collect();
        assert_eq!(ids, newest_first, "in pages of {max}");
        let state = Some(RunState::Succeeded);
        let list = |after, max| view.runs_of(id, &RunQuery { after, max, state }).unwrap();
        let ids: Vec<_> = pages(max, list).iter().map(|run| run.id).collect();
        assert_eq!(ids, [runs[2]], "in pages of {max}");
        let list = |after, max| view.ledger(id, &LedgerQuery { after, max, ..LedgerQuery::default() }).unwrap();
        let entries = pages(max, list);
        assert_eq!(entries.len(), 11, "in pages of {max}");
        assert!(entries.is_sorted_by_key(|entry| (entry.scheduled_at, entry.origin)));
    }
    assert_eq!(m.view().oldest_ledger_rows(id, 99).unwrap().len(), 10, "a one-shot's entry is not a ledger row");
}

#[test]
fn the_parts_of_a_run_are_found_among_other_tasks() {
    let mut m = Machine::new();
    m.create("a", TaskSpec { shards: Some(PARTS_AT_ONCE + 3), ..manual_task() }, None);
    let before = m.trigger("a");
    let parents = [m.trigger("a"), m.trigger("a")];
    let create_parts = |m: &mut Machine, run| {
        let token = m.get_run(run).token;
        assert!(m.attempt(run, token, AttemptAction::Parts));
    };
    for parent in [parents[0], parents[1], parents[0], parents[1], before] {
        create_parts(&mut m, parent);
        m.create("", manual_task(), None);
    }
    let tasks = m.view().list_tasks(&TaskQuery { max: 999, ..TaskQuery::default() }).unwrap().items;
    let due = tasks.iter().filter(|task| task.next.is_some());
    let runs: Vec<RunId> = due.map(|task| m.fire(task.id, None).unwrap()).collect();
    for parent in parents.map(|parent| m.get_run(parent)) {
        let is_child = |run: &&RunId| m.get_run(**run).part().is_some_and(|part| part.of == parent.id);
        let expected: Vec<RunId> = runs.iter().filter(is_child).copied().collect();
        assert_eq!(expected.len() as u32, PARTS_AT_ONCE + 3);
        for max in [1, 7, 35, 99] {
            let list = |after: Option<Vec<u8>>, max| m.view().parts_of(&parent, after.as_deref(), max).unwrap();
            let found: Vec<RunId> = pages(max, list).iter().map(|run| run.id).collect();
            assert_eq!(found, expected, "in pages of {max}");
        }
    }
    assert!(
        m.view().parts_of(&m.get_run(runs[0]), None, 9).unwrap().items.is_empty(),
        "a part has no parts of its own"
    );
}

#[test]
fn a_tasks_dead_letters_are_found_among_many_others() {
    let mut m = Machine::new();
    m.create("many", manual_task(), None);
    let trigger = || Command::TriggerTask(TriggerTask { task: named("many"), idempotency: None });
    let started = m.run_all((0..limits::SCAN_ROWS).map(|_| trigger()).collect());
    let view = m.view();
    let failed = started.into_iter().map(|reply| {
        let Reply::Run(RunReply { run, .. }) = reply else { panic!("{reply:?}") };
        let token = view.run(run).unwrap().expect("the run exists").token;
        OutcomeItem {
            run,
            token,
            result: Outcome::Failed,
            status: None,
            error: String::new(),
            output: None,
            failure: None,
            breaker_delay: None,
        }
    });
    m.run(Command::Outcomes { lines: failed.collect() });
    let few = m.create("few", manual_task(), None);
    let once = m.create("once", one_shot(60), next(60));
    let runs = [m.trigger("few"), m.trigger("few"), m.trigger("few"), m.fire(once, None).unwrap()];
    for (nth, run) in runs.into_iter().enumerate() {
        m.outcome(run, if nth == 1 { Outcome::Succeeded } else { Outcome::Failed });
    }
    let found = |task, max| -> Vec<RunId> {
        let namespace = "default".to_owned();
        let queue = HTTP_QUEUE.to_owned();
        let query = DeadLetterQuery { namespace, queue, task: Some(task), after: None, max };
        let list = |after, max| m.view().dead_letters(&DeadLetterQuery { after, max, ..query.clone() }).unwrap();
        pages(max, list).iter().map(|run| run.id).collect()
    };
    for max in 1..4 {
        assert_eq!((found(few, max), found(once, max)), (vec![runs[0], runs[2]], vec![runs[3]]), "in pages of {max}");
    }
    let is_dead = runs.map(|run| m.view().is_dead_letter("default", HTTP_QUEUE, run).unwrap());
    assert_eq!(is_dead, [true, false, true, true]);
}

#[test]
fn a_time_range_includes_an_entry_that_overlaps_its_start() {
    let mut m = Machine::new();
    let id = m.create("a", recurring(), next(60));
    m.decide(id, Decision::Lapse { last: at(300), count: 5, reason: Reason::PolicySkip }, next(360));
    m.fire(id, next(420));
    m.fire(id, next(480));
    let starts = |from, until| {
        let query = LedgerQuery { from: Some(at(from)), until: Some(at(until)), ..LedgerQuery::default() };
        let entries = m.view().ledger(id, &query).unwrap().items;
        entries.iter().map(|entry| entry.scheduled_at).collect::<Vec<_>>()
    };
    assert_eq!(starts(0, 60), []);
    assert_eq!(starts(200, 300), [at(60)]);
    assert_eq!(starts(300, 361), [at(60), at(360)]);
    assert_eq!(starts(301, 420), [at(360)]);
    assert_eq!(starts(400, 300), []);
}

#[test]
fn the_audit_resource_filter_accepts_displayed_names() {
    let finds = |filter: &str, (namespace, to): (&str, &str)| {
        let row = AuditRow { namespace: Some(namespace.into()), to: to.into(), ..AuditRow::default() };
        AuditQuery { resource: Some(filter.into()), ..AuditQuery::default() }.matches(&row)
    };
    for filter in ["invoice", "bill/invoice"] {
        assert!(finds(filter, ("bill", "invoice")), "{filter}");
    }
    for filter in ["invoice", "t7", "bill/invoice", "bill/invoice (t7)"] {
        assert!(finds(filter, ("bill", "invoice (t7)")), "{filter}");
    }
    assert!(finds("bill", ("bill", "")) && finds("bill/a/b", ("bill", "a/b")));
    for (filter, row) in [("billing", ("bill", "ing")), ("billing", ("bill", "")), ("bill", ("bill", "invoice"))] {
        assert!(!finds(filter, row), "{filter}: {row:?}");
    }
}
