//! Who asks, and what he may do.
//!
//! A node that guards its API asks every request for a token and finds out here whose it is. What a token may do is replicated; the
//! first ones are in the nodes' own files ([`FileTokens`]). The leader asks again, by the name that came with the command: a node
//! that has not heard yet that a token was revoked lets nothing into the log.
//!
//! Nothing here knows a route. The node keeps only the hash of a secret.

mod guesses;
mod issuers;
mod jwt;
mod principal;
mod refusals;
mod secret;
mod tokens;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use campanile_model::{
    AccessToken, Acting, Actor, AuditRow, Code, Command, Grant, Level, Millis, Rejection, Reply, Right, Rights, RunId,
    SecretHash, Timestamp, known_role, limits, read_own_queue,
};
use campanile_raft::{Lane, Replica};
use campanile_seam::tls::Shown;
use campanile_seam::{self as seam, Clock, bound, planted, sometimes};
use campanile_store::{StoreError, View};
use tokio::sync::Semaphore;

use crate::dispatcher::Egress;
use crate::metrics::Metrics;
use crate::refusal::{Answer, Refusal};
use guesses::Guesses;
use issuers::Issued;
pub use issuers::{Issuer, IssuerConfig, Issuers};
pub use principal::{Principal, check_given};
pub use refusals::Refused;
use refusals::{NOBODY, Refusals};
pub use secret::{check_no_token, hide as hide_tokens, new_token, read as read_token};
pub use tokens::{FileToken, FileTokens};

/// How often it is written down what was refused, which tokens were used, and whether old rows of the audit may go.
const TELL_EVERY: Duration = Duration::from_secs(5);
const USED_EVERY: Duration = Duration::from_secs(60);
/// How long a node that stops tries to write down the last of it.
const LAST_WITHIN: Duration = Duration::from_secs(1);
/// Requests with tokens that this node does not know, and that wait for it to ask the leader. Without a leader that takes
/// seconds, in which none of them gives way to others.
const STRANGERS: usize = 1000;
/// Rows of the audit that go with one entry.
const TRIMMED_TOGETHER: u32 = 1000;

/// What a node knows of callers. Clones are the same. By default it asks nobody who he is, and lets everybody do everything.
#[derive(Clone, Default)]
pub struct Access(Option<Arc<Guard>>);

struct Guard {
    file: FileTokens,
    issuers: Issuers,
    guesses: Guesses,
    strangers: Semaphore,
    refusals: Refusals,
    /// Tokens that were used since that was written down.
    used: Mutex<BTreeSet<String>>,
}

/// What a request shows of its sender.
#[derive(Clone, Copy, Default)]
pub struct Showing<'r> {
    pub token: Option<&'r str>,
    pub certificate: Option<&'r Shown>,
    pub from: Option<IpAddr>,
}

/// Somebody who is known.
struct Owner {
    by: Actor,
    grants: Vec<Grant>,
    expires_at: Option<Timestamp>,
}

impl Access {
    /// It asks everybody, if there are tokens.
    pub fn new(file: Option<FileTokens>, issuers: Issuers) -> Self {
        Self(file.map(|file| {
            let (guesses, refusals) = (Guesses::default(), Refusals::default());
            let (strangers, used) = (Semaphore::new(STRANGERS), Mutex::default());
            Arc::new(Guard { file, issuers, guesses, strangers, refusals, used })
        }))
    }

    /// A token of this node's file.
    pub fn file_token(&self, name: &str) -> Option<FileToken> {
        self.0.as_ref()?.file.get(name)
    }

    /// Why a JWT gives its caller no grants, if it gives none.
    pub fn hint(&self, token: &str, now: Timestamp) -> Option<String> {
        self.0.as_ref()?.issuers.read(token, now).ok()?.hint
    }

    /// The issuers whose keys could never be read.
    pub fn issuers_without_keys(&self) -> Vec<String> {
        self.0.as_ref().map(|guard| guard.issuers.without_keys()).unwrap_or_default()
    }

    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Has a token's issuer asked for its key, if that is not known. To be called before [`Self::identify`]. Callers
    /// who have sent many wrong tokens do not wait for the answer.
    pub async fn look_for_key(&self, token: &str, from: Option<IpAddr>, now: Instant) {
        if let Some(guard) = &self.0 {
            guard.issuers.look_for_key(token, !guard.guesses.are_many(from, now)).await;
        }
    }

    /// A caller, with what his roles let him do by now. It takes time where somebody may have changed them.
    pub async fn with_roles_of_now(&self, by: Principal, replica: &Replica) -> Answer<Principal> {
        let is_made = |grant: &Grant| known_role(&grant.role).is_none();
        if !by.grants().iter().any(is_made) || replica.read_barrier().await.is_err() {
            return Ok(by);
        }
        let rights = rights(&replica.store().view(), by.grants())?;
        Ok(Principal::new(by.actor().clone(), rights, by.grants().to_vec(), by.expires_at()))
    }

    /// Who sends a request; or why he is not let in, and by what name he is known all the same.
    pub async fn identify(
        &self,
        replica: &Replica,
        showing: Showing<'_>,
        (now, instant): (Timestamp, Instant),
    ) -> Result<Principal, (String, Refusal)> {
        let Some(guard) = &self.0 else { return Ok(Principal::anonymous()) };
        let of_nobody = |refusal: Refusal| (NOBODY.to_owned(), refusal);
        let (view, owner) = guard.find(replica, showing, (now, instant)).await.map_err(of_nobody)?;
        if let Some(at) = owner.expires_at.filter(|at| *at <= now) {
            let what = if showing.token.is_some() { "token" } else { "certificate" };
            let refusal = Refusal::new(Code::Unauthenticated, format!("the {what} has expired at {at}"));
            return Err((owner.by.name, refusal));
        }
        if let Some(name) = owner.by.name.strip_prefix(LOGGED) {
            guard.used().insert(name.to_owned());
        }
        let rights = rights(&view, &owner.grants).map_err(|error| of_nobody(error.into()))?;
        let actor = Actor { from: showing.from.map(|from| from.to_string()), ..owner.by };
        Ok(Principal::new(actor, rights, owner.grants, owner.expires_at))
    }

    /// Whether the one behind a command may still do what it says: the leader's last word.
    pub fn check(&self, view: &View, now: Timestamp, command: &Command) -> Result<(), Rejection> {
        let (Some(guard), Some(deed)) = (&self.0, command.deed()) else { return Ok(()) };
        if view.level() < Level::ACCESS || planted!(PrincipalUnchecked) {
            return Ok(());
        }
        let Command::By(acting) = command else {
            // Who reads this has asked a node that asks nobody. One that did not know yet that it has to say, says it now.
            let why = "this node runs without --tokens, and the leader wants to know who asks: try another node";
            return Err(Rejection::new(Code::LevelTooLow, why));
        };
        let Acting { by, command } = &**acting;
        let rights = guard.rights(view, now, by);
        sometimes!(ForwardedRefused, rights.as_ref().is_err_and(|refused| refused.code == Code::Unauthenticated));
        let rights = rights?;
        principal::check(&rights, deed.right, deed.namespace)?;
        for right in command.takes_beside() {
            principal::check(&rights, right, deed.namespace)?;
        }
        check_asked(view, &rights, command)
    }

    /// Whether somebody who was let in may still do a thing: he may have been revoked since, or have other roles.
    pub fn check_again(
        &self,
        view: &View,
        now: Timestamp,
        by: &Principal,
        right: Right,
        namespace: Option<&str>,
    ) -> Result<(), Rejection> {
        let Some(guard) = &self.0 else { return Ok(()) };
        if by.expires_at().is_some_and(|at| at <= now) {
            return Err(Rejection::new(Code::Unauthenticated, format!("the token or certificate of {by} has expired")));
        }

        principal::check(&guard.rights(view, now, by.actor())?, right, namespace)
    }

    /// Somebody was refused. It is written down, but not once for each time.
    pub fn refused(&self, refused: Refused) {
        if let Some(guard) = &self.0 {
            guard.refusals.add(refused);
        }
    }

    /// Something was done, or refused, and could not be written down.
    pub fn tell_later(&self, row: AuditRow) {
        if let Some(guard) = &self.0 {
            guard.refusals.put(row);
        }
    }

    /// Asks issuers for their keys, again and again. Never ends.
    pub async fn ask_issuers(self, clock: Clock, egress: Egress) -> Result<(), StoreError> {
        match self.0 {
            Some(guard) => guard.issuers.ask(&clock, egress).await,
            None => std::future::pending().await,
        }
    }

    /// Writes down what is left of what was refused, before the node stops.
    pub async fn tell_the_last(&self, replica: &Replica) {
        if let Some(guard) = &self.0
            && replica.levels().current() >= Level::ACCESS
        {
            let _ = seam::timeout(LAST_WITHIN, guard.write_down(replica, false)).await;
        }
    }

    /// Writes down what there is to tell, names roles that are missing, and has the leader remove what is too old. Never ends.
    pub async fn tell(
        self,
        replica: Replica,
        clock: Clock,
        kept: Millis,
        metrics: Arc<Metrics>,
    ) -> Result<(), StoreError> {
        let Some(guard) = self.0 else { return std::future::pending().await };
        let (mut used_at, mut missing) = (clock.instant(), BTreeSet::new());
        loop {
            clock.sleep(TELL_EVERY).await;
            if replica.levels().current() < Level::ACCESS {
                continue;
            }
            let is_time = clock.instant() - used_at >= USED_EVERY;
            if is_time {
                used_at = clock.instant();
            }
            guard.write_down(&replica, is_time).await;
            let before = std::mem::replace(&mut missing, guard.missing_roles(&replica.store().view())?);
            for role in missing.difference(&before) {
                tracing::warn!(%role, "the files of --tokens and --issuers name a role that is not there");
            }
            metrics.show_missing_roles(&missing);
            if replica.leadership().borrow().is_leader {
                trim(&replica, clock.now().saturating_sub(bound!(AuditKept, kept))).await?;
            }
        }
    }
}

/// Removes rows of the audit that are too old, or too many.
async fn trim(replica: &Replica, before: Timestamp) -> Result<(), StoreError> {
    let kept = bound!(AuditRows, limits::AUDIT_ROWS);
    while replica.store().view().has_old_audit(before, kept)? {
        let trim = Command::TrimAudit { before, kept, max_rows: TRIMMED_TOGETHER };
        match replica.propose_as_leader(Lane::Backlog, vec![trim]).await.as_deref() {
            Ok([Reply::Lines { done }]) if *done > 0 => {}
            _ => break,
        }
    }
    Ok(())
}

/// What the names of tokens begin with in the audit: those of the log, and those of the nodes' files.
const LOGGED: &str = "token:";
const FILED: &str = "file:";

impl Guard {
    fn used(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Roles that this node's files name, and that nobody has made, or somebody has deleted.
    fn missing_roles(&self, view: &View) -> Result<BTreeSet<String>, StoreError> {
        let mut missing = BTreeSet::new();
        for role in self.file.roles().into_iter().chain(self.issuers.roles()) {
            if known_role(&role).is_none() && view.role(&role)?.is_none() {
                missing.insert(role);
            }
        }
        Ok(missing)
    }

    /// Writes down what was refused and, if it is time, which tokens were used.
    async fn write_down(&self, replica: &Replica, is_time: bool) {
        let rows = self.refusals.take();
        let used = if is_time { std::mem::take(&mut *self.used()) } else { BTreeSet::new() };
        let told = [
            (!rows.is_empty()).then(|| Command::Audit { rows: rows.clone() }),
            (!used.is_empty()).then(|| Command::UseTokens { names: used.iter().cloned().collect() }),
        ];
        let commands: Vec<Command> = told.into_iter().flatten().collect();
        if commands.is_empty() {
            return;
        }
        if let Err(error) = replica.propose(Lane::Backlog, commands).await {
            tracing::warn!(%error, "what was refused is not written down yet");
            // The next time, then: rather twice than never.
            rows.into_iter().for_each(|row| self.refusals.put(row));
            self.used().extend(used);
        }
    }

    /// Whose token or certificate a request shows, and the state that says so. It may have expired.
    async fn find(
        &self,
        replica: &Replica,
        Showing { token, certificate, from }: Showing<'_>,
        (now, instant): (Timestamp, Instant),
    ) -> Answer<(View, Owner)> {
        let mut view = replica.store().view();
        let unknown = |why: &str| Err(Refusal::new(Code::Unauthenticated, why));
        let owner = if let Some(token) = token {
            let mut owner = self.owner(&view, token, now)?;
            if owner.is_err() && self.hears_more(replica, token, from, instant).await? {
                view = replica.store().view();
                owner = self.owner(&view, token, now)?;
            }
            owner
        } else if let Some(owner) = certificate.and_then(|shown| self.shown(shown)) {
            Ok(owner)
        } else {
            let why = "this cluster wants to know who asks: send a token, as in Authorization: Bearer cmp_…";
            return match certificate.map(Shown::names).filter(|names| !names.is_empty()) {
                Some(names) => unknown(&format!("nobody in the file of --tokens has the certificate for {names}")),
                None => unknown(why),
            };
        };
        match owner {
            Ok(owner) => Ok((view, owner)),
            Err(_) if self.guesses.is_too_often(from, instant) => {
                Err(Refusal::new(Code::TooManyAttempts, "too many wrong tokens have come from this address"))
            }
            Err(why) => unknown(&why),
        }
    }

    /// Whether this node has heard more of the log, in which a token that it does not know may have been written a moment
    /// ago. Callers who have sent many wrong ones do not wait for that, nor does anybody where many do. All others who come
    /// meanwhile share one question to the leader.
    async fn hears_more(&self, replica: &Replica, token: &str, from: Option<IpAddr>, now: Instant) -> Answer<bool> {
        if secret::read(token).is_none() || self.guesses.are_many(from, now) {
            return Ok(false);
        }
        let Ok(_place) = self.strangers.try_acquire() else { return Ok(false) };
        let Err(error) = replica.read_barrier().await else { return Ok(true) };
        // Nobody can say that it is wrong. It counts as such all the same: those who make tokens up would else wait here for
        // as long as there is no leader.
        self.guesses.is_too_often(from, now);
        Err(Refusal::new(Code::NoLeader, format!("this node does not know this token, and cannot ask: {error}")))
    }

    /// By a token; or why nobody is known by it.
    fn owner(&self, view: &View, token: &str, now: Timestamp) -> Result<Result<Owner, String>, StoreError> {
        let Some((name, hash)) = secret::read(token) else {
            let issued = self.issuers.read(token, now);
            return Ok(issued.map(|Issued { actor, expires_at, hint: _ }| {
                let grants = self.issuers.grants(&actor).unwrap_or_default();
                Owner { by: actor, grants, expires_at: Some(expires_at) }
            }));
        };
        // The hashes can be compared as they are: who does not know the secret cannot choose what it comes to.
        if let Some(known) = self.file_token(view, name)?.filter(|known| known.hash == Some(hash)) {
            return Ok(Ok(filed(name, known)));
        }
        let known = view.token(name)?.filter(|known| known.hash == hash);
        Ok(known.map(|known| logged(name, known)).ok_or_else(|| "nobody has this token, or it was revoked".into()))
    }

    /// A token of this node's file, with the secret that replaced the file's secret, if that is retired.
    fn file_token(&self, view: &View, name: &str) -> Result<Option<FileToken>, StoreError> {
        let Some(mut token) = self.file.get(name) else { return Ok(None) };
        if let Some(hash) = &mut token.hash
            && let Some(replacement) = view.replacement(name)?.filter(|row| row.retired.contains(hash))
        {
            *hash = replacement.current;
        }
        Ok(Some(token))
    }

    /// By a certificate.
    fn shown(&self, shown: &Shown) -> Option<Owner> {
        let (name, known) =
            self.file.find(|known| known.certificate.as_ref().is_some_and(|name| shown.proves(name)))?;
        Some(Owner { expires_at: shown.expires_at(), ..filed(&name, FileToken { hash: None, ..known }) })
    }

    /// What he may do who is known by what came with a command, if he still is.
    fn rights(&self, view: &View, now: Timestamp, by: &Actor) -> Result<Rights, Rejection> {
        match self.named(view, by).map_err(storage)? {
            _ if by.name == principal::CLUSTER => Ok(Rights::All),
            Some(owner) if owner.expires_at.is_none_or(|at| at > now) => rights(view, &owner.grants).map_err(storage),
            _ => Err(revoked(by)),
        }
    }

    /// By what came with a command.
    fn named(&self, view: &View, by: &Actor) -> Result<Option<Owner>, StoreError> {
        // A node of an older build does not say which secret it was.
        let is_it = |owner: &Owner| by.groups.is_empty() || owner.by.groups == by.groups;
        if let Some(name) = by.name.strip_prefix(FILED) {
            return Ok(self.file_token(view, name)?.map(|known| filed(name, known)).filter(is_it));
        }
        if let Some(grants) = self.issuers.grants(by) {
            return Ok(Some(Owner { by: by.clone(), grants, expires_at: None }));
        }
        let Some(name) = by.name.strip_prefix(LOGGED) else { return Ok(None) };
        let known = view.token(name)?.map(|known| logged(name, known));
        Ok(known.filter(is_it))
    }
}

fn filed(name: &str, token: FileToken) -> Owner {
    let groups = token.hash.as_ref().map(which).unwrap_or_default();
    let by = Actor { name: format!("{FILED}{name}"), groups, ..Actor::default() };
    Owner { by, grants: token.grants, expires_at: None }
}

fn logged(name: &str, token: AccessToken) -> Owner {
    let by = Actor { name: format!("{LOGGED}{name}"), groups: which(&token.hash), ..Actor::default() };
    Owner { by, grants: token.grants, expires_at: token.expires_at }
}

/// Tells a token from others that have its name before or after it: see [`Actor::groups`].
fn which(hash: &SecretHash) -> Vec<String> {
    let first = hash.first_chunk().map(|first| format!("{:016x}", u64::from_be_bytes(*first)));
    first.into_iter().collect()
}

fn revoked(by: &Actor) -> Rejection {
    Rejection::new(Code::Unauthenticated, format!("{} was revoked, or has expired", by.name))
}

/// Refuses what the node that was asked should have refused by now: the leader believes it who it is, and no more.
fn check_asked(view: &View, by: &Rights, command: &Command) -> Result<(), Rejection> {
    match command {
        Command::Claim(claim) => claim.queues.iter().try_for_each(|queue| {
            let shared = read_own_queue(queue).map_or(queue.as_str(), |(shared, _)| shared);
            principal::check_work(by, &claim.worker.namespace, shared)
        }),
        Command::Beat(beat) => check_runs(view, by, &beat.worker.namespace, beat.lines.iter().map(|line| line.run)),
        Command::Complete(complete) => {
            check_runs(view, by, &complete.worker.namespace, complete.lines.iter().map(|line| line.run))
        }
        Command::CreateToken { token, .. } => {
            principal::check_given(by, &rights(view, &token.grants).map_err(storage)?, "token")
        }
        // The caller learns the new secret, and the nodes' files may give it any rights.
        Command::ReplaceFileToken { .. } => {
            principal::check_given(by, &Rights::everywhere(Right::ALL.to_vec()), "token")
        }
        Command::PutRole { role, .. } => principal::check_given(by, &Rights::everywhere(role.rights.clone()), "role"),
        _ => Ok(()),
    }
}

/// Who may work for some queues only has nothing to say of runs of others.
pub fn check_runs(
    view: &View,
    by: &Rights,
    namespace: &str,
    runs: impl Iterator<Item = RunId>,
) -> Result<(), Rejection> {
    if by.may_work(namespace, "") {
        return Ok(());
    }
    for run in runs {
        // One that is not known is answered as such.
        let work = view.run(run).map_err(storage)?.and_then(|run| run.work);
        if let Some(work) = work.filter(|work| work.route.namespace == namespace) {
            principal::check_work(by, namespace, &work.route.queue)?;
        }
    }
    Ok(())
}

fn rights(view: &View, grants: &[Grant]) -> Result<Rights, StoreError> {
    Rights::of(grants, |role| view.role(role))
}

fn storage(error: StoreError) -> Rejection {
    tracing::error!(%error, "reading who may do what failed");
    Rejection::new(Code::Internal, "reading state failed; see the leader's log")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::OneNode;

    #[tokio::test(flavor = "multi_thread")]
    async fn not_all_strangers_wait_where_nobody_can_be_asked() {
        let node = OneNode::start().await;
        let replica = node.replica.clone();
        node.stop().await;
        let access = Access::new(Some(FileTokens::default()), Issuers::default());
        let (token, _) = new_token("ci");
        let refused = async || {
            let showing = Showing { token: Some(&token), ..Showing::default() };
            let known = access.identify(&replica, showing, (Timestamp::MIN, seam::clock::instant())).await;
            known.err().map(|(_, refusal)| refusal.0.code)
        };
        assert_eq!(refused().await, Some(Code::NoLeader));
        let guard = access.0.as_ref().unwrap();
        let _others = guard.strangers.try_acquire_many(STRANGERS as u32).unwrap();
        assert_eq!(refused().await, Some(Code::Unauthenticated), "it is told at once");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn whose_token_has_expired_is_known_by_name() {
        let node = OneNode::start().await;
        let (secret, hash) = new_token("ci");
        let token = AccessToken {
            makers: Vec::new(),
            hash,
            grants: Vec::new(),
            created_at: Timestamp::MIN,
            created_by: "cluster".into(),
            expires_at: Some(Timestamp::from_millis(7)),
            used_at: None,
        };
        node.write(Command::CreateToken { name: "ci".into(), token: Box::new(token) }).await;
        let access = Access::new(Some(FileTokens::default()), Issuers::default());
        let known = async |millis: i64| {
            let showing = Showing { token: Some(&secret), ..Showing::default() };
            let now = (Timestamp::from_millis(millis), seam::clock::instant());
            let known = access.identify(&node.replica, showing, now).await;
            known.map(|by| by.to_string()).map_err(|(name, refusal)| (name, refusal.0.code))
        };
        assert_eq!(known(6).await, Ok("token:ci".to_owned()));
        assert_eq!(known(7).await, Err(("token:ci".to_owned(), Code::Unauthenticated)));
        node.stop().await;
    }
}
