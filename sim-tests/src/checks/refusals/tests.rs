//! Tests of the `refusals` checker, with justified and unjustified refusals.

use campanile_model::{NodeId, Overlap, RunState, TaskStatus};
use campanile_seam::sim::Bound;

use super::super::testing::*;
use super::NAME;
use crate::history::{Action, ClusterChange, Outcome, Paging, WorkEvent};
use crate::plan::Fault;

fn name() -> String {
    "a".into()
}

fn refusal(status: u16, code: &str) -> Outcome {
    Outcome::Refused { status, code: code.into() }
}

/// Sends a request at second 1 and refuses it at second 3. The task changes from version 1 to version 2 at second 2.
fn refused_request(action: Action, status: u16, code: &str) -> Script {
    let script = Script::new().at(100).entry(3).task(3, 1, 0).at(1000).invoke(1, action);
    script.at(2000).entry(4).task(4, 2, 0).at(3000).returned(1, refusal(status, code))
}

/// Like [`refused_request`], but the task has `status` throughout.
fn refused_in_status(status: TaskStatus, action: Action, code: &str) -> Script {
    let script = Script::new().at(100).entry(3).task(3, 1, 0).entry(4).task_is(4, 1, status);
    script
        .at(1000)
        .invoke(1, action)
        .at(2000)
        .returned(1, refusal(if code == "task_not_found" { 404 } else { 409 }, code))
}

fn put_if(if_version: Option<u32>, create_only: bool) -> Action {
    Action::Put {
        name: name(),
        spec: Box::new(spec()),
        if_version,
        create_only,
        idempotency_key: None,
        initial_state: None,
    }
}

fn pause() -> Action {
    Action::Pause { name: name(), if_version: None }
}

fn get() -> Action {
    Action::Get { name: name() }
}

fn trigger() -> Action {
    Action::Trigger { name: name(), idempotency_key: None }
}

#[test]
fn version_and_name_errors_match_the_state_at_the_time() {
    for version in 1..=3 {
        accepts(NAME, refused_request(put_if(Some(version), false), 412, "version_mismatch"));
    }
    // The task has version 1 throughout the request.
    let before = |version| {
        let script = Script::new().at(100).entry(3).task(3, 1, 0).at(1000).invoke(1, put_if(Some(version), false));
        script.at(1500).returned(1, refusal(412, "version_mismatch")).at(2000).entry(4).task(4, 2, 0)
    };
    refuses(NAME, before(1));
    accepts(NAME, before(2));
    refuses(NAME, refused_request(put_if(None, false), 412, "version_mismatch"));
    accepts(NAME, refused_request(put_if(None, true), 409, "task_exists"));
    refuses(NAME, refused_request(put_if(None, false), 409, "task_exists"));
    refuses(NAME, refused_request(get(), 404, "task_not_found"));
    refuses(NAME, refused_request(put_if(None, true), 404, "task_exists"));
    refuses(NAME, refused_request(get(), 409, "made_up"));
    let free = |action| Script::new().entry(2).invoke(1, action).at(5).returned(1, refusal(404, "task_not_found"));
    accepts(NAME, free(get()));
    accepts(NAME, free(put_if(Some(1), false)));
    refuses(NAME, free(put_if(None, false)));
}

#[test]
fn deleted_task_is_not_found_but_finished_task_is_kept() {
    accepts(NAME, refused_in_status(TaskStatus::Deleted, get(), "task_not_found"));
    accepts(NAME, refused_in_status(TaskStatus::Finished, pause(), "task_finished"));
    refuses(NAME, refused_in_status(TaskStatus::Finished, get(), "task_finished"));
    refuses(NAME, refused_in_status(TaskStatus::Paused, pause(), "task_finished"));
    // A finished task with an unknown definition may be removed, but only after a day.
    refuses(NAME, refused_in_status(TaskStatus::Finished, get(), "task_not_found"));
    let soon = Script::new().with_bound(Bound::FinishedKept, 500).at(100).entry(3).task_is(3, 1, TaskStatus::Finished);
    let later =
        |script: Script| script.at(1000).invoke(1, get()).entry(4).at(2000).returned(1, refusal(404, "task_not_found"));
    accepts(NAME, later(soon));
    // The task may not be removed if its last run has only just ended.
    let known = || {
        let put = put_with(|spec| spec.on_finish = campanile_model::OnFinish::Delete);
        let script = Script::new().with_bound(Bound::FinishedKept, 500).at(100).invoke(2, put).entry(3);
        script.task_is(3, 1, TaskStatus::Finished).wrote(2, campanile_model::api::Change::Created, 1)
    };
    let run = fired(3, 1);
    accepts(NAME, later(known()));
    refuses(NAME, later(known().row(&run).row(&ended(&run, 3, RunState::Succeeded))));
}

#[test]
fn a_conflict_needs_as_many_changes_as_there_are_tries() {
    let with = |changes: u64| {
        let mut script = Script::new().at(100).entry(3).task(3, 1, 0).at(1000).invoke(1, put_if(None, false));
        for nth in 0..changes {
            script = script.entry(4 + nth).task(4 + nth, 1, nth as i64);
        }
        script.at(2000).returned(1, refusal(409, "conflict"))
    };
    refuses(NAME, with(0));
    refuses(NAME, with(4));
    accepts(NAME, with(5));
}

#[test]
fn error_code_must_match_the_definition_defect() {
    let bad = |code: &str, change: fn(&mut campanile_model::TaskSpec)| {
        let Action::Put { name, spec, .. } = put_with(change) else { unreachable!() };
        refused_request(Action::PutInvalid { name, spec }, 400, code)
    };
    accepts(NAME, bad("invalid_field", |spec| spec.remaining = Some(0)));
    refuses(NAME, bad("limit_exceeded", |spec| spec.remaining = Some(0)));
    accepts(NAME, bad("limit_exceeded", |spec| spec.priority = 101));
    refuses(NAME, bad("never_occurs", |spec| spec.priority = 101));
    refuses(NAME, refused_request(put(), 400, "limit_exceeded"));
    let Action::Put { name, spec, .. } = put_with(|spec| spec.priority = 101) else { unreachable!() };
    let taken = Script::new().at(100).entry(3).task(3, 1, 0).at(4000).invoke(2, Action::PutInvalid { name, spec });
    refuses(NAME, taken.wrote(2, campanile_model::api::Change::Updated, 3));
}

#[test]
fn only_out_of_range_item_counts_are_refused() {
    let list = |limit| Action::ListRuns {
        name: name(),
        state: None,
        page: Paging { limit: Some(limit), pages: 1, rest: campanile_model::Millis(0), follows: None },
    };
    let preview = |count| Action::Preview { name: name(), count, after: None };
    for (few, beyond) in [(list(1), list(0)), (list(1000), list(1001)), (preview(1), preview(0))] {
        accepts(NAME, refused_request(beyond.clone(), 400, "limit_exceeded"));
        refuses(NAME, refused_request(beyond.clone(), 400, "invalid_field"));
        refuses(NAME, refused_request(few, 400, "limit_exceeded"));
        let answered = Script::new().entry(3).task(3, 1, 0).invoke(1, beyond);
        refuses(NAME, answered.returned(1, Outcome::Preview { items: Vec::new() }));
    }
}

#[test]
fn never_occurs_needs_a_definition_without_occurrences() {
    let once = |at_s: i64| put_with(|spec| spec.schedules = vec![campanile_model::Schedule::At(second(at_s))]);
    let until = |at_s: i64, end_s: i64| {
        let Action::Put { name, mut spec, .. } = once(at_s) else { unreachable!() };
        spec.end_at = Some(second(end_s));
        Action::Put { name, spec, if_version: None, create_only: false, idempotency_key: None, initial_state: None }
    };
    accepts(NAME, refused_request(until(60, 50), 400, "never_occurs"));
    refuses(NAME, refused_request(until(50, 60), 400, "never_occurs"));
    refuses(NAME, refused_request(once(500_000), 400, "never_occurs"));
    // The delay ends before `start_at` for an early clock reading, but not for a later one.
    let delayed = |delay_ms| {
        put_with(|spec| {
            spec.schedules = vec![campanile_model::Schedule::Delay(campanile_model::Millis(delay_ms))];
            spec.start_at = Some(second(10));
        })
    };
    accepts(NAME, refused_request(delayed(8000), 400, "never_occurs"));
    refuses(NAME, refused_request(delayed(9000), 400, "never_occurs"));
    refuses(NAME, refused_request(put(), 400, "never_occurs"));
}

#[test]
fn unavailability_needs_a_fault() {
    let troubled = |code| {
        let script = Script::new().begin(0, Fault::LeaderInMinority).entry(2).at(1000).invoke(1, get());
        script.at(2000).returned(1, refusal(503, code)).end(0)
    };
    for code in ["no_leader", "clock_skew", "shutting_down", "disk_full", "overloaded", "outcome_unknown"] {
        refuses(NAME, refused_request(get(), 503, code));
        accepts(NAME, troubled(code));
    }
    refuses(NAME, refused_request(get(), 0, "unreachable"));
    refuses(NAME, refused_request(get(), 500, "internal"));
    accepts(NAME, refused_request(get(), 503, "overloaded").with_bound(Bound::ApiLane, 1024));
}

#[test]
fn removed_node_may_respond_with_no_leader() {
    let asked_after = |id, voters: &[u64]| {
        let script = Script::new()
            .entry(2)
            .operator_request(1, 1, 2, ClusterChange::RemoveNode { id: NodeId(id) })
            .members(2, 5, voters);
        script.at(1000).invoke(1, get()).at(2000).returned(1, refusal(503, "no_leader"))
    };
    accepts(NAME, asked_after(1, &[2, 3]));
    refuses(NAME, asked_after(1, &[1, 2, 3]));
    refuses(NAME, asked_after(3, &[1, 2]));
}

#[test]
fn full_buffer_justifies_overloaded() {
    let waiting = |runs: u64, overlap| {
        let mut script = Script::new().with_bound(Bound::BufferedRuns, 2).at(100).entry(3).task(3, 1, 0);
        script = script.final_task(1, |task| task.spec.overlap = overlap);
        for nth in 0..runs {
            script = script.entry(4 + nth).row(&pending(&fired(4 + nth, 1)));
        }
        script.at(1000).invoke(1, trigger()).at(2000).returned(1, refusal(503, "overloaded"))
    };
    accepts(NAME, waiting(2, Overlap::BufferAll));
    refuses(NAME, waiting(1, Overlap::BufferAll));
    refuses(NAME, waiting(2, Overlap::Allow));
}

#[test]
fn quota_exceeded_needs_the_key_limit_to_be_reached() {
    let keyed = |key: &str| Action::Trigger { name: name(), idempotency_key: Some(key.into()) };
    let used = |keys: u64| {
        let mut script = Script::new().with_bound(Bound::IdempotencyKeys, 3).at(100).entry(3).task(3, 1, 0);
        for nth in 0..keys {
            script = script.invoke(10 + nth, keyed(&format!("k{nth}"))).triggered(10 + nth, &fired(3, 1));
        }
        script.at(1000).invoke(1, keyed("another")).at(2000).returned(1, refusal(429, "quota_exceeded"))
    };
    accepts(NAME, used(3));
    refuses(NAME, used(2));
    refuses(NAME, refused_request(trigger(), 429, "quota_exceeded"));
    refuses(NAME, refused_request(trigger(), 422, "idempotency_mismatch"));
    accepts(NAME, refused_request(keyed("k"), 422, "idempotency_mismatch"));
}

#[test]
fn run_errors_need_an_ended_or_removed_run() {
    let run = fired(4, 1);
    let about = |action: fn(campanile_model::RunId) -> Action, ends: bool, status, code| {
        let mut script = Script::new().at(100).entry(3).task(3, 1, 0).entry(4).row(&fired(4, 1));
        if ends {
            script = script.entry(5).row(&ended(&fired(4, 1), 5, RunState::Succeeded));
        }
        script.at(1000).invoke(1, action(fired(4, 1).run)).at(2000).returned(1, refusal(status, code))
    };
    let cancel = |run| Action::CancelRun { run };
    let get = |run| Action::GetRun { run };
    accepts(NAME, about(cancel, true, 409, "run_finished"));
    refuses(NAME, about(cancel, false, 409, "run_finished"));
    refuses(NAME, about(get, true, 409, "run_finished"));
    accepts(NAME, about(get, true, 404, "run_not_found"));
    refuses(NAME, about(get, false, 404, "run_not_found"));
    refuses(NAME, about(get, true, 404, "run_not_found").final_run(&ended(&run, 5, RunState::Succeeded)));
}

#[test]
fn run_live_needs_an_attempt_in_progress() {
    let run = fired(4, 1);
    let refused = |script: Script, code| {
        let asked = script.at(1000).invoke(1, Action::RetryNow { run: fired(4, 1).run });
        asked.at(2000).returned(1, refusal(409, code))
    };
    let fires = || Script::new().at(100).entry(3).task(3, 1, 0).entry(4).row(&run);
    let waits = || fires().entry(5).row(&retrying(&run, 5, 60));
    accepts(NAME, refused(fires(), "run_live"));
    refuses(NAME, refused(waits(), "run_live"));
    refuses(NAME, refused(fires().entry(5).row(&ended(&run, 5, RunState::Succeeded)), "run_live"));
    accepts(NAME, refused(fires().entry(5).row(&ended(&run, 5, RunState::Succeeded)), "run_finished"));
    refuses(NAME, refused(waits(), "run_finished"));
    // In one entry, two requests retry the run and a third cancels it.
    let while_it_waits = |end: &crate::history::RunRow| {
        let asked = waits().at(1000).invoke(1, Action::RetryNow { run: run.run }).at(1500).entry(6).row(end);
        asked.at(2000).returned(1, refusal(409, "run_live"))
    };
    accepts(NAME, while_it_waits(&ended(&attempt(&run, 2, 6), 6, RunState::Cancelled)));
    refuses(NAME, while_it_waits(&ended(&run, 6, RunState::Cancelled)));
}

#[test]
fn page_token_is_valid_until_the_task_is_replaced() {
    let page = |follows| Paging { limit: Some(1), pages: 2, rest: campanile_model::Millis(0), follows };
    let list = |follows| Action::ListRuns { name: name(), state: None, page: page(follows) };
    let with = |remade: bool, follows| {
        let mut script = Script::new().at(100).entry(3).task(3, 1, 0).at(1000).invoke(1, list(None));
        script = script.returned(1, Outcome::Runs { items: Vec::new(), next_page_token: Some("token".into()) });
        if remade {
            script = script.at(2000).entry(4).task_is(4, 1, TaskStatus::Deleted);
            script = script.entry(5).other_task(1, "a", 5, TaskStatus::Active);
        }
        script.at(3000).invoke(2, list(follows)).at(4000).returned(2, refusal(400, "invalid_page_token"))
    };
    accepts(NAME, with(true, Some(1)));
    refuses(NAME, with(false, Some(1)));
    refuses(NAME, with(true, None));
}

#[test]
fn catching_up_needs_overdue_occurrences() {
    let overdue = |script: Script, due_s: i64| {
        let script = script.at(100).entry(3).task_due(3, 1, due_s).at(2000).invoke(1, pause());
        script.at(3000).returned(1, refusal(503, "catching_up"))
    };
    let small = || Script::new().with_bound(Bound::CatchUpPerEntry, 2);
    accepts(NAME, overdue(small(), 1));
    refuses(NAME, overdue(small(), 10));
    refuses(NAME, overdue(Script::new(), 1));
}

#[test]
fn only_definitions_are_checked_without_a_log() {
    let unknown = Script::new().real().invoke(1, get()).at(5).returned(1, refusal(404, "task_not_found"));
    permits(NAME, unknown);
    let real = |code| Script::new().real().invoke(1, put()).at(5).returned(1, refusal(400, code));
    refuses(NAME, real("limit_exceeded"));
}

#[test]
fn worker_request_is_not_refused_for_one_item() {
    let refused = |code: &str| WorkEvent::Refused { worker: "x".into(), code: code.into() };
    let open = || Script::new().work(WorkEvent::ConcurrencyLimit { queue: "mail".into(), concurrency: 1 });
    accepts(NAME, open().work(refused("no_leader")));
    refuses(NAME, open().work(refused("limit_exceeded")));
    refuses(NAME, open().work(refused("queue_not_found")));
    accepts(NAME, Script::new().work(refused("queue_not_found")));
}
