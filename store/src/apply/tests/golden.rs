//! Golden test: applies a scripted day of commands, and prints the commands, replies, effects and rows as readable
//! text. The text is compared with `tests/golden/apply.txt`. To record it again, run `UPDATE_GOLDEN=1 cargo test -p
//! campanile-store`.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::ops::Bound;
use std::path::Path;

use campanile_model::codec::{self, Versioned};
use campanile_model::fixtures::{Fixtures, types_in};
use campanile_model::*;
use strum::VariantNames;

use super::row_types::typed_rows;
use crate::apply::testing::*;
use crate::effect::TaskTimer;
use crate::schema::{self, Subspace};
use crate::{Effect, Manifest, ManifestFile};

struct Transcript {
    m: Machine,
    text: String,
}

impl Transcript {
    /// Applies the commands as one log entry at second `secs`, and prints the result under `title`.
    fn step(&mut self, title: &str, secs: i64, commands: Vec<Command>) -> Vec<Reply> {
        self.m.now = at(secs);
        let replies = self.m.run_all(commands.clone());
        writeln!(self.text, "\n## {title}\nentry {} at +{secs}s", self.m.index).unwrap();
        for (command, reply) in commands.iter().zip(&replies) {
            writeln!(self.text, "  > {}", short(command)).unwrap();
            writeln!(self.text, "  < {}", short(reply)).unwrap();
        }
        for effect in &self.m.effects {
            writeln!(self.text, "  * {}", short(effect)).unwrap();
        }
        replies
    }

    fn put(&mut self, title: &str, secs: i64, name: &str, spec: TaskSpec, next: Option<Next>) -> TaskId {
        let put = self.m.prepared_put(name, spec, PutMode::Upsert, next);
        match self.step(title, secs, vec![Command::PutTask(Box::new(put))]).remove(0) {
            Reply::Task(reply) => reply.id,
            reply => panic!("{reply:?}"),
        }
    }

    fn fire(&mut self, title: &str, secs: i64, id: TaskId, decision: Decision, next: Option<Next>) {
        let item = self.m.fire_item(id, decision, next);
        self.step(title, secs, vec![Command::Fire { lines: vec![item] }]);
    }

    fn outcome(&mut self, title: &str, secs: i64, run: RunId, result: Outcome) {
        let token = self.m.get_run(run).token;
        let item = OutcomeItem {
            run,
            token,
            result,
            status: Some(503),
            error: "HTTP 503".into(),
            output: None,
            failure: None,
            breaker_delay: None,
        };
        self.step(title, secs, vec![Command::Outcomes { lines: vec![item] }]);
    }

    fn last_live(&self) -> RunId {
        self.m.view().live_runs(None, usize::MAX).unwrap().last().expect("a live run").id
    }

    /// Prints every row of the state.
    fn dump_rows(&mut self, title: &str) {
        let view = self.m.view();
        writeln!(self.text, "\n## {title}\nrows at index {}, time {}", view.index(), view.time()).unwrap();
        for family in schema::FAMILIES {
            for row in view.read().scan(family, Bound::Unbounded, Bound::Unbounded, false) {
                let (key, value) = row.unwrap();
                let (key, value) = match family {
                    schema::META if key.ends_with(schema::SHARDS) => {
                        ("shards".into(), format!("{} bytes", value.len()))
                    }
                    schema::META if key.ends_with(schema::GLOBALS) => {
                        ("globals".into(), row_text::<crate::schema::Globals>(&value))
                    }
                    schema::META if key.ends_with(schema::ACCESS) => {
                        ("access".into(), row_text::<crate::schema::AccessCounts>(&value))
                    }
                    schema::META => ("position".into(), row_text::<crate::schema::AppliedPosition>(&value)),
                    schema::NAMES => (escaped(&key), subspace_row_text(&key, &value)),
                    schema::TASKS => (hex(&key), row_text::<TaskState>(&value)),
                    schema::SPECS => (hex(&key), row_text::<TaskSpec>(&value)),
                    schema::VERSIONS => (hex(&key), row_text::<crate::schema::VersionRow>(&value)),
                    schema::TIME => {
                        let timer = schema::parse_timer_key(&key).unwrap();
                        let value = match timer.timer {
                            Timer::Task(_) => row_text::<TaskTimer>(&value),
                            Timer::Retry(_) => row_text::<crate::schema::RetryTimer>(&value),
                            Timer::Expire(_) => String::new(),
                            Timer::Leases(_) => row_text::<crate::schema::LeaseTimer>(&value),
                        };
                        (format!("{} {:?}", timer.wake_at, timer.timer), value)
                    }
                    schema::RUNS if key.len() > 8 => (hex(&key), row_text::<crate::schema::RunBlobRow>(&value)),
                    schema::LIVE | schema::RUNS => (hex(&key), row_text::<Run>(&value)),
                    schema::LEDGER => (short(&schema::parse_ledger_key(&key).unwrap()), row_text::<LedgerRow>(&value)),
                    schema::IDEM => (escaped(&key), row_text::<IdempotencyRow>(&value)),
                    schema::TOKEN_REPLACEMENTS => (escaped(&key), row_text::<campanile_model::Replacement>(&value)),
                    schema::IDEM_EXPIRY => (hex(&key), String::new()),
                    schema::HISTORY if key.len() == 1 => (hex(&key), row_text::<Outages>(&value)),
                    schema::HISTORY if key.len() == 8 => (hex(&key), row_text::<Pauses>(&value)),
                    schema::HISTORY => (hex(&key), row_text::<VersionRecord>(&value)),
                    schema::RUN_INDEX if key[1] == 1 => (escaped(&key), row_text::<MinuteCounts>(&value)),
                    schema::RUN_INDEX => (hex(&key), hex(&value)),
                    schema::NAMESPACES => (escaped(&key), row_text::<Namespace>(&value)),
                    schema::COUNTS if key[1] == 0 => (hex(&key), row_text::<TaskCounts>(&value)),
                    schema::COUNTS => (escaped(&key), row_text::<JobCounts>(&value)),
                    schema::DELAYED | schema::FAILURES | schema::RUN_LABELS | schema::RUN_SETS => {
                        (escaped(&key), hex(&value))
                    }
                    _ => (hex(&key), row_text::<NodeState>(&value)),
                };
                writeln!(self.text, "  {:<11} {key} = {value}", family.name).unwrap();
            }
        }
        writeln!(self.text, "  digest {}", view.digest().unwrap()).unwrap();
    }
}

fn subspace_row_text(key: &[u8], value: &[u8]) -> String {
    match Subspace::of(key) {
        None => row_text::<crate::schema::NameRow>(value),
        Some(Subspace::Queue) => row_text::<Queue>(value),
        Some(Subspace::QueueEntry) => row_text::<crate::schema::QueueEntryRow>(value),
        Some(Subspace::Worker) => row_text::<WorkerState>(value),
        Some(Subspace::Claim) => row_text::<ClaimRow>(value),
        Some(Subspace::WaitQueue) => row_text::<WaitQueue>(value),
        Some(Subspace::Token) => row_text::<AccessToken>(value),
        Some(Subspace::Secret) => row_text::<Secret>(value),
        Some(Subspace::Role) => row_text::<Role>(value),
        Some(Subspace::Audit) => row_text::<AuditRow>(value),
        Some(Subspace::AuditCount) => row_text::<crate::schema::AuditCount>(value),
        Some(Subspace::DeadLetter | Subspace::WaitQueueEntry | Subspace::AuditIndex) => String::new(),
    }
}

fn row_text<T: Versioned + std::fmt::Debug>(value: &[u8]) -> String {
    short(&codec::decode::<T>(value).unwrap())
}

fn hex(key: &[u8]) -> String {
    hex::encode(key)
}

fn escaped(key: &[u8]) -> String {
    key.escape_ascii().to_string()
}

/// Returns the debug form, with instants as seconds since the start and shard lists as their length.
fn short(value: &dyn std::fmt::Debug) -> String {
    let mut text = format!("{value:?}");
    while let Some(start) = text.find("Timestamp(") {
        let end = start + text[start..].find(')').unwrap();
        let millis: i64 = text[start + 10..end].parse().unwrap();
        let instant = match millis.saturating_sub(at(0).as_millis()) {
            _ if millis == i64::MIN => "never".to_string(),
            offset if offset % 1000 == 0 => format!("{:+}s", offset / 1000),
            offset => format!("{offset:+}ms"),
        };
        text.replace_range(start..=end, &instant);
    }
    if let Some(start) = text.find("shards: [(") {
        let end = start + text[start..].find(")]").unwrap();
        let count = text[start..end].matches("ShardId(").count();
        text.replace_range(start..end + 2, &format!("shards: [{count} shards]"));
    }
    text
}

fn record_transcript() -> Transcript {
    // The script starts at a fixed index, on which all recorded ids depend.
    let mut m = Machine::blank();
    m.index = 14;
    m.run_all(raise_to(Level::NEWEST));
    let mut t = Transcript { m, text: "# A transcript of the state machine\n".into() };
    let shards = |owner| (0..ShardId::COUNT).map(|shard| (ShardId(shard), NodeId(owner))).collect::<Vec<_>>();
    t.step("The first node comes up", 0, vec![Command::NodeUp { node: NodeId(1), incarnation: 11, shards: shards(1) }]);
    let once = t.put("A one-shot task is created", 1, "once", one_shot(10), next(10));
    let every = t.put("A recurring task is created", 2, "every", with_overlap(Overlap::BufferOne), next(62));
    t.fire("The one-shot fires", 10, once, Decision::Fire, None);
    let first = t.last_live();
    t.outcome(
        "Its attempt fails, and a retry is scheduled",
        11,
        first,
        Outcome::Retry { after: Millis::from_secs(2), timed_out: false },
    );
    let token = t.m.get_run(first).token;
    let retry = |expected| Command::Attempts {
        lines: vec![AttemptItem { run: first, expected, action: AttemptAction::Retry }],
    };
    t.step("A retry before its time is ignored", 12, vec![retry(token)]);
    t.step("The retry starts", 13, vec![retry(token)]);
    t.outcome("The retry succeeds", 14, first, Outcome::Succeeded);
    t.fire("The recurring task fires", 62, every, Decision::Fire, next(122));
    let lost = t.last_live();
    t.fire("It fires again while its run is live, so the new run is buffered", 122, every, Decision::Fire, next(182));
    t.fire("It fires a third time, which replaces the buffered run", 182, every, Decision::Fire, next(242));
    t.step(
        "The run's node is lost",
        190,
        vec![
            Command::NodeUp { node: NodeId(2), incarnation: 21, shards: Vec::new() },
            Command::NodeLost { node: NodeId(1), shards: shards(2) },
        ],
    );
    t.outcome("An outcome from the lost node is rejected", 191, lost, Outcome::Succeeded);
    let expected = t.m.get_run(lost).token;
    let lines = vec![AttemptItem { run: lost, expected, action: AttemptAction::Repeat }];
    t.step("The attempt is repeated on another node", 192, vec![Command::Attempts { lines }]);
    t.outcome("The attempt succeeds, and the buffered run starts", 193, lost, Outcome::Succeeded);
    t.step(
        "A shard moves to another node",
        194,
        vec![
            Command::NodeUp { node: NodeId(3), incarnation: 31, shards: Vec::new() },
            Command::MoveShards { shards: vec![(ShardId(7), NodeId(3))] },
        ],
    );
    let skip = Decision::Lapse { last: at(482), count: 5, reason: Reason::BeyondWindow };
    t.fire("A long time later, occurrences were missed", 5000, every, skip, next(542));
    let trigger =
        TriggerTask { task: named("every"), idempotency: Some(Idempotency { key: "again".into(), fingerprint: 5 }) };
    t.step(
        "A pause conflicts with an occurrence that is due",
        5001,
        vec![Command::PauseTask(PauseTask { task: named("every"), if_version: None, author: None })],
    );
    let item =
        t.m.fire_item(every, Decision::Lapse { last: at(4982), count: 75, reason: Reason::BeyondWindow }, next(5042));
    t.step(
        "A prepared pause decides the due occurrences first",
        5002,
        vec![
            Command::Fire { lines: vec![item] },
            Command::PauseTask(PauseTask { task: named("every"), if_version: Some(1), author: None }),
        ],
    );
    let skip = Decision::Lapse { last: at(5042), count: 1, reason: Reason::Paused };
    t.fire("The paused task skips an occurrence", 5042, every, skip, next(5102));
    t.put(
        "The task is updated, and its ledger still refers to the old version",
        5045,
        "every",
        recurring(),
        next(5102),
    );
    t.step(
        "A manual trigger is sent twice with one idempotency key",
        5050,
        vec![Command::TriggerTask(trigger.clone()), Command::TriggerTask(trigger)],
    );
    script_workers(&mut t);
    let leftover = script_policies_and_access(&mut t);
    t.dump_rows("The state");
    let within = Millis::from_secs(5);
    let stop = |run| Command::StopRun { namespace: "default".into(), run, within };
    t.step("The remaining limited runs are stopped", 5060, leftover.map(stop).into());
    t.step(
        "The ledger is trimmed, and the recurring task is deleted",
        5060,
        vec![
            Command::TrimLedger { task: every, before: at(5000), max_lines: 3 },
            Command::DeleteTask(DeleteTask {
                task: named("every"),
                if_version: None,
                cancel_runs: true,
                only_closes: false,
            }),
        ],
    );
    let run = t.m.trigger("once");
    t.step(
        "A run is cancelled, a finished task cannot be resumed, and a node is removed",
        5070,
        vec![
            Command::CancelRun { namespace: "default".into(), run },
            Command::ResumeTask(ResumeTask { task: named("once"), if_version: None, author: None }),
            Command::NodeRemoved { node: NodeId(1) },
        ],
    );
    let delete = |max_keys| Command::DeleteNamespace { namespace: "other".into(), force: false, max_keys };
    t.step(
        "A namespace is created and deleted",
        5080,
        vec![
            Command::CreateNamespace { namespace: "other".into() },
            Command::FinishNamespace { namespace: "other".into(), max_keys: 1 },
            delete(1),
            delete(1),
        ],
    );
    t.step(
        "The timer of a definition that this build cannot use is postponed",
        5090,
        vec![Command::PostponeTimer { task: every, version: 1, wake_at: at(6000) }],
    );
    let namespace = "default".into();
    let queue = "mail".into();
    t.step(
        "The rest is garbage-collected in small batches",
        90_000,
        vec![
            Command::OrderWorker {
                worker: worker("w1"),
                spares_backups: Default::default(),
                order: WorkerOrder::Drain,
            },
            Command::ForgetWorkers { workers: vec![worker("w1"), worker("w2")] },
            Command::DeleteQueue { namespace, queue },
            Command::TrimTimers { before: at(90_000) },
            Command::ExpireTask { task: every, max_lines: 3 },
            Command::ExpireTask { task: every, max_lines: 3 },
            Command::ExpireTask { task: once, max_lines: 3 },
            Command::ExpireKeys { before: at(90_000), max_keys: 10 },
        ],
    );
    let ended = t.m.effects.iter().any(|effect| matches!(effect, Effect::RunEnded { .. }));
    assert!(!ended, "no run was live any more");
    t.dump_rows("The final state");
    script_confirming_claim(&mut t);
    t
}

/// Scripts a claim with `confirm`. Only the lease of the run that may be retried lasts its whole period at once.
fn script_confirming_claim(t: &mut Transcript) {
    let lift = Command::SetQuota { namespace: "default".into(), quota: Quota::default() };
    t.step("The quota is lifted", 90_001, vec![lift]);
    let retried = TaskSpec::plain(Vec::new(), Target::Queue(QueueTarget::new("short")));
    let single = TaskSpec { delivery: Delivery::AtMostOnce, ..retried.clone() };
    t.put("A task with retries is created", 90_001, "retried", retried, None);
    t.put("An at-most-once task is created", 90_001, "single", single, None);
    let trigger = |name: &str| Command::TriggerTask(TriggerTask { task: named(name), idempotency: None });
    t.step("A run of each is queued", 90_001, vec![trigger("retried"), trigger("single")]);
    let claim = Claim { confirm: true, queues: vec!["short".into()], ..claim_of("w3", Some("1"), 2) };
    let claim = Command::Claim(Box::new(claim));
    let replies = t.step("A claim confirms only the first, and is repeated", 90_002, vec![claim.clone(), claim]);
    let Reply::Claimed(ClaimReply { runs, .. }) = &replies[1] else { panic!("{replies:?}") };
    let confirmed: Vec<bool> = runs.iter().map(|it| t.m.get_run(it.run).lease().unwrap().confirmed).collect();
    assert_eq!(confirmed, [true, false]);
    t.step("Another run of each is queued", 90_003, vec![trigger("retried"), trigger("single")]);
    let claim = Claim { confirm: true, ahead: 2, queues: vec!["short".into()], ..claim_of("w3", Some("2"), 0) };
    t.step("A claim takes only the first ahead", 90_003, vec![Command::Claim(Box::new(claim))]);
}

/// Scripts the worker protocol: claims, heartbeats, completions and retries.
fn script_workers(t: &mut Transcript) {
    let deadline = Some(Millis::from_secs(3600));
    t.put("A task for workers is created", 5051, "mails", TaskSpec { deadline, ..queue_task() }, None);
    let trigger = || Command::TriggerTask(TriggerTask { task: named("mails"), idempotency: None });
    t.step("Three of its runs are queued", 5052, vec![trigger(), trigger(), trigger()]);
    let settings = QueueSettings { rate: "1/s".parse().ok(), concurrency: Some(2), ..QueueSettings::default() };
    let namespace = "default".into();
    let queue = "mail".into();
    let capacity = Some(3);
    let about = AboutWorker { capacity, ..AboutWorker::default() };
    t.step(
        "The queue gets limits, and two workers register",
        5053,
        vec![
            Command::PutQueue { namespace, queue, settings },
            Command::HearWorkers { workers: vec![(worker("w1"), about.clone()), (worker("w2"), about)] },
        ],
    );
    let claim = |id| Command::Claim(Box::new(claim_of("w1", Some(id), 5)));
    let replies = t.step("A worker claims, and repeats the claim", 5054, vec![claim("1"), claim("1")]);
    let Reply::Claimed(ClaimReply { runs, .. }) = &replies[0] else { panic!("{replies:?}") };
    let LeasedRun { run, token, .. } = runs[0];
    let checkpoint = Some(Json::from_value(&7.into()));
    let lines = vec![HeartbeatItem { run, token, progress: Some(250), checkpoint, progress_data: None }];
    let heartbeat = Command::Beat(Box::new(Beat { worker: worker("w1"), lines }));
    t.step("The worker confirms the run with a heartbeat", 5055, vec![heartbeat]);
    let replies = t.step("The rate limit allows one more claim", 5056, vec![claim("2")]);
    let Reply::Claimed(ClaimReply { runs, .. }) = &replies[0] else { panic!("{replies:?}") };
    let released = CompleteItem::new(runs[0].run, runs[0].token, Completion::Released);
    let output = Some(Json::from_value(&"sent".into()));
    let done = CompleteItem::new(run, token, Completion::Succeeded { output });
    let conflicting = CompleteItem::new(run, token, Completion::Released);
    let lines = vec![done.clone(), done, conflicting, released.clone(), released];
    let complete = Command::Complete(Box::new(Complete { worker: worker("w1"), lines }));
    t.step("One run is completed twice and then released; the other is released twice", 5057, vec![complete]);
    let retry = |run| {
        let payload = Some(Json::from_value(&"again".into()));
        Command::RetryRun(Box::new(RetryRun { namespace: "default".into(), run, payload, idempotency: None }))
    };
    let purge = Command::ForgetDead { namespace: "default".into(), runs: vec![run] };
    t.step(
        "The finished run is retried; a retry of an unfinished run is rejected",
        5058,
        vec![retry(run), retry(RunId(run.0 + 1)), purge],
    );
}

/// Scripts shared limits, successors, fan-out, tokens, secrets and quotas. Returns the two limited runs that are still
/// live.
fn script_policies_and_access(t: &mut Transcript) -> [RunId; 2] {
    let Target::Http(receiver) = manual_task().target else { panic!("the target is a webhook") };
    let limited = TaskSpec {
        concurrency: Some(Concurrency { key: "shared".into(), limit: 1 }),
        rate_limit: "1/s".parse().ok().map(|rate| RateLimit { key: "shared".into(), rate }),
        dedup: Some(Dedup { key: "all".into(), ttl: Millis::from_secs(60), mode: DedupMode::Reject }),
        start_by: Some(Millis::from_secs(600)),
        on_success: Some("after".into()),
        callback: Some(receiver),
        ..manual_task()
    };
    t.put("A task with limits and a successor is created", 5059, "limited", limited, None);
    t.put("The successor is created", 5059, "after", manual_task(), None);
    let start = |number: u8| {
        let payload = Some(Json::from_value(&number.into()));
        let carried = RunContext { dedup: Some(format!("only-{number}")), ..RunContext::default() };
        let namespace = "default".into();
        let what = RunSource::Task("limited".into());
        Command::StartRun(Box::new(StartRun { namespace, what, payload, carried, idempotency: None, options: None }))
    };
    let replies = t.step(
        "One run starts, two wait for the limit, and one is deduplicated",
        5059,
        vec![start(1), start(2), start(3), start(3)],
    );
    let run = |index: usize| match &replies[index] {
        Reply::Run(reply) | Reply::Deduplicated(reply) => reply.run,
        reply => panic!("{reply:?}"),
    };
    assert_eq!(run(2), run(3), "the dedup key is taken");
    let prioritize = Command::PrioritizeRun { namespace: "default".into(), run: run(2), priority: 5 };
    let retry_now = Command::RetryNow { namespace: "default".into(), run: run(0) };
    t.step(
        "The last run gets a higher priority; retry-now of a running run is rejected",
        5059,
        vec![prioritize, retry_now],
    );
    t.outcome("The first run ends and admits the next", 5059, run(0), Outcome::Succeeded);
    let expected = t.m.get_run(run(0)).token;
    let follow = || AttemptItem { run: run(0), expected, action: AttemptAction::Follow };
    t.step("Its follow-up is applied only once", 5059, vec![Command::Attempts { lines: vec![follow(), follow()] }]);
    t.outcome("The newest live run ends", 5059, t.last_live(), Outcome::Succeeded);
    let sharded = TaskSpec { shards: Some(2), success_ratio: Some(Ratio(500)), ..manual_task() };
    t.put("A sharded task is created", 5059, "parts", sharded, None);
    let start = Command::TriggerTask(TriggerTask { task: named("parts"), idempotency: None });
    t.step("The sharded task is triggered", 5059, vec![start]);
    let parent = t.last_live();
    let expected = t.m.get_run(t.last_live()).token;
    let parts = AttemptItem { run: parent, expected, action: AttemptAction::Parts };
    t.step("Its parts are created", 5059, vec![Command::Attempts { lines: vec![parts] }]);
    let broadcast = TaskSpec { broadcast: Some(Broadcast::default()), ..queue_task() };
    t.put("A broadcast task is created", 5059, "each", broadcast, None);
    let about = AboutWorker { queues: vec!["mail".into()], ..AboutWorker::default() };
    t.step("One worker registers", 5059, vec![Command::HearWorkers { workers: vec![(worker("w"), about)] }]);
    let start = Command::TriggerTask(TriggerTask { task: named("each"), idempotency: None });
    t.step("The broadcast is triggered", 5059, vec![start]);
    let parent = t.last_live();
    let expected = t.m.get_run(t.last_live()).token;
    let parts = AttemptItem { run: parent, expected, action: AttemptAction::Parts };
    t.step("The worker's part is created", 5059, vec![Command::Attempts { lines: vec![parts] }]);
    let role = Role { tokens_expire_with_maker: false, rights: vec![Right::Read] };
    let put = |name: &str| Command::PutRole { name: name.into(), role: role.clone() };
    t.step("Two roles are created", 5059, vec![put("reader"), put("follower")]);
    let grants = vec![Grant { role: "reader".into(), namespace: Some("default".into()), queues: Vec::new() }];
    let created_at = Timestamp::MIN;
    let expires_at = Some(at(9000));
    let token = AccessToken {
        makers: Vec::new(),
        hash: [5; 32],
        grants,
        created_at,
        created_by: "file:admin".into(),
        expires_at,
        used_at: None,
    };
    let by = Actor {
        name: "file:admin".into(),
        from: Some("10.0.0.1".into()),
        reason: Some("for CI".into()),
        request: None,
        groups: vec!["platform".into()],
    };
    let command = Command::CreateToken { name: "ci".into(), token: Box::new(token) };
    t.step("An admin creates a token", 5059, vec![Command::By(Box::new(Authenticated { by: by.clone(), command }))]);
    let row =
        AuditRow { by, did: "GET /v1/audit".into(), refused: Some(Code::Forbidden), count: 3, ..AuditRow::default() };
    t.step("A denied request is audited", 5059, vec![Command::Audit { rows: vec![row] }]);
    let secret = |name: &str| {
        let before = Some(("sealed:k1:b2xk".to_owned(), at(9000)));
        let secret = Secret { hosts: Vec::new(), value: "sealed:k1:bmV3".into(), before, changed_at: at(5059) };
        Command::PutSecret {
            namespace: "default".into(),
            name: name.into(),
            secret: Box::new(secret),
            instead_of: None,
        }
    };
    let delete = Command::DeleteSecret { namespace: "default".into(), name: "old".into() };
    t.step("Two secrets are set, and one is deleted", 5059, vec![secret("hook"), secret("old"), delete]);
    let quota = Quota { tasks: Some(1), webhooks_in_flight: Some(9), ..Quota::default() };
    let networks = NetworkRules { allow: vec!["10.0.0.0/8".into()], ..NetworkRules::default() };
    let settings = vec![
        Command::SetQuota { namespace: "default".into(), quota },
        Command::SetNetworks { namespace: "default".into(), networks },
    ];
    t.step("The namespace gets a quota and network rules", 5059, settings);
    let sealed = vec![("sealed:k1:b2xk".to_owned(), "sealed:k2:bmV3".to_owned())];
    let seal = Command::SealTask { task: TaskId(1), version: 1, sealed };
    t.step("Re-encrypting a version that no longer exists does nothing", 5059, vec![seal]);
    let more = t.m.prepared_put("more", manual_task(), PutMode::Upsert, None);
    t.step("A task over the quota is rejected", 5059, vec![Command::PutTask(Box::new(more))]);
    t.step("The token is used", 5059, vec![Command::UseTokens { names: vec!["ci".into()] }]);
    let revoke = Command::RevokeToken { name: "ci".into() };
    t.step(
        "The token is revoked, and its role is deleted",
        5059,
        vec![revoke, Command::DeleteRole { name: "reader".into() }],
    );
    let token = AccessToken {
        makers: Vec::new(),
        hash: [6; 32],
        grants: vec![Grant { role: "viewer".into(), ..Grant::default() }],
        created_at: Timestamp::MIN,
        created_by: "cluster".into(),
        expires_at: None,
        used_at: None,
    };
    t.step("Another token is created", 5059, vec![Command::CreateToken { name: "new".into(), token: Box::new(token) }]);
    let replace = Command::ReplaceFileToken { name: "admin".into(), retired: [1; 32].into(), current: [2; 32].into() };
    t.step("A file token is replaced", 5059, vec![replace]);
    let task = campanile_model::TaskName { namespace: "default".into(), name: "more".into() };
    let resume = Command::ResumeSkipping(campanile_model::ResumeTask { task, if_version: None, author: None });
    t.step("A task that does not exist is resumed", 5059, vec![resume]);
    let trim = Command::TrimAudit { before: Timestamp::MIN, kept: 1, max_rows: 9 };
    t.step("The audit log is trimmed to its last row", 5059, vec![trim]);
    [run(1), run(2)]
}

/// Runs the transcript and the other scripts, which together use every command but the steps of a long deletion.
pub(super) fn all_scripts() -> [Machine; 13] {
    [
        record_transcript().m,
        super::workflow_formats::script_workflows(),
        super::history_formats::script_history(),
        super::event_formats::script_events(),
        super::alerts::script_operations(),
        super::plugins::script_plugins(),
        super::jobs::script_jobs(),
        super::jobs::script_breaker_and_erasure(),
        super::kept_events::script_kept_events(),
        super::deploys::script_deploys(),
        super::deploys::script_machines(),
        crate::apply::functions::tests::script_functions(),
        super::deploys::script_rename(),
    ]
}

/// Checks this build's rows and commands against every format ever stored: see [`campanile_model::fixtures`].
#[test]
fn every_stored_format_still_decodes() {
    let mut all = Fixtures::new("..", "state.txt");
    let scripts = all_scripts();
    let (machine, others) = scripts.split_first().unwrap();
    let mut commands = BTreeSet::new();
    others.iter().for_each(|script| add_rows(&mut all, script));
    all.add(&crate::DumpPage { family: "tasks".into(), rows: vec![(vec![1], vec![2, 3])], next: Some(vec![2, 1]) });
    // Its hundreds of runs would add no format.
    let deletion = super::jobs::script_deletion();
    for (_, entry) in scripts.iter().flat_map(|machine| &machine.log).chain(deletion.log.last()) {
        all.add(entry);
        commands.extend(entry.commands.iter().map(<&str>::from));
    }
    assert_eq!(commands, Command::VARIANTS.iter().copied().collect(), "the log has every command");
    let files = vec![ManifestFile { name: "000011.sst".into(), bytes: 77, crc32: 5 }];
    let id = "300-00000001".into();
    all.add(&Manifest { id, partition: Partition::FIRST, index: 300, applied_meta: vec![1], files });
    for at in [5050, 5056, 5059, 90_000] {
        // Collect rows from intermediate states and from the final one.
        let mut replayed = Machine::blank();
        for (index, entry) in machine.log.iter().filter(|(_, entry)| entry.time <= crate::apply::testing::at(at)) {
            replayed.applier.apply(*index, entry).unwrap();
            replayed.index = *index;
        }
        replayed.applier.commit(replayed.index, b"mark").unwrap();
        add_rows(&mut all, &replayed);
    }
    all.check(&types_in(&["../crates/model/src", "src"]));
}

fn add_rows(all: &mut Fixtures, machine: &Machine) {
    for (row_type, value) in typed_rows(machine) {
        (row_type.add_fixture)(all, &value);
    }
}

#[test]
fn transcript_matches_the_golden_file() {
    let path = Path::new("tests/golden/apply.txt");
    let actual = record_transcript().text;
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, &actual).unwrap();
    }
    let golden = std::fs::read_to_string(path).unwrap_or_default();
    if let Some((number, (actual, golden))) =
        actual.lines().zip(golden.lines()).enumerate().find(|(_, (actual, golden))| actual != golden)
    {
        panic!("line {}:\n  golden {golden}\n  actual {actual}", number + 1);
    }
    assert_eq!(actual.lines().count(), golden.lines().count(), "the transcript and the golden file differ in length");
}
