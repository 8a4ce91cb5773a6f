use campanile_model::{RunId, Token, private_queue};
use futures::FutureExt;

use super::*;

fn worker(name: &str) -> WorkerName {
    WorkerName { namespace: "default".into(), name: name.into() }
}

fn add_waiter(waiters: &Waiters, name: &str) -> WaitHandle {
    let handle = waiters.add(&worker(name), Some("1".into()), &["mail".into(), "post".into()], AboutWorker::default());
    check(&handle);
    handle
}

fn check(handle: &WaitHandle) {
    handle.begin_check();
    handle.end_check();
}

fn is_woken(handle: &WaitHandle) -> bool {
    handle.woken().now_or_never().is_some()
}

fn ready(queue: &str) -> Effect {
    Effect::QueueReady { namespace: "default".into(), queue: queue.into(), selectors: Vec::new() }
}

#[test]
fn each_run_wakes_one_waiter_in_arrival_order() {
    let waiters = Waiters::default();
    let handles = ["a", "b", "c"].map(|name| add_waiter(&waiters, name));
    waiters.lock().on_effect(&ready("mail"), None);
    waiters.lock().on_effect(&ready("post"), None);
    assert_eq!(handles.each_ref().map(is_woken), [true, true, false]);
    waiters.lock().on_effect(&ready("other"), None);
    assert!(!handles.iter().any(is_woken), "the run is in another queue");
    check(&handles[0]);
    waiters.lock().on_effect(&ready("mail"), None);
    assert_eq!(handles.each_ref().map(is_woken), [true, false, false], "the first arrived before the third");
    waiters.lock().on_effect(&ready("mail"), None);
    assert_eq!(handles.each_ref().map(is_woken), [false, false, true], "the second has not checked yet");
}

#[test]
fn a_job_is_announced_to_one_waiter_until_its_claim_comes_back_empty() {
    let waiters = Waiters::default();
    let handles = ["a", "b"].map(|name| add_waiter(&waiters, name));
    let announce = |labels: &Labels| {
        waiters.announce(&("default".into(), "mail".into()), labels);
        handles.each_ref().map(WaitHandle::expects_run)
    };
    assert_eq!(announce(&Labels::from([("gpu".to_owned(), "new".to_owned())])), [false, false]);
    assert_eq!(announce(&Labels::new()), [true, false]);
    handles[0].begin_check();
    handles[0].begin_claim(1);
    assert_eq!(announce(&Labels::new()), [false, false]);
    handles[0].end_check();
    assert_eq!(announce(&Labels::new()), [false, false]);
}

#[test]
fn one_namespace_cannot_take_the_last_slots() {
    let waiters = Waiters::default();
    let mut handles = Vec::new();
    while waiters.has_capacity("default") {
        handles.push(waiters.add(&worker("a"), None, &["mail".into()], AboutWorker::default()));
    }
    assert_eq!(handles.len(), limits::CLAIMS_WAITING * 5 / 6);
    assert!(waiters.has_capacity("other"));
    handles.pop();
    assert!(waiters.has_capacity("default"));
}

#[test]
fn only_waiters_with_matching_labels_are_woken() {
    let waiters = Waiters::default();
    let labels = |value: &str| Labels::from([("gpu".to_owned(), value.to_owned())]);
    let with = |name, labels| {
        let handle = waiters.add(
            &worker(name),
            Some("1".into()),
            &["mail".into()],
            AboutWorker { labels, ..AboutWorker::default() },
        );
        check(&handle);
        handle
    };
    let handles = [with("a", Labels::new()), with("b", labels("old")), with("c", labels("new"))];
    let namespace = "default".to_owned();
    let queue = "mail".to_owned();
    waiters.lock().on_effect(&Effect::QueueReady { namespace, queue, selectors: vec![labels("new")] }, None);
    assert_eq!(handles.each_ref().map(is_woken), [false, false, true]);
    waiters.wake("default", "mail");
    assert_eq!(handles.each_ref().map(is_woken), [true, false, false], "without a selector the first waiter is woken");
    handles[0].begin_check();
    handles[0].pass_on("mail");
    assert_eq!(handles.each_ref().map(is_woken), [false, true, false]);
    handles[1].pass_on("mail");
    assert!(!handles.iter().any(is_woken), "every waiter has been woken once");
}

#[test]
fn a_private_queue_wakes_its_worker() {
    let waiters = Waiters::default();
    let handles = ["a", "b"].map(|name| add_waiter(&waiters, name));
    let own = private_queue("mail", "b");
    waiters.lock().on_effect(&ready(&own), None);
    assert_eq!(handles.each_ref().map(is_woken), [false, true]);
    // As when the queue's rate limit allows more.
    waiters.wake("default", &own);
    assert_eq!(handles.each_ref().map(is_woken), [false, true], "woken again, although it has not checked yet");
    waiters.wake("other", &own);
    assert!(!handles.iter().any(is_woken), "the queue is in another namespace");
}

#[test]
fn wake_all_wakes_every_waiter() {
    let waiters = Waiters::default();
    let handles = ["a", "b", "c"].map(|name| add_waiter(&waiters, name));
    handles[2].begin_check();
    waiters.lock().wake_all();
    assert_eq!(handles.each_ref().map(is_woken), [true; 3], "including those that are checking");
    handles.iter().for_each(check);
    waiters.wake("default", "mail");
    assert_eq!(handles.each_ref().map(is_woken), [true, false, false], "then one at a time, as before");
}

#[test]
fn a_run_that_arrives_during_checks_is_not_missed() {
    let waiters = Waiters::default();
    let handles = ["a", "b"].map(|name| add_waiter(&waiters, name));
    for handle in &handles {
        waiters.wake("default", "mail");
        assert!(is_woken(handle));
        handle.begin_check();
    }
    waiters.wake("default", "mail");
    handles.iter().for_each(WaitHandle::end_check);
    assert_eq!(handles.each_ref().map(is_woken), [true, false], "one waiter checks again");
    check(&handles[0]);
    assert!(!handles.iter().any(is_woken));
    for handle in &handles {
        waiters.wake("default", "mail");
        assert!(is_woken(handle), "both can be woken again");
        handle.begin_check();
    }
    for handle in &handles {
        waiters.wake("default", "mail");
        assert!(is_woken(handle), "each is woken for one run while checking");
    }
    handles.iter().for_each(check);
    for handle in &handles {
        waiters.wake("default", "mail");
        assert!(is_woken(handle));
    }
}

#[test]
fn claims_count_as_in_flight_until_the_log_replies() {
    let waiters = Waiters::default();
    let handles = ["a", "b", "c"].map(|name| add_waiter(&waiters, name));
    let claimed = || waiters.in_flight("default", "mail");
    waiters.wake("default", "mail");
    assert_eq!(handles.each_ref().map(WaitHandle::begin_check), [true, false, false], "the others were not woken");
    handles.iter().for_each(|handle| handle.begin_claim(2));
    assert_eq!((claimed(), waiters.in_flight("default", "other")), (6, 0));
    handles[0].claim_succeeded();
    handles[1].end_check();
    assert_eq!(claimed(), 2);
    let [first, second, third] = handles;
    drop(first);
    assert!(!is_woken(&second), "a served waiter does not pass on its wake-up");
    drop(third);
    assert_eq!(claimed(), 0);
}

#[test]
fn a_follower_delays_wakeups_after_losing_a_race() {
    let waiters = Waiters::default();
    let handle = add_waiter(&waiters, "a");
    let delayed_until = Clock::system().instant();
    let mail: QueueName = ("default".into(), "mail".into());
    let is_woken_at_once = |delayed_until| {
        waiters.lock().on_effect(&ready("mail"), delayed_until);
        let was_woken = is_woken(&handle);
        handle.begin_check();
        handle.begin_claim(1);
        was_woken
    };
    assert!(is_woken_at_once(Some(delayed_until)), "no race has been lost yet");
    handle.end_check();
    assert!(!is_woken_at_once(Some(delayed_until)));
    assert_eq!(waiters.lock().wakeups.remove(&mail), Some(delayed_until));
    handle.end_check();
    assert!(is_woken_at_once(None), "the leader never delays");
    handle.claim_succeeded();
    handle.end_check();
    assert!(is_woken_at_once(Some(delayed_until)), "the last claim got runs");
    handle.end_check();
    for (is_leader, expected) in [(false, delayed_until + FOLLOWER_CLAIM_DELAY), (true, delayed_until)] {
        waiters.wake_when_rate_allows("default", "mail", delayed_until, is_leader);
        assert_eq!(waiters.lock().wakeups.remove(&mail), Some(expected), "the delay also applies to rate wake-ups");
    }
}

#[test]
fn a_dropped_waiter_passes_on_its_wakeup() {
    let waiters = Waiters::default();
    let first = add_waiter(&waiters, "a");
    let second = add_waiter(&waiters, "b");
    waiters.wake("default", "mail");
    drop(first);
    assert!(is_woken(&second));
    second.end_check();
    drop(second);
    assert!(waiters.lock().queues.is_empty() && waiters.lock().workers.is_empty());
    assert!(waiters.lock().per_namespace.is_empty());
}

#[test]
fn a_cancellation_wakes_the_waiters_of_its_worker() {
    let waiters = Waiters::default();
    let here = add_waiter(&waiters, "a");
    let there = add_waiter(&waiters, "b");
    let cancelled = Effect::WorkCancelled { worker: worker("a"), run: RunId(1), token: Token(2) };
    waiters.lock().on_effect(&cancelled, None);
    assert!(is_woken(&here) && !is_woken(&there));
    assert_eq!(here.take_cancelled(), [Held { run: RunId(1), token: Token(2) }]);
    assert!(here.take_cancelled().is_empty());
}

#[test]
fn take_seen_returns_current_and_recent_waiters() {
    let waiters = Waiters::default();
    let stays = add_waiter(&waiters, "a");
    drop(add_waiter(&waiters, "b"));
    let names = || waiters.take_seen().into_iter().map(|(worker, _)| worker.name).collect::<Vec<_>>();
    assert_eq!(names(), ["a", "b"]);
    assert_eq!(names(), ["a"]);
    let by_itself = |queue: &str| {
        let info = AboutWorker { queues: vec![queue.to_owned()], ..AboutWorker::default() };
        waiters.add(&worker("c"), None, &info.queues.clone(), info)
    };
    let _both = ["mail", "post"].map(by_itself);
    drop(by_itself("mail"));
    assert_eq!(names(), ["a", "c", "c"], "one entry for each set of queues");
    assert_eq!(names(), ["a", "c", "c"]);
    waiters.close();
    assert!(is_woken(&stays) && waiters.is_closed());
}

#[test]
fn a_repeat_ends_only_the_claim_with_its_worker_and_id() {
    let waiters = Waiters::default();
    let handles = ["a", "b"].map(|name| add_waiter(&waiters, name));
    waiters.end(&worker("a"), "1");
    waiters.end(&worker("b"), "2");
    assert_eq!(handles.each_ref().map(WaitHandle::is_ended), [true, false]);
    assert!(handles[0].woken().now_or_never().is_some());
}
