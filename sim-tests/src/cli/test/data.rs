//! Evaluates a workflow's expressions on the data of a run, and finds the smallest change to that data which gives an
//! expression another value. Steps with related conditions then agree, as they do in a real run.

use std::collections::BTreeMap;

use campanile_model::{Json, Step, StepState, TaskSpec};
use campanile_server::{Engine, Scope, Template, Variable};
use serde_json::{Value, json};

use crate::history::EndedRun;
use crate::scenario::definitions::Definitions;
use crate::scenario::jobs::steps_of;
use crate::workload::definitions::guess;

/// The most values that are changed together, and the most sets of changes that are tried.
const MAX_CHANGES: usize = 3;
const MAX_TRIES: usize = 5000;
/// The longest list that is made to exceed a number in an expression.
const LONGEST_LIST: u64 = 100;

/// A path from the root of the data, and its new value. `None` removes it.
type Change = (Vec<String>, Option<Value>);

/// What the expressions of a run read.
pub struct RunData<'r> {
    engine: Engine,
    all: &'r Definitions,
    spec: &'r TaskSpec,
    run: &'r EndedRun,
    /// What samples can set: `payload`, and in `steps` the output of each step, or of each of its items.
    data: Value,
}

/// Data that differs from a run's.
pub struct OtherData {
    pub about: String,
    pub payload: Option<Json>,
    pub steps: BTreeMap<String, Json>,
}

fn value_of(json: Option<&Json>) -> Value {
    json.and_then(|json| serde_json::from_str(json.as_str()).ok()).unwrap_or_default()
}

/// Evaluates an expression that reads only one variable.
pub fn evaluate_with(expression: &str, variable: Variable, value: Json) -> Result<Json, String> {
    let mut scope = Scope::new(&Engine::default(), BTreeMap::new());
    scope.set(variable, value);
    scope.evaluate(&Template::expression(expression).map_err(|error| error.message)?)
}

impl<'r> RunData<'r> {
    pub fn new(all: &'r Definitions, run: &'r EndedRun) -> Self {
        let spec = &all.tasks[&run.task];
        let mut data = json!({"payload": value_of(run.payload.as_ref()), "steps": {}});
        for (name, step) in steps_of(spec).filter(|(_, step)| all.child_of(step).is_none()) {
            let output = value_of(run.step(name).and_then(|view| view.output.as_ref()));
            let output = if step.for_each.is_some() { output[0].clone() } else { output };
            if !output.is_null() {
                data["steps"][name] = output;
            }
        }
        Self { engine: Engine::default(), all, spec, run, data }
    }

    /// Evaluates an expression of a step. It cannot read `run`.
    pub fn evaluate(&self, step: &Step, expression: &str) -> Option<Json> {
        self.scope(step, &self.data).evaluate(&Template::expression(expression).ok()?).ok()
    }

    fn scope(&self, step: &Step, data: &Value) -> Scope {
        let mut steps = BTreeMap::new();
        let mut first = Value::Null;
        for view in &self.run.steps {
            let output = match (data["steps"].get(&view.step), &view.items) {
                (Some(item), Some(items)) => vec![item.clone(); items.succeeded as usize].into(),
                (Some(output), None) => output.clone(),
                (None, _) => value_of(view.output.as_ref()),
            };
            if view.state == StepState::Succeeded && step.needs.contains(&view.step) {
                first = json!({"step": view.step, "output": output});
            }
            let error = view.why.as_ref().filter(|_| view.state == StepState::Failed);
            let fields = json!({"output": output, "state": view.state, "error": error});
            steps.insert(view.step.clone(), Json::from_value(&fields));
        }
        let mut scope = Scope::new(&self.engine, steps);
        scope.set(Variable::Payload, Json::from_value(&data["payload"]));
        scope.set(Variable::First, Json::from_value(&first));
        scope
    }

    /// Returns whether no changed output fails its own step, or keeps it from ending.
    fn is_accepted(&self, data: &Value) -> bool {
        steps_of(self.spec).filter(|(name, _)| data["steps"][name] != self.data["steps"][name]).all(|(name, step)| {
            let mut scope = self.scope(step, data);
            scope.set(Variable::Output, Json::from_value(&data["steps"][name]));
            output_conditions(step)
                .all(|text| Template::expression(text).is_ok_and(|it| scope.is_true(&it) == Ok(true)))
        })
    }

    /// Searches for data with which a condition of a step has the value `wanted`.
    pub fn making(&self, step: &Step, condition: &str, wanted: bool) -> Option<OtherData> {
        let template = Template::expression(condition).ok()?;
        let changes = self.changes(step, condition);
        let mut tries = vec![Vec::<usize>::new()];
        for next in 0..MAX_TRIES {
            let chosen = tries.get(next)?.clone();
            let mut data = self.data.clone();
            let is_applied = chosen.iter().all(|index| apply(&mut data, &changes[*index]).is_some());
            if next > 0
                && is_applied
                && self.scope(step, &data).is_true(&template) == Ok(wanted)
                && self.is_accepted(&data)
            {
                return Some(self.difference(&data, chosen.iter().map(|index| &changes[*index])));
            }
            if chosen.len() < MAX_CHANGES && tries.len() < MAX_TRIES {
                let is_new = |index: &usize| chosen.iter().all(|other| changes[*other].0 != changes[*index].0);
                let later = (chosen.last().map_or(0, |last| last + 1)..changes.len()).filter(is_new);
                tries.extend(later.map(|index| [&chosen[..], &[index]].concat()));
            }
        }
        None
    }

    fn difference<'c>(&self, data: &Value, changes: impl Iterator<Item = &'c Change>) -> OtherData {
        let describe = |(path, value): &Change| {
            let mut path = path.clone();
            if path[0] == "steps" {
                path.insert(2, "output".into());
            }
            format!("{} is {}", path.join("."), value.as_ref().map_or_else(|| "absent".into(), Value::to_string))
        };
        let steps = data["steps"].as_object().into_iter().flatten();
        let steps = steps.filter(|(name, output)| self.data["steps"][*name] != **output);
        OtherData {
            about: changes.map(describe).collect::<Vec<_>>().join(" and "),
            payload: (data["payload"] != self.data["payload"]).then(|| Json::from_value(&data["payload"])),
            steps: steps.map(|(name, output)| (name.clone(), Json::from_value(output))).collect(),
        }
    }

    /// Lists the changes to the values that a condition may read, with the most plausible first.
    fn changes(&self, step: &Step, condition: &str) -> Vec<Change> {
        let others = steps_of(self.spec).flat_map(|(_, step)| step.condition.iter().chain(output_conditions(step)));
        let mut search = Search { condition, others: others.collect(), changes: Vec::new() };
        if condition.contains("payload") {
            let guess = value_of(guess::payload(self.all, &self.run.task).as_ref());
            search.visit(&["payload".into()], &self.data["payload"], &guess);
        }
        for (name, output) in self.data["steps"].as_object().into_iter().flatten() {
            if condition.contains(name) || condition.contains("first") && step.needs.contains(name) {
                let guess = value_of(Some(&guess::step_output(self.all, &self.run.task, name)));
                search.visit(&["steps".into(), name.clone()], output, &guess);
            }
        }
        search.changes
    }
}

fn output_conditions(step: &Step) -> impl Iterator<Item = &String> {
    let repeat = step.repeat.iter().flat_map(|repeat| repeat.fail_unless.iter().chain([&repeat.until]));
    repeat.chain(step.signal.iter().flat_map(|signal| &signal.fail_unless))
}

fn apply(data: &mut Value, (path, new): &Change) -> Option<()> {
    fn child<'v>(value: &'v mut Value, key: &str) -> Option<&'v mut Value> {
        if value.is_array() { value.get_mut(key.parse::<usize>().ok()?) } else { value.get_mut(key) }
    }
    let (last, parents) = path.split_last()?;
    match (parents.iter().try_fold(data, |value, key| child(value, key))?, new.clone()) {
        (Value::Object(fields), Some(new)) => _ = fields.insert(last.clone(), new),
        (Value::Object(fields), None) => _ = fields.remove(last),
        (list, new) => *child(list, last)? = new?,
    }
    Some(())
}

struct Search<'s> {
    condition: &'s str,
    /// All conditions of the workflow. They know other values of the same fields.
    others: Vec<&'s String>,
    changes: Vec<Change>,
}

impl Search<'_> {
    /// `guess` has the fields that the workflow reads.
    fn visit(&mut self, path: &[String], value: &Value, guess: &Value) {
        let condition = self.condition;
        let below = |key: &str| [path, &[key.to_owned()]].concat();
        for (index, item) in value.as_array().into_iter().flatten().enumerate().take(MAX_CHANGES) {
            self.visit(&below(&index.to_string()), item, &guess[0]);
        }
        for (name, field) in value.as_object().into_iter().flatten().filter(|(name, _)| condition.contains(*name)) {
            self.visit(&below(name), field, &guess[name]);
            self.changes.extend(condition.contains("null").then(|| (below(name), Some(Value::Null))));
            self.changes.push((below(name), None));
        }
        for (name, field) in guess.as_object().into_iter().flatten() {
            let is_missing = value.is_object() && value.get(name).is_none() && condition.contains(name);
            self.changes.extend(is_missing.then(|| (below(name), Some(field.clone()))));
        }
        for other in self.other_values(path.last().map_or("", String::as_str), value, guess) {
            let change = (path.to_vec(), Some(other));
            if change.1.as_ref() != Some(value) && !self.changes.contains(&change) {
                self.changes.push(change);
            }
        }
    }

    fn other_values(&self, field: &str, value: &Value, guess: &Value) -> Vec<Value> {
        let related = self.others.iter().map(|text| text.as_str()).filter(|text| text.contains(field));
        let texts: Vec<&str> = [self.condition].into_iter().chain(related).collect();
        let words = texts.iter().flat_map(|text| text.split(|c: char| !c.is_alphanumeric() && c != '.' && c != '-'));
        let numbers = words.filter_map(|word| word.parse::<serde_json::Number>().ok());
        match value {
            Value::Bool(value) => vec![json!(!value)],
            Value::Number(own) => {
                let near = |number: serde_json::Number| {
                    [0, 1, -1].map(|by: i8| match number.as_i64() {
                        Some(whole) => json!(whole.saturating_add(by.into())),
                        None => json!(number.as_f64().unwrap_or_default() + f64::from(by)),
                    })
                };
                numbers.chain([own.clone(), 0.into(), 1_000_000.into()]).flat_map(near).collect()
            }
            Value::String(own) => {
                let quoted = texts.iter().flat_map(|text| text.split(['\'', '"']).skip(1).step_by(2));
                let made_up = [format!("{own}x"), format!("x{own}"), "other".into(), String::new()];
                quoted.map(str::to_owned).chain(made_up).map(Value::from).collect()
            }
            Value::Array(items) => {
                let item = items.first().or(guess.get(0)).cloned().unwrap_or_else(|| "sample".into());
                let limits = numbers.filter_map(|number| number.as_u64()).filter(|limit| *limit < LONGEST_LIST);
                let lengths = [1, 0].into_iter().chain(limits.flat_map(|limit| [limit, limit + 1]));
                lengths.map(|length| vec![item.clone(); length as usize].into()).collect()
            }
            Value::Null => vec![guess.clone()],
            Value::Object(_) => Vec::new(),
        }
    }
}
