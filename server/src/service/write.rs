//! Proposes commands on behalf of a caller: seals their secrets, attaches the actor, and refuses what the disk or the
//! feature level cannot take.

use std::time::Duration;

use campanile_model::api::{Change, Written};
use campanile_model::{Authenticated, Code, Command, Due, Level, Millis, Rejection, Reply, Stored, limits};
use campanile_raft::{Lane, ReadError, RejectedItems};

use super::Service;
use crate::auth::{Principal, check_no_token};
use crate::error::{ServiceError, ServiceResult, unexpected_reply};

/// How long a write waits for a feature level, and how often it polls. An upgraded cluster reaches the newest level once
/// all its nodes have reported, and callers should not have to retry meanwhile.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(3);

const LEVEL_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How much too early a job may run after the clocks were set back.
const EARLY_MAX: Millis = Millis::from_mins(1);

impl Service {
    /// Commits one command and returns its reply. A rejection becomes an error.
    pub(super) async fn write(&self, by: &Principal, command: Command) -> ServiceResult<Reply> {
        self.write_after(by, Vec::new(), command).await
    }

    /// Like [`Self::write`], after other commands. All of them take effect or none does.
    ///
    /// With earlier commands, the caller must first require the level of `CommandGroups`.
    pub(super) async fn write_after(
        &self,
        by: &Principal,
        mut earlier: Vec<Command>,
        command: Command,
    ) -> ServiceResult<Reply> {
        earlier.push(command);
        if earlier.len() > 1 {
            earlier.insert(0, Command::Group { commands: earlier.len() });
        }
        let mut last = None;
        for reply in self.write_all(by, earlier).await? {
            if let Reply::Rejected(rejection) = reply {
                return Err(rejection.into());
            }
            last = Some(reply);
        }
        last.ok_or_else(|| ServiceError::new(Code::Internal, "the log returned no reply"))
    }

    /// Commits the write of a hook, a broker, a source, an alert rule or a plug-in with this name.
    pub(super) async fn store(&self, by: &Principal, command: Command, name: String) -> ServiceResult<Written> {
        let change = match self.write(by, command).await? {
            Reply::Stored(Stored::Created) => Change::Created,
            Reply::Stored(Stored::Updated) => Change::Updated,
            Reply::Stored(Stored::Unchanged) => Change::Unchanged,
            other => return Err(unexpected_reply(&other, "a write of a definition")),
        };
        Ok(Written::new(name, change))
    }

    /// Commits commands in one entry and returns the reply to each.
    pub(super) async fn write_all(&self, by: &Principal, commands: Vec<Command>) -> ServiceResult<Vec<Reply>> {
        self.check_room(&commands)?;
        commands.iter().try_for_each(|command| self.check_not_early(command))?;
        if self.replica.is_removed() {
            // A removed node may never hear from a leader again, so fail now instead of waiting for one.
            return Err(ServiceError::new(Code::NoLeader, ReadError::Removed.to_string()));
        }
        tracing::debug!(%by, commands = commands.len(), "proposing a client's write");
        self.propose(Lane::Api, by, commands).await
    }

    /// Refuses a job whose time has come only by a log time that is ahead of the clocks. It would run at once.
    fn check_not_early(&self, command: &Command) -> ServiceResult<()> {
        let due = match command {
            Command::StartRun(start) => start.options.as_ref().and_then(|options| options.due),
            Command::RescheduleRun { due, .. } => Some(*due),
            _ => None,
        };
        match due {
            Some(Due::At(at)) if at.since(self.clock.now()) > EARLY_MAX && at <= self.view().time() => {
                let message =
                    "the clocks were set back, so this job would run at once; `campanile doctor` names the repair";
                Err(ServiceError::field(Code::ClockSkew, "at", message))
            }
            _ => Ok(()),
        }
    }

    /// Commits independent commands in order, in as many entries as the payloads that they copy need, and returns the
    /// reply to each. After an error the earlier entries stay committed.
    pub(super) async fn write_in_steps(&self, by: &Principal, commands: Vec<Command>) -> ServiceResult<Vec<Reply>> {
        let mut replies = Vec::with_capacity(commands.len());
        let mut commands = commands.into_iter();
        while commands.len() > 0 {
            let mut step = Vec::new();
            let mut bytes = 0;
            while bytes + limits::PAYLOAD_BYTES <= limits::COPIED_BYTES
                && let Some(command) = commands.next()
            {
                bytes += self.view().copied_bytes(&command)?;
                step.push(command);
            }
            let is_single = step.len() == 1;
            match self.write_all(by, step).await {
                // The leader rejects a proposal of a single command as a whole.
                Err(ServiceError(rejection)) if is_single && rejection.code == Code::InvalidField => {
                    replies.push(Reply::Rejected(rejection));
                }
                result => replies.extend(result?),
            }
        }
        Ok(replies)
    }

    /// Commits a worker's heartbeat or completion. Uses the outcome lane, so that a burst of API writes cannot cost the
    /// worker its leases.
    pub(super) async fn report(&self, by: &Principal, command: Command) -> ServiceResult<Reply> {
        tracing::debug!(%by, "proposing a worker's report");
        match self.propose(Lane::Outcome, by, vec![command]).await?.pop() {
            Some(Reply::Rejected(rejection)) => Err(rejection.into()),
            Some(reply) => Ok(reply),
            None => Err(ServiceError::new(Code::Internal, "the log returned no reply")),
        }
    }

    /// Seals the commands' secrets and proposes them, with the actor attached if authentication is on.
    pub(super) async fn propose(
        &self,
        lane: Lane,
        by: &Principal,
        mut commands: Vec<Command>,
    ) -> ServiceResult<Vec<Reply>> {
        self.wait_for_level(commands.iter().map(Command::since).fold(Level::OLDEST_SERVED, Ord::max)).await;
        for command in &mut commands {
            self.vault.seal_command(command, self.level());
            set_author(command, by);
        }
        if !self.auth.is_enabled() {
            return Ok(self.replica.propose(lane, commands).await?);
        }
        let rejected = RejectedItems::extract(&mut commands, check_names)?;
        let attach_actor = |command| Command::By(Box::new(Authenticated { by: by.actor().clone(), command }));
        Ok(rejected.merge(self.replica.propose(lane, commands.into_iter().map(attach_actor).collect()).await?))
    }

    /// Fails if the cluster does not reach a feature level within [`LEVEL_TIMEOUT`]. `what` names the operation.
    pub(super) async fn require_level(&self, required: Level, what: &str) -> ServiceResult<()> {
        self.wait_for_level(required).await;
        let level = self.replica.levels().current();
        if level < required {
            let message = format!("{what} needs feature level {required}, but the cluster is at {level}");
            return Err(ServiceError::new(Code::LevelTooLow, message));
        }
        Ok(())
    }

    /// Waits up to [`LEVEL_TIMEOUT`] for the cluster to reach a feature level.
    async fn wait_for_level(&self, level: Level) {
        let deadline = self.clock.instant() + LEVEL_TIMEOUT;
        while self.replica.levels().current() < level && self.clock.instant() < deadline {
            self.clock.sleep(LEVEL_POLL_INTERVAL).await;
        }
    }
}

/// Names the caller in a command that a task's history records. A new one-shot has no history unless a reason is given.
fn set_author(command: &mut Command, by: &Principal) {
    let author = match command {
        Command::PutTask(put) => {
            let is_new = put.task.name.is_empty() || put.mode == campanile_model::PutMode::Create;
            if is_new && put.spec.is_one_shot() && by.actor().reason.is_none() {
                return;
            }
            &mut put.author
        }
        Command::PauseTask(pause) => &mut pause.author,
        Command::ResumeTask(resume) | Command::ResumeSkipping(resume) => &mut resume.author,
        _ => return,
    };
    author.get_or_insert_with(|| Box::new(by.author()));
}

/// Rejects a command that has a token in place of a name.
fn check_names(command: &Command) -> Result<(), Rejection> {
    let Some(action) = command.audit_action() else { return Ok(()) };
    check_no_token(action.namespace.unwrap_or_default())?;
    check_no_token(&action.to)
}
