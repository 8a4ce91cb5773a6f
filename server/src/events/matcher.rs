//! Evaluates the expressions of an inbox's next events against their candidates, for one proposal.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use campanile_model::{
    Candidate, Delay, EVENT_STEP, EventKey, EventMatches, EventStep, Inbox, IndexRow, Json, Match, Millis, StoredEvent,
    Trigger, limits, patterns_of, triggers_for,
};
use campanile_seam::knob;
use campanile_store::{Candidates, StoreResult, View};

use super::withdrawals::{Found, Wanted, Withdrawals, time_of};
use crate::expression::{Engine, Scope, Template, Variable};

/// The candidates that one proposal evaluates for each match that it may hold. Most filters are false.
const CANDIDATES_PER_MATCH: usize = 4;
/// The bytes of events and of errors that one proposal handles.
const MAX_BYTES: usize = 2 << 20;

pub struct Matcher {
    engine: Engine,
    view: View,
    namespace: String,
    templates: BTreeMap<String, Result<Arc<Template>, String>>,
    pub withdrawals: Withdrawals,
    /// What the proposal has used so far.
    matches: usize,
    candidates: usize,
    bytes: usize,
    cost: u64,
}

impl Matcher {
    pub fn new(engine: Engine, view: View, namespace: &str) -> Self {
        let namespace = namespace.to_owned();
        let templates = BTreeMap::new();
        Self {
            engine,
            view,
            namespace,
            templates,
            withdrawals: Withdrawals::default(),
            matches: 0,
            candidates: 0,
            bytes: 0,
            cost: 0,
        }
    }

    pub fn is_full(&self) -> bool {
        let max = knob!(EventStep, EVENT_STEP);
        self.matches >= max
            || self.candidates >= max * CANDIDATES_PER_MATCH
            || self.bytes >= MAX_BYTES
            || self.cost >= limits::EXPRESSION_COST
    }

    /// Matches from the inbox's cursor on, until the proposal is full. Always makes progress.
    pub fn next_step(&mut self, inbox: Inbox) -> StoreResult<EventStep> {
        let view = self.view.clone();
        let max = knob!(EventStep, EVENT_STEP);
        let mut events = Vec::new();
        let mut after = inbox.cursor.after;
        let mut by_type = BTreeMap::<String, Rc<Candidates>>::new();
        for row in view.events(&self.namespace, inbox.cursor.event..inbox.next, false).take(max) {
            let (number, stored) = row?;
            let kind = &stored.event.kind;
            let candidates = match by_type.get(kind) {
                Some(candidates) => candidates.clone(),
                None => Rc::new(view.candidates(&self.namespace, kind, after, max + 1)?),
            };
            if after.take().is_none() {
                by_type.insert(kind.clone(), candidates.clone());
            }
            let matches = self.match_event(number, &stored, &candidates, max)?;
            let is_last = matches.stopped_at.is_some();
            events.push(matches);
            self.bytes += stored.event.bytes();
            if is_last || self.is_full() {
                break;
            }
        }
        Ok(EventStep::Match { from: inbox.cursor, revision: inbox.revision, events })
    }

    /// Evaluates at most `max` candidates for an event.
    fn match_event(
        &mut self,
        number: u64,
        stored: &StoredEvent,
        candidates: &Candidates,
        max: usize,
    ) -> StoreResult<EventMatches> {
        let mut result = EventMatches::default();
        let mut event = EventScope { stored, scope: None };
        for (position, (candidate, rows)) in candidates.iter().enumerate() {
            let matched = match (candidate, rows.first()) {
                // An event for which `match` raises an error is not the one that anything waits for.
                (Candidate::Listener(_), Some(IndexRow::Listener(matcher))) => {
                    Some(match self.keys(&mut event, matcher.as_deref()) {
                        Ok((own, Some(other))) => Match::Keys { own, other },
                        Ok((own, None)) => Match::Key(own),
                        Err(_) => Match::Error(String::new()),
                    })
                }
                _ => match self.first_match(&mut event, &triggers_for(rows, number, stored)) {
                    Some(Match::Delay(delay)) if stored.late.is_some() || time_of(stored).is_some() => {
                        let withdrawn = self.withdrawal(&delay, number, stored, number)?;
                        Some(withdrawn.unwrap_or(Match::Delay(delay)))
                    }
                    matched => matched,
                },
            };
            self.bytes += if let Some(Match::Error(error)) = &matched { error.len() } else { 0 };
            self.candidates += 1;
            self.matches += usize::from(matched.is_some());
            result.matches.extend(matched.map(|matched| (*candidate, matched)));
            if position + 1 < candidates.len() && (self.is_full() || position + 1 == max) {
                result.stopped_at = Some(*candidate);
                break;
            }
        }
        Ok(result)
    }

    /// Returns what becomes of an event's delayed match instead, if an event below the number `before` withdraws it.
    pub fn withdrawal(
        &mut self,
        delay: &Delay,
        number: u64,
        stored: &StoredEvent,
        before: u64,
    ) -> StoreResult<Option<Match>> {
        let own = (number, stored.late);
        let sent_from = stored.late.map_or(stored.accepted_at, |late| late.sent.0);
        let Some((wait, key)) = &delay.unless else { return Ok(None) };
        // Without a key, nothing shows that an earlier event is about the same thing.
        let later_than = time_of(stored).filter(|_| *key != EventKey::default());
        if stored.late.is_none() && later_than.is_none() && before <= number {
            return Ok(None);
        }
        let view = self.view.clone();
        let namespace = self.namespace.clone();
        let mut withdrawals = std::mem::take(&mut self.withdrawals);
        let found =
            self.find(&mut withdrawals, &Wanted { wait, key: *key, sent_from, later_than, own, before, taken: &[] });
        self.withdrawals = withdrawals;
        Ok(match found? {
            Found::Event(number) => {
                let event =
                    view.events(&namespace, number..number + 1, false).next().transpose()?.map(|(_, by)| by.event);
                Some(Match::Withdrawn(
                    event.map(|by| format!("by event {} from {}", by.id, by.source)).unwrap_or_default(),
                ))
            }
            Found::TooMany => Some(Match::Error("unless: too many events may have withdrawn this one".to_owned())),
            Found::Nothing if self.may_have_expired(stored)? => Some(Match::Error(
                "unless: the message is older than the event window, so its event may have come unnoticed".to_owned(),
            )),
            Found::Nothing => None,
        })
    }

    /// Returns whether an event is a rejected message's replay, and events may have expired that were sent after it.
    fn may_have_expired(&self, stored: &StoredEvent) -> StoreResult<bool> {
        let Some(late) = stored.late.filter(|late| late.source.is_none()) else { return Ok(false) };
        let inbox = self.view.inbox(&self.namespace)?;
        let window = self.view.namespace(&self.namespace)?.map(|row| row.quota()).unwrap_or_default().window();
        let first = self.view.events(&self.namespace, inbox.kept_from..inbox.next, false).next().transpose()?;
        let is_old = self.view.time().since(late.sent.0) >= window;
        Ok(is_old && inbox.kept_from > 0 && first.is_none_or(|(_, first)| first.accepted_at >= late.sent.0))
    }

    /// Searches the events that were accepted earlier.
    pub fn find(&mut self, searched: &mut Withdrawals, wanted: &Wanted<'_>) -> StoreResult<Found> {
        let view = self.view.clone();
        let namespace = self.namespace.clone();
        let matcher = wanted.wait.matcher.as_deref();
        let key_of = |stored: &StoredEvent| self.keys(&mut EventScope { stored, scope: None }, matcher).ok();
        searched.find(&view, &namespace, wanted, key_of)
    }

    /// Evaluates a task's triggers for an event that has been matched before.
    pub fn match_again(&mut self, stored: &StoredEvent, triggers: &[Trigger]) -> Option<Match> {
        let is_selected = |trigger: &&Trigger| {
            patterns_of(&stored.event.kind).any(|pattern| pattern == trigger.event.kind)
                && trigger.takes_source_of(&stored.event)
        };
        self.matches += 1;
        self.first_match(&mut EventScope { stored, scope: None }, &Vec::from_iter(triggers.iter().filter(is_selected)))
    }

    /// Returns the match of the first trigger that holds. If none does, returns the first error.
    fn first_match(&mut self, event: &mut EventScope<'_>, triggers: &[&Trigger]) -> Option<Match> {
        let mut first_error = None;
        for trigger in triggers {
            match self.match_trigger(event, trigger) {
                Ok(Some(matched)) => return Some(matched),
                Ok(None) => {}
                Err(error) => first_error = first_error.or(Some(Match::Error(error))),
            }
        }
        first_error
    }

    fn match_trigger(&mut self, event: &mut EventScope<'_>, trigger: &Trigger) -> Result<Option<Match>, String> {
        if let Some(condition) = &trigger.event.condition
            && !self.evaluate(event, "if", condition, Scope::is_true)?
        {
            return Ok(None);
        }
        let Some(wait) = trigger.wait() else { return Ok(Some(Match::Fire)) };
        let mut delay = Delay { wait, ..Delay::default() };
        if let Some(debounce) = &trigger.debounce {
            delay.debounce = Some(self.key(event, "debounce.key", debounce.key.as_deref())?);
            let own = (!debounce.shared && debounce.key.is_some()).then_some(&trigger.event);
            delay.scope = xxhash_rust::xxh3::xxh3_64(&serde_json::to_vec(&own).unwrap_or_default()) | 1;
            delay.max_wait = debounce.max_wait.map(|max| Millis(max.0 + trigger.delay.unwrap_or_default().0));
        }
        if let Some(unless) = &trigger.unless {
            self.bytes += unless.matcher.as_ref().map_or(0, String::len);
            let key = self.key(event, "unless.key", unless.key.as_deref())?;
            let mut later = unless.clone();
            later.key = None;
            delay.unless = Some((later, key));
        }
        Ok(Some(Match::Delay(Box::new(delay))))
    }

    fn key(&mut self, event: &mut EventScope<'_>, field: &str, expression: Option<&str>) -> Result<EventKey, String> {
        let value =
            expression.map(|expression| self.evaluate(event, field, expression, Scope::evaluate)).transpose()?;
        Ok(EventKey::of(value.as_ref()))
    }

    /// Evaluates a `match`, and returns its key and the key's other form.
    fn keys(
        &mut self,
        event: &mut EventScope<'_>,
        matcher: Option<&str>,
    ) -> Result<(EventKey, Option<EventKey>), String> {
        let value = matcher.map(|matcher| self.evaluate(event, "match", matcher, Scope::evaluate)).transpose()?;
        let has_forms = self.view.level() >= campanile_model::since!(NumericEventKeys);
        Ok((EventKey::of(value.as_ref()), EventKey::of_other_form(value.as_ref()).filter(|_| has_forms)))
    }

    fn evaluate<T>(
        &mut self,
        event: &mut EventScope<'_>,
        field: &str,
        expression: &str,
        evaluate: fn(&mut Scope, &Template) -> Result<T, String>,
    ) -> Result<T, String> {
        let template = self.templates.get(expression).cloned().unwrap_or_else(|| {
            let parsed = Template::expression(expression).map(Arc::new).map_err(|error| error.message);
            self.templates.insert(expression.to_owned(), parsed.clone());
            parsed
        });
        let scope = event.scope(&self.engine);
        let result = template.and_then(|template| evaluate(scope, &template));
        self.cost += std::mem::take(&mut scope.cost);
        result.map_err(|error| format!("{field}: {error}"))
    }
}

/// An event, and its scope once an expression has needed one.
struct EventScope<'e> {
    stored: &'e StoredEvent,
    scope: Option<Scope>,
}

impl EventScope<'_> {
    fn scope(&mut self, engine: &Engine) -> &mut Scope {
        self.scope.get_or_insert_with(|| {
            let mut scope = Scope::new(engine, BTreeMap::new());
            scope.set(Variable::Event, Json::of(&self.stored.event).unwrap_or_else(|_| Json::null()));
            scope
        })
    }
}
