use campanile_model::*;

use crate::apply::testing::*;

fn claim(m: &mut Machine, queues: &[&str], max: u32, ahead: u32) -> Vec<RunId> {
    let queues = queues.iter().map(|queue| (*queue).to_owned()).collect();
    let claimed = m.claim(Claim { queues, confirm: true, ahead, ..claim_of("w", None, max) });
    claimed.iter().map(|claimed| claimed.run).collect()
}

fn put_queue(m: &mut Machine, queue: &str, settings: QueueSettings) {
    m.run(Command::PutQueue { namespace: "default".into(), queue: queue.into(), settings });
}

fn task_with(fields: &str) -> TaskSpec {
    let text = format!(r#"{{"target": {{"queue": {{"name": "mail"}}}}, "timeout": "10s", {fields}}}"#);
    serde_json::from_str(&text).unwrap()
}

#[test]
fn runs_ahead_follow_those_for_free_slots_and_are_confirmed() {
    let mut m = Machine::new();
    m.create("a", TaskSpec { timeout: limits::AHEAD_TIMEOUT_MIN, ..queue_task() }, None);
    let runs: Vec<RunId> = (0..6).map(|_| m.trigger("a")).collect();
    assert_eq!(claim(&mut m, &["mail"], 1, 2), runs[..3]);
    assert_eq!(claim(&mut m, &["mail"], 0, 2), runs[3..5]);
    assert!(runs[..5].iter().all(|run| m.get_run(*run).lease().unwrap().confirmed));
}

#[test]
fn a_claim_stops_at_the_first_run_that_may_not_wait() {
    let cases = [
        task_with(r#""retry": {"max_attempts": 1}"#),
        task_with(r#""delivery": "at_most_once""#),
        task_with(r#""deadline": "1h""#),
        task_with(r#""start_by": "1h""#),
        task_with(r#""concurrency": {"key": "k", "limit": 100}"#),
        task_with(r#""rate_limit": {"key": "k", "rate": "100/s"}"#),
        task_with(r#""durable": {}"#),
        TaskSpec { timeout: Millis(limits::AHEAD_TIMEOUT_MIN.0 - 1), ..queue_task() },
    ];
    for spec in cases {
        let mut m = Machine::new();
        m.create("plain", task_with(r#""priority": 0"#), None);
        m.create("special", spec.clone(), None);
        let runs = ["plain", "special", "plain"].map(|task| m.trigger(task));
        assert_eq!(claim(&mut m, &["mail"], 0, 9), runs[..1], "{spec:?}");
        assert_eq!(claim(&mut m, &["mail"], 0, 9), [], "{spec:?}");
        assert_eq!(claim(&mut m, &["mail"], 1, 9), runs[1..2], "a free slot takes {spec:?} alone");
        assert_eq!(claim(&mut m, &["mail"], 0, 9), runs[2..], "{spec:?}");
    }
}

#[test]
fn runs_ahead_keep_the_payloads_of_a_claim_small() {
    let mut m = Machine::new();
    let payload = Json::of(&"x".repeat(limits::AHEAD_BYTES / 5)).ok();
    m.create("a", TaskSpec { payload, ..task_with(r#""priority": 0"#) }, None);
    let runs: Vec<RunId> = (0..12).map(|_| m.trigger("a")).collect();
    assert_eq!(claim(&mut m, &["mail"], 1, 9), runs[..4]);
    assert_eq!(claim(&mut m, &["mail"], 6, 9), runs[4..10], "free slots get their runs regardless");
}

#[test]
fn only_a_first_attempt_waits_and_a_decline_counts_none() {
    let mut m = Machine::new();
    m.create("a", task_with(r#""priority": 0"#), None);
    let run = m.trigger("a");
    assert_eq!(claim(&mut m, &["mail"], 0, 1), [run]);
    m.complete("w", (run, m.get_run(run).token), Completion::Declined);
    assert_eq!(claim(&mut m, &["mail"], 0, 1), [run]);
    assert_eq!(m.get_run(run).attempt, 1);
    let retry = Some(Outcome::Retry { after: Millis(0), timed_out: false });
    let failed = Completion::Failed { error: "no luck".into(), retry: api::RetryAsked::Auto, prepared: retry };
    m.complete("w", (run, m.get_run(run).token), failed);
    assert!(m.attempt(run, m.get_run(run).token, AttemptAction::Retry));
    assert_eq!(claim(&mut m, &["mail"], 0, 1), []);
    assert_eq!(claim(&mut m, &["mail"], 1, 0), [run]);
}

#[test]
fn a_limited_queue_gives_nothing_ahead_and_keeps_its_precedence() {
    let concurrency = QueueSettings { concurrency: Some(2), ..QueueSettings::default() };
    // This rate allows two runs at once.
    let rate = QueueSettings { rate: Some("8/s".parse().unwrap()), ..QueueSettings::default() };
    for settings in [concurrency, rate] {
        let mut m = Machine::new();
        put_queue(&mut m, "mail", settings);
        m.create("limited", task_with(r#""priority": 0"#), None);
        m.create(
            "other",
            TaskSpec { target: Target::Queue(QueueTarget::new("other")), ..task_with(r#""priority": 0"#) },
            None,
        );
        let limited = [(); 3].map(|()| m.trigger("limited"));
        let other = m.trigger("other");
        assert_eq!(claim(&mut m, &["mail", "other"], 1, 9), limited[..1], "the next free slot belongs to this queue");
        assert_eq!(claim(&mut m, &["mail", "other"], 1, 9), [limited[1]]);
        assert_eq!(claim(&mut m, &["mail", "other"], 0, 9), [other], "its limit is reached");
    }
}
