//! Prepares a target for one attempt: fills in its secrets and the run's values.

use campanile_model::Target;
use campanile_model::secrets::is_secret_variable;

use crate::policy::placeholders::Values;
use crate::secrets::vault::{FillError, Secrets};
use crate::service::LocalRun;

/// Returns the run's target as it is executed, and the texts to mask in its output.
pub(super) fn filled_target(
    secrets: &Secrets,
    namespace: &str,
    claimed: &LocalRun,
) -> Result<(Target, Vec<String>), FillError> {
    let LocalRun { run, spec, task, payload, .. } = claimed;
    let mut target = spec.target.clone();
    let mut hidden = Vec::new();
    let values =
        target.has_templates().then(|| Values::new(spec, namespace, task, payload.as_ref(), run.scheduled_for()));
    match (&mut target, &values) {
        (Target::Exec(exec), values) => {
            if let Some(values) = values {
                exec.argv = values.arguments(&exec.argv).map_err(FillError::Value)?;
            }
            hidden = secrets.values_to_redact(namespace, &exec.env, is_secret_variable);
            exec.env = secrets.fill_in_variables(namespace, &exec.env, values.as_ref())?.into_owned();
            for (name, text) in std::mem::take(&mut exec.vars) {
                let filled = values.as_ref().map(|values| values.variable(&name, &text)).transpose();
                exec.env.insert(name, filled.map_err(FillError::Value)?.unwrap_or(text));
            }
        }
        (Target::Publish(publish), Some(values)) => {
            publish.topic = values.topic(&publish.topic).map_err(FillError::Value)?;
        }
        _ => {}
    }
    Ok((target, hidden))
}
