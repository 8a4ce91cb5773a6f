//! Validates triggers, waits for events, and hooks.

use campanile_model::{
    EventWait, HookHmac, HookSpec, Millis, OWN_EVENT_PREFIX, OwnEventType, Rejection, SignatureScheme, TaskSpec,
    Trigger, check_event_type, limits, patterns_of,
};

use super::{check_labels, check_max, check_name, check_range, invalid};
use crate::expression::{Template, Variable};

pub(super) fn check_triggers(spec: &TaskSpec) -> Result<(), Rejection> {
    check_max("triggers", "the number of triggers", spec.triggers.len(), limits::TRIGGERS)?;
    if spec.remaining.is_some() && spec.schedules.is_empty() && !spec.triggers.is_empty() {
        return Err(invalid("remaining", "remaining counts scheduled occurrences, and does not limit triggers"));
    }
    let mut triggers = spec.triggers.iter().enumerate();
    triggers.try_for_each(|(position, trigger)| check_trigger(&format!("triggers[{position}]"), trigger))
}

fn check_trigger(path: &str, trigger: &Trigger) -> Result<(), Rejection> {
    let field = |name: &str| format!("{path}.{name}");
    check_pattern(&field("event.type"), &trigger.event.kind)?;
    if let Some(source) = &trigger.event.source {
        check_max(&field("event.source"), "the source's length in bytes", source.len(), limits::EVENT_ATTRIBUTE_BYTES)?;
        if source.is_empty() || source.ends_with('*') {
            let message = "a source is compared exactly; omit it, or use `if: event.source.startsWith('…')`";
            return Err(invalid(field("event.source"), message));
        }
    }
    check_expression(&field("event.if"), trigger.event.condition.as_deref())?;
    if let Some(delay) = trigger.delay {
        check_range(&field("delay"), delay, Millis(0), limits::TRIGGER_DELAY_MAX)?;
    }
    if let Some(debounce) = &trigger.debounce {
        check_range(&field("debounce.wait"), debounce.wait, Millis(1), limits::TRIGGER_DELAY_MAX)?;
        if let Some(max_wait) = debounce.max_wait {
            check_range(&field("debounce.max_wait"), max_wait, debounce.wait, limits::TRIGGER_DELAY_MAX)?;
        }
        check_expression(&field("debounce.key"), debounce.key.as_deref())?;
    }
    let Some(unless) = &trigger.unless else { return Ok(()) };
    if trigger.wait().is_none_or(|wait| wait == Millis(0)) {
        return Err(invalid(field("unless"), "unless needs a delay, during which the later event can arrive"));
    }
    check_wait(&field("unless"), unless)?;
    check_expression(&field("unless.key"), unless.key.as_deref())
}

/// Checks a wait for a later event, apart from its `key`, whose variables depend on what waits.
pub(super) fn check_wait(path: &str, wait: &EventWait) -> Result<(), Rejection> {
    check_pattern(&format!("{path}.type"), &wait.kind)?;
    if wait.key.is_some() != wait.matcher.is_some() {
        return Err(invalid(path, "key and match are compared with each other, so set both or neither"));
    }
    check_expression(&format!("{path}.match"), wait.matcher.as_deref())
}

fn check_pattern(field: &str, pattern: &str) -> Result<(), Rejection> {
    let stem = pattern.strip_suffix(".*").unwrap_or(pattern);
    if stem.contains('*') {
        return Err(invalid(field, "* can only end a type, after a dot, as in shop.order.*"));
    }
    check_event_type(field, stem)?;
    if stem != pattern {
        check_max(field, "the number of segments before .*", stem.split('.').count(), limits::WILDCARD_SEGMENTS)?;
    }
    let own_types = || OwnEventType::ALL.iter().map(|kind| kind.as_str());
    if pattern.starts_with(OWN_EVENT_PREFIX) && !own_types().flat_map(patterns_of).any(|own| own == pattern) {
        let known = own_types().collect::<Vec<_>>().join(", ");
        return Err(invalid(field, format!("the cluster makes no event of type {pattern:?}, only {known}")));
    }
    Ok(())
}

/// Checks an expression over `event`.
fn check_expression(field: &str, expression: Option<&str>) -> Result<(), Rejection> {
    let Some(expression) = expression else { return Ok(()) };
    let template = Template::expression(expression).map_err(|error| invalid(field, error.message))?;
    let references = template.references();
    if !references.steps.is_empty() || references.variables.iter().any(|variable| *variable != Variable::Event) {
        return Err(invalid(field, template.describe("it can read only `event`, as in event.data.id")));
    }
    Ok(())
}

/// Checks the type that a hook or a source gives its events.
pub(super) fn check_given_type(kind: &str) -> Result<(), Rejection> {
    if kind.starts_with(OWN_EVENT_PREFIX) {
        return Err(invalid("type", format!("types that start with {OWN_EVENT_PREFIX} are the cluster's own")));
    }
    check_event_type("type", kind)
}

pub fn check_hook(name: &str, hook: &HookSpec) -> Result<(), Rejection> {
    check_name(name)?;
    check_given_type(&hook.kind)?;
    if hook.hmac.is_some() != (hook.scheme == SignatureScheme::Hmac) {
        return Err(invalid(
            "hmac",
            "the scheme hmac needs `hmac` with at least its `header`, and no other scheme takes it",
        ));
    }
    hook.id_header.iter().try_for_each(|name| check_header_name("id_header", name))?;
    hook.hmac.iter().try_for_each(|hmac| check_hmac(hmac, hook.id_header.is_some()))?;
    check_labels("labels", &hook.labels)
}

fn check_header_name(field: &str, name: &str) -> Result<(), Rejection> {
    check_max(field, "the length in bytes", name.len(), limits::NAME_BYTES)?;
    name.parse::<http::HeaderName>().map(drop).map_err(|_| invalid(field, "this is not the name of a header"))
}

fn check_hmac(hmac: &HookHmac, has_id: bool) -> Result<(), Rejection> {
    check_header_name("hmac.header", &hmac.header)?;
    hmac.timestamp_header.iter().try_for_each(|name| check_header_name("hmac.timestamp_header", name))?;
    let signed = hmac.template();
    for (field, text) in [("hmac.prefix", hmac.prefix.as_deref().unwrap_or_default()), ("hmac.signed", signed)] {
        check_max(field, "the length in bytes", text.len(), limits::NAME_BYTES)?;
    }
    let literal = signed.strip_suffix("{body}").map(|start| start.replace("{timestamp}", "").replace("{id}", ""));
    let rules = [
        ("hmac.prefix", hmac.prefix.as_deref() == Some(""), "omit the prefix if there is none"),
        (
            "hmac.signed",
            literal.is_none_or(|literal| literal.contains('{')),
            "this must end in {body}, and may have {timestamp} and {id} before it",
        ),
        (
            "hmac.signed",
            signed.contains("{timestamp}") != hmac.timestamp_header.is_some(),
            "{timestamp} and timestamp_header need each other",
        ),
        ("hmac.signed", signed.contains("{id}") && !has_id, "{id} needs the hook's id_header"),
    ];
    rules
        .into_iter()
        .find(|(_, is_broken, _)| *is_broken)
        .map_or(Ok(()), |(field, _, message)| Err(invalid(field, message)))
}
