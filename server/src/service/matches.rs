//! Operations on the events that have matched a task and have no run. Repeating one is safe: it removes what it has
//! dealt with.

use campanile_model::api::MatchState::{self, Delayed, Unfired, Waiting};
use campanile_model::api::{MatchSelection, MatchView, Settled};
use campanile_model::{
    Code, Command, EventAction, KeptMatch, Match, MatchId, Reply, TaskId, TaskName, TaskState, TaskStatus, Timestamp,
    limits, text,
};
use campanile_seam::knob;
use campanile_store::View;

use super::admission::check_page_size;
use super::tasks::Listed;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, find_task, op};
use crate::error::unexpected_reply;
use crate::events::matcher::Matcher;
use crate::expression::Engine;

/// The order of a list. A match moves only to a later state, so a list that spans pages misses none.
const STATES: [MatchState; 3] = [Delayed, Waiting, Unfired];

/// Selects a page of a task's matches.
pub struct MatchQuery {
    pub task: TaskName,
    pub selection: MatchSelection,
    /// The position that the previous page has returned.
    pub from: Option<Vec<u8>>,
    pub max: usize,
}

type Found = (MatchState, MatchId, KeptMatch);
/// What a page has done, and the position of the next.
type SettledPage = (Settled, Option<Vec<u8>>);

impl Service {
    /// Lists matches by their state, and then by their time.
    pub async fn list_matches(&self, by: &Principal, query: MatchQuery) -> ServiceResult<Listed<MatchView>> {
        self.authorize(&op::LIST_MATCHES, by, Some(&query.task.namespace)).await?;
        check_page_size(query.max)?;
        let (_, (found, next)) = self.read_matches(query).await?;
        Ok((found.into_iter().map(|(state, id, kept)| MatchView::new(state, id.at, kept)).collect(), next))
    }

    /// Removes a page of matches, so that they never fire.
    pub async fn cancel_matches(&self, by: &Principal, query: MatchQuery) -> ServiceResult<SettledPage> {
        let namespace = query.task.namespace.clone();
        let mut settled = Settled::default();
        self.authorize(&op::CANCEL_MATCHES, by, Some(&namespace)).await?;
        let (task, (found, next)) = self.read_matches(query).await?;
        for of_state in found.chunk_by(|first, second| first.0 == second.0) {
            let state = of_state[0].0;
            let ids = of_state.iter().map(|(_, id, _)| *id).collect();
            let action = EventAction::CancelMatches { task: task.display_name(), state, ids };
            self.settle(by, namespace.clone(), action, of_state.len(), "it came due meanwhile", &mut settled).await?;
        }
        Ok((settled, next))
    }

    /// Gives a page of the events that did not fire a task to the task's current triggers.
    pub async fn replay_matches(&self, by: &Principal, query: MatchQuery) -> ServiceResult<SettledPage> {
        let namespace = query.task.namespace.clone();
        self.authorize(&op::REPLAY_MATCHES, by, Some(&namespace)).await?;
        self.barrier(Consistency::Linearizable).await?;
        let (action, count, mut settled, next) = self.read(&namespace, move |view| plan_replay(view, &query)).await?;
        let why =
            "the namespace's quotas, or the task's overlap or keys, do not let it fire now, or another request took it";
        self.settle(by, namespace, action, count, why, &mut settled).await?;
        Ok((settled, next))
    }

    async fn read_matches(&self, query: MatchQuery) -> ServiceResult<(TaskState, Listed<Found>)> {
        self.barrier(Consistency::Linearizable).await?;
        let namespace = query.task.namespace.clone();
        self.read(&namespace, move |view| {
            let task = find_task(view, &query.task)?;
            read_page(view, &query, task.id).map(|page| (task, page))
        })
        .await
    }

    /// Commits an action on `count` items, unless there are none. Those that it leaves are counted under `why`, if given.
    pub(super) async fn settle(
        &self,
        by: &Principal,
        namespace: String,
        action: EventAction,
        count: usize,
        why: &str,
        settled: &mut Settled,
    ) -> ServiceResult<()> {
        if count == 0 {
            return Ok(());
        }
        let done = match self.write(by, Command::EventAction { namespace, action: Box::new(action) }).await? {
            Reply::Lines { done } => u64::from(done),
            other => return Err(unexpected_reply(&other, "a replay or a cancellation")),
        };
        settled.done += done;
        if done < count as u64 && !why.is_empty() {
            *settled.left.entry(why.to_owned()).or_default() += count as u64 - done;
        }
        Ok(())
    }
}

fn plan_replay(view: &View, query: &MatchQuery) -> ServiceResult<(EventAction, usize, Settled, Option<Vec<u8>>)> {
    let task = find_task(view, &query.task)?;
    if task.status == TaskStatus::Paused {
        return Err(ServiceError::new(Code::InvalidField, "the task is paused; resume it before the replay"));
    }
    let triggers = view.spec(task.id, task.version)?.map(|spec| spec.triggers).unwrap_or_default();
    let (found, mut next) = read_page(view, query, task.id)?;
    let mut matcher = Matcher::new(Engine::default(), view.clone(), &task.namespace);
    let mut settled = Settled::default();
    let mut matches = Vec::new();
    for (state, id, kept) in found.into_iter().filter(|(.., kept)| kept.unfired.is_some()) {
        if matcher.is_full() {
            next = Some(position_of(state, id));
            break;
        }
        let matched = matcher.match_again(&kept.event, &triggers);
        let inbox = view.inbox(&task.namespace)?;
        let watched = match &matched {
            Some(Match::Delay(delay)) if delay.unless.is_some() && !query.selection.force => Some(delay),
            _ => None,
        };
        let withdrawn =
            watched.map(|delay| matcher.withdrawal(delay, id.event, &kept.event, inbox.next)).transpose()?;
        let was_watched = kept.is_due || state == Delayed;
        let matched = match (matched, withdrawn) {
            (None, _) => Err("the task's triggers do not match it now".to_owned()),
            (Some(Match::Error(error)), _) => Err(text::shorten(error, limits::REASON_BYTES)),
            (_, Some(Some(Match::Error(error)))) => Err(format!("{error}; force replays it all the same")),
            (_, Some(Some(_))) => {
                Err("the event of its `unless` has come since; force replays it all the same".to_owned())
            }
            (_, Some(None)) if !was_watched && id.event < inbox.kept_from => {
                Err("the event of its `unless` may have come unnoticed; force replays it all the same".to_owned())
            }
            (Some(matched), _) => Ok(if was_watched { Match::Fire } else { matched }),
        };
        match matched {
            Ok(matched) => matches.push((id, matched)),
            Err(why) => *settled.left.entry(why).or_default() += 1,
        }
    }
    let count = matches.len();
    Ok((EventAction::ReplayMatches { task: task.display_name(), version: task.version, matches }, count, settled, next))
}

fn position_of(state: MatchState, id: MatchId) -> Vec<u8> {
    let state = STATES.iter().position(|other| *other == state).unwrap_or_default();
    [state as u64, id.at.as_millis() as u64, id.task.0, id.event].map(u64::to_be_bytes).concat()
}

fn read_page(view: &View, query: &MatchQuery, task: TaskId) -> ServiceResult<Listed<Found>> {
    let namespace = &query.task.namespace;
    let selection = &query.selection;
    let (skipped, mut from) = match query.from.as_deref().unwrap_or_default().as_chunks() {
        (&[state, at, task, event], []) => {
            let [state, at, task, event] = [state, at, task, event].map(u64::from_be_bytes);
            (state as usize, Some(MatchId { at: Timestamp::from_millis(at as i64), task: TaskId(task), event }))
        }
        _ => (0, None),
    };
    let is_selected = |kept: &KeptMatch| {
        selection.id.as_ref().is_none_or(|id| *id == kept.event.event.id)
            && selection.reason.is_none_or(|reason| kept.unfired.as_ref().is_some_and(|(own, _)| *own == reason))
    };
    let inbox = view.inbox(namespace)?;
    let mut page = Vec::new();
    let mut scanned = 0;
    let mut bytes = 0;
    let firsts = [inbox.next_due, inbox.waiting.first, inbox.unfired.first];
    for (state, first) in STATES.into_iter().zip(firsts).skip(skipped) {
        let from =
            from.take().or(first.map(MatchId::first_at)).filter(|_| selection.state.is_none_or(|only| only == state));
        for row in from.into_iter().flat_map(|from| view.matches(namespace, state, from, task)) {
            let (id, kept) = row?;
            if page.len() == query.max || bytes >= limits::PAGE_BYTES || scanned >= knob!(ScanRows, limits::SCAN_ROWS) {
                return Ok((page, Some(position_of(state, id))));
            }
            scanned += 1;
            bytes += kept.as_ref().map_or(0, |kept| kept.event.event.bytes());
            page.extend(kept.filter(is_selected).map(|kept| (state, id, kept)));
        }
    }
    Ok((page, None))
}
