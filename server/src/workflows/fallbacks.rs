//! Tells a step that stands in for the failed items of another from one that goes on with those that succeeded.

use std::collections::BTreeSet;

use campanile_model::{EventKey, Json, NumberedStep, StepKey, WorkflowRun};
use campanile_store::{StoreResult, View};

use super::variables::Variables;
use crate::expression::{Engine, Template};

/// Returns whether the work of `later` in `run` may have taken the place of failed items of the step `name`.
///
/// It has not if none of that work would have been done had all items failed. Parcels for the orders that were paid
/// would not have been sent, but invoices for the others would.
pub fn may_replace_failed_items(
    view: &View,
    engine: &Engine,
    run: &WorkflowRun,
    later: NumberedStep<'_>,
    name: &str,
) -> StoreResult<bool> {
    let evaluate = |template: &Json| -> StoreResult<Option<Json>> {
        let Ok(template) = Template::parse(template) else { return Ok(None) };
        let mut variables = Variables { view, run, key: Some(StepKey::whole(later.number)), bytes: 0 };
        let scope = variables.scope_assuming(engine, &template.references(), Some(name))?;
        Ok(scope.ok().and_then(|mut scope| scope.evaluate(&template).ok()))
    };
    if let Some(condition) = later.condition.as_deref()
        && evaluate(&Json::from_value(&condition.into()))?.is_some_and(|value| value.as_str() == "false")
    {
        return Ok(false);
    }
    let Some(for_each) = &later.for_each else { return Ok(true) };
    let (Some(assumed), Some(real)) = (evaluate(&for_each.items)?, view.step_input(run.id, later.number)?) else {
        return Ok(true);
    };
    let real: BTreeSet<_> = real.items().iter().map(|item| EventKey::of(Some(item)).0).collect();
    Ok(assumed.items().iter().any(|item| real.contains(&EventKey::of(Some(item)).0)))
}
