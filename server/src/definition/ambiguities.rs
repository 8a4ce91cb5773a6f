//! Finds the parts of a definition that have two readings. A write is refused for one, unless the task's stored version
//! has it too.

use campanile_model::{
    BodyFormat, CRONTAB_LABEL, Delivery, HttpTarget, Rejection, Retry, Schedule, Target, TaskSpec, Workflow, secrets,
};

use super::{expressions, invalid, placeholders};
use crate::policy::placeholders::paths;

#[derive(Clone, Debug)]
pub struct Ambiguity {
    /// The value as it is written. It may be a secret.
    pub text: String,
    /// Names the field and both readings.
    pub rejection: Rejection,
}

fn ambiguity(field: impl Into<String>, text: impl Into<String>, message: impl Into<String>) -> Ambiguity {
    Ambiguity { text: text.into(), rejection: invalid(field, message) }
}

/// Returns the ambiguities of a valid definition, which is not changed.
pub fn ambiguities(spec: &mut TaskSpec) -> Vec<Ambiguity> {
    let mut found = Vec::new();
    // An imported line means what it meant to cron.
    if !spec.labels.contains_key(CRONTAB_LABEL) {
        found.extend(of_schedules(&spec.schedules));
        for (path, target) in spec.targets_mut() {
            found.extend(of_target(&path, target));
        }
    }
    found.extend(spec.callback.iter().flat_map(|http| of_webhook("callback", http)));
    found.extend(match spec.target.workflow() {
        Some(workflow) => of_workflow(spec, workflow),
        None => Vec::from_iter(unused_attempts(spec)),
    });
    for (field, template) in expressions::templates(spec) {
        for text in template.unquoted_texts() {
            let message = format!(
                "{text} may be text or a calculation; write \"'{text}'\" for the text, or \"({text})\" for the number"
            );
            found.push(ambiguity(&field, text, message));
        }
    }
    found
}

fn of_schedules(schedules: &[Schedule]) -> impl Iterator<Item = Ambiguity> {
    schedules.iter().enumerate().filter_map(|(position, schedule)| {
        let Schedule::Cron { expression, .. } = schedule.base() else { return None };
        Some(ambiguity(format!("schedules[{position}].cron"), expression, campanile_timer::cron_ambiguity(expression)?))
    })
}

fn of_target(path: &str, target: &Target) -> Vec<Ambiguity> {
    match target {
        Target::Http(http) => of_webhook(&format!("{path}.http"), http),
        Target::Exec(exec) if !exec.templates => {
            let texts = exec.argv.iter().chain(exec.env.values()).chain(exec.vars.values());
            let mut found = unfilled(&format!("{path}.exec"), texts);
            for (index, text) in exec.argv.iter().enumerate() {
                if secrets::names(text).next().is_some() {
                    let message = "an argument cannot refer to a secret: pass it in `env`";
                    found.push(ambiguity(format!("{path}.exec.argv[{index}]"), text, message));
                }
            }
            found
        }
        Target::Publish(publish) if !publish.templates => unfilled(&format!("{path}.publish"), [&publish.topic]),
        _ => Vec::new(),
    }
}

fn of_webhook(path: &str, http: &HttpTarget) -> Vec<Ambiguity> {
    let mut found = if http.templates { Vec::new() } else { unfilled(path, http.headers.values()) };
    for (name, value) in &http.headers {
        let declares_form =
            name.eq_ignore_ascii_case("content-type") && value.to_ascii_lowercase().contains("x-www-form-urlencoded");
        if declares_form && http.body == BodyFormat::Json {
            let message = "the content type is a form, but the body is JSON; set `body: form` to send a form, or \
                           remove the header to send JSON";
            found.push(ambiguity(format!("{path}.body"), value, message));
        }
    }
    found
}

/// Finds placeholders in a target without `templates`.
fn unfilled<'a>(path: &str, texts: impl IntoIterator<Item = &'a String>) -> Vec<Ambiguity> {
    let of_text = |text: &String| {
        let placeholder = paths(text).find(|path| placeholders::is_known(path))?;
        let message = format!(
            "{{{{ {placeholder} }}}} would be sent as it is written; set `templates: true` to fill it in, and to send \
             such text itself, fill it in from the payload"
        );
        Some(ambiguity(format!("{path}.templates"), text, message))
    };
    texts.into_iter().filter_map(of_text).collect()
}

/// Finds attempts that `at_most_once` does not allow. A default was not asked for.
fn unused_attempts(spec: &TaskSpec) -> Option<Ambiguity> {
    let attempts = spec.retry.max_attempts;
    let is_asked = attempts > 1 && attempts != Retry::default().max_attempts && spec.retry != Retry::FOR_A_DAY;
    (is_asked && spec.delivery == Delivery::AtMostOnce).then(|| {
        let message = format!(
            "at_most_once allows one attempt, not {attempts}; set `delivery: at_least_once` for retries, or leave out \
             `max_attempts`"
        );
        ambiguity("retry.max_attempts", attempts.to_string(), message)
    })
}

/// Finds policies of attempts on a workflow's task, although only its steps make attempts.
fn of_workflow(spec: &TaskSpec, workflow: &Workflow) -> Vec<Ambiguity> {
    let plain = TaskSpec::plain(Vec::new(), Target::Workflow(Box::default()));
    let mut found = Vec::new();
    if spec.timeout != plain.timeout {
        let message = "a workflow has no attempts of its own; set `deadline` to limit the whole run, or \
                       `target.workflow.defaults.timeout` to limit each attempt of a step";
        found.push(ambiguity("timeout", spec.timeout.to_string(), message));
    }
    if spec.retry != plain.retry && workflow.defaults.retry.is_some_and(|retry| retry != spec.retry) {
        let message = "`retry` and `target.workflow.defaults.retry` both set the default of the steps; keep one";
        found.push(ambiguity("retry", format!("{:?}", spec.retry), message));
    }
    found
}

#[cfg(test)]
mod tests {
    use campanile_model::Level;
    use serde_json::{Value, json};

    use crate::definition::read;
    use crate::testing::at;

    /// Returns the fields that are ambiguous in a queue task with the further fields `more`.
    fn fields(more: &Value) -> Vec<String> {
        let mut task = json!({"target": {"queue": {"name": "q"}}});
        task.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let definition = read(task.to_string().as_bytes(), at(0), Level::NEWEST).unwrap();
        definition.ambiguities.into_iter().filter_map(|ambiguity| ambiguity.rejection.field).collect()
    }

    fn workflow(step: Value) -> Value {
        json!({"workflow": {"steps": {"a": step}, "defaults": {"retry": {"max_attempts": 2}}}})
    }

    #[test]
    fn input_with_two_readings_is_found() {
        let x = "refund-{{ payload.charge }}";
        let with_header = json!({"url": "http://a/", "headers": {"idempotency-key": x}});
        let form = json!({"url": "http://a/", "headers": {"Content-Type": "application/x-www-form-urlencoded"}});
        let command = json!({"exec": {"argv": ["/a"], "env": {"A": x}}});
        for (more, field) in [
            (json!({"target": {"http": with_header}}), "target.http.templates"),
            (json!({"target": {"exec": {"argv": ["/a", "{{ secrets.x }}"]}}}), "target.exec.argv[1]"),
            (json!({"callback": with_header}), "callback.templates"),
            (json!({"target": {"exec": {"argv": ["/bin/a", x]}}}), "target.exec.templates"),
            (json!({"target": {"publish": {"broker": "b", "topic": "{{payload.x}}"}}}), "target.publish.templates"),
            (json!({"target": workflow(json!({"target": command}))}), "target.workflow.steps.a.target.exec.templates"),
            (json!({"target": {"http": form}}), "target.http.body"),
            (json!({"delivery": "at_most_once", "retry": {"max_attempts": 3}}), "retry.max_attempts"),
            (json!({"schedules": [{"cron": "0 0 9 1-7 * MON"}]}), "schedules[0].cron"),
            (json!({"target": workflow(json!({"task": "b"})), "timeout": "5m"}), "timeout"),
            (json!({"target": workflow(json!({"task": "b"})), "retry": {"max_attempts": 1}}), "retry"),
            (
                json!({"target": workflow(json!({"task": "b", "with": {"day": "2026-03-01"}}))}),
                "target.workflow.steps.a.with",
            ),
        ] {
            assert_eq!(fields(&more), [field], "{more}");
        }
    }

    #[test]
    fn input_with_one_reading_is_not() {
        let imported = json!({"exec": {"argv": ["/bin/a", "{{ task }}"]}});
        for more in [
            json!({"target": {"exec": {"argv": ["/bin/docker", "{{.Id}}", "{{ name }}"]}}}),
            json!({"target": imported, "schedules": [{"cron": "*/90 * * * *"}], "labels": {"crontab": "a"}}),
            json!({"target": workflow(json!({"task": "b", "with": {"a": "'2026-03-01'", "b": "(7-1)", "c": "7 - 1"}}))}),
            json!({"target": {"http": {"url": "http://a/"}}, "delivery": "at_most_once"}),
        ] {
            assert_eq!(fields(&more), [""; 0], "{more}");
        }
    }
}
