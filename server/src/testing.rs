//! A single-node cluster for unit tests. Its wall clock is fixed until a test shifts it, and no scheduler or dispatcher
//! runs, so a test can observe one component in isolation.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use campanile_model::*;
use campanile_raft::{Lane, Replica, ReplicaConfig};
use campanile_seam::{self as seam, Clock};
use campanile_store::engine::MemDisk;

use crate::auth::Auth;
use crate::definition::plan_cache::PlanCache;
use crate::leader::prepare::Preparer;
use crate::secrets::vault::{Vault, VaultKeys};

/// Returns the time `secs` seconds after the clock's initial value, which is a whole minute.
pub fn at(secs: i64) -> Timestamp {
    Timestamp::from_millis(1_000_000_020_000 + secs * 1000)
}

pub fn named(name: &str) -> TaskName {
    TaskName { namespace: "default".into(), name: name.into() }
}

pub fn webhook(schedules: Vec<Schedule>) -> TaskSpec {
    TaskSpec::plain(schedules, Target::Http(HttpTarget::new("http://127.0.0.1:9/")))
}

/// Returns a task without schedules whose runs wait in the queue `mail`.
pub fn queue_task() -> TaskSpec {
    TaskSpec::plain(Vec::new(), Target::Queue(QueueTarget::new("mail")))
}

/// Returns encryption keys that each consist of one repeated byte.
pub fn vault_keys(active: &str, ids: &[(&str, u8)]) -> VaultKeys {
    let keys = ids.iter().map(|(id, byte)| ((*id).to_owned(), STANDARD.encode([*byte; 32])));
    VaultKeys { active: active.into(), keys: keys.collect() }
}

/// Returns a run whose first attempt has started.
pub fn running_run() -> Run {
    Run {
        id: RunId(1),
        task: TaskId(1),
        version: 1,
        scheduled_at: at(0),
        origin: Origin::Schedule,
        due_at: at(0),
        fired_at: at(0),
        state: RunState::Running,
        attempt: 1,
        token: Token(1),
        owner: NodeId(1),
        epoch: 1,
        retry_at: None,
        finished_at: None,
        attempts: Vec::new(),
        work: None,
        retry_of: None,
        details: Default::default(),
        own_payload: false,
        flow: Default::default(),
    }
}

pub struct OneNode {
    pub replica: Replica,
    pub clock: Clock,
    pub plans: Arc<PlanCache>,
}

impl OneNode {
    /// Starts a leader at the newest feature level that owns all shards.
    pub async fn start() -> Self {
        let node = Self::unregistered().await;
        node.write(Command::NodeUp { node: NodeId(1), incarnation: 1, shards: Vec::new() }).await;
        node
    }

    /// Starts a leader that is not registered yet, so no shard has an owner.
    pub async fn unregistered() -> Self {
        // Allow any clock skew, so that shifts are never distrusted.
        Self::with(Clock::fixed(at(0)), Duration::from_secs(1 << 40)).await
    }

    /// Like [`Self::unregistered`], but with a running clock, which the node distrusts for a while after a shift.
    pub async fn with_clock_guard() -> Self {
        Self::with(Clock::system(), Duration::from_millis(500)).await
    }

    async fn with(clock: Clock, max_clock_skew: Duration) -> Self {
        let plans = Arc::new(PlanCache::default());
        let peer = "127.0.0.1:0".to_owned();
        let mut config = ReplicaConfig::new(NodeId(1), [(NodeId(1), peer.clone())].into(), peer, String::new());
        config.max_clock_skew = max_clock_skew;
        let preparer = Preparer::new(plans.clone(), Auth::default(), Vault::default(), seam::rng());
        let disk = MemDisk::new().attach();
        let replica =
            Replica::start(config, disk, Arc::new(preparer), clock.clone()).await.expect("the replica starts");
        let mut leadership = replica.leadership();
        leadership.wait_for(|now| now.ready).await.expect("the node becomes leader");
        Self { replica, clock, plans }
    }

    pub async fn write(&self, command: Command) -> Reply {
        self.replica.propose(Lane::Api, vec![command]).await.expect("the command is committed").remove(0)
    }

    pub async fn put(&self, name: &str, spec: TaskSpec) -> TaskId {
        let task = named(name);
        let mode = PutMode::Create;
        let begins = TaskStatus::Active;
        let put =
            PutTask { task, spec, mode, begins, idempotency: None, prepared: None, author: None, rollback_of: None };
        match self.write(Command::PutTask(Box::new(put))).await {
            Reply::Task(written) => written.id,
            reply => panic!("{reply:?}"),
        }
    }

    pub async fn trigger(&self, name: &str) -> RunId {
        match self.write(Command::TriggerTask(TriggerTask { task: named(name), idempotency: None })).await {
            Reply::Run(started) => started.run,
            reply => panic!("{reply:?}"),
        }
    }

    pub fn run(&self, id: RunId) -> Run {
        self.replica.store().view().run(id).expect("the store is readable").expect("the run exists")
    }

    /// Commits this outcome for the run's current attempt.
    pub async fn end(&self, run: RunId, result: Outcome) {
        let item = OutcomeItem {
            run,
            token: self.run(run).token,
            result,
            status: None,
            error: String::new(),
            output: None,
            failure: None,
            breaker_delay: None,
        };
        let reply = self.write(Command::Outcomes { lines: vec![item] }).await;
        assert_eq!(reply, Reply::Outcomes { accepted: vec![true] });
    }

    pub async fn stop(self) {
        self.replica.shutdown().await;
    }
}

/// Asserts that a page has this text between `<!-- MARKER -->` and `<!-- end -->`. With `UPDATE_DOCS`, writes it there.
pub fn check_generated(path: &str, marker: &str, text: &str) {
    let path = format!("{}/../{path}", env!("CARGO_MANIFEST_DIR"));
    let page = std::fs::read_to_string(&path).expect("the page can be read");
    let begin = format!("<!-- {marker} -->\n");
    let end = "\n<!-- end -->";
    let (before, rest) = page.split_once(&begin).expect("the page has the start marker");
    let (_, after) = rest.split_once(end).expect("the page has the end marker");
    let expected = format!("{before}{begin}{text}{end}{after}");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, &expected).expect("the page can be written");
    } else {
        assert_eq!(page, expected, "run with UPDATE_DOCS=1 to regenerate the page");
    }
}
