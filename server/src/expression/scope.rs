//! Evaluates templates against the values of their variables.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use campanile_model::json::Text;
use campanile_model::{Json, limits};
use cel::{Context, Env, extensions};

use super::metering::{Meter, instrument};
use super::parse::{Expression, Segment, Variable, describe};
use super::template::Template;
use super::{errors, values};

/// Following a path through this many bytes of JSON costs 1.
const SCANNED_BYTES_PER_COST: usize = 256;

/// CEL's standard library, which takes a while to build. Clones share it.
#[derive(Clone)]
pub struct Engine(Arc<Env>);

impl Default for Engine {
    fn default() -> Self {
        let mut env = Env::stdlib();
        for extension in [extensions::strings, extensions::lists, extensions::math] {
            env.add_extension(extension).expect("the library's extensions fit together");
        }
        Self(Arc::new(env))
    }
}

/// The variables of a template. They stay JSON text until an expression that is not a plain path reads them.
pub struct Scope {
    variables: BTreeMap<Variable, Json>,
    steps: BTreeMap<String, Json>,
    context: Context<'static, 'static>,
    /// The variables that `context` has. `None` stands for `steps`.
    converted: BTreeSet<Option<Variable>>,
    /// The results of expressions that are the same for every item.
    constants: BTreeMap<String, String>,
    meter: Meter,
    /// The cost of all evaluations so far.
    pub cost: u64,
}

impl Scope {
    /// Creates a scope in which `steps` has these entries.
    pub fn new(engine: &Engine, steps: BTreeMap<String, Json>) -> Self {
        let mut context = Context::with_env(engine.0.clone());
        let meter = Meter::default();
        meter.install(&mut context);
        Self {
            variables: BTreeMap::new(),
            steps,
            context,
            converted: BTreeSet::new(),
            constants: BTreeMap::new(),
            meter,
            cost: 0,
        }
    }

    /// Returns the entries of `steps`.
    pub(crate) fn steps(&self) -> &BTreeMap<String, Json> {
        &self.steps
    }

    /// Returns a new scope with the same variables, in which `steps` has other entries.
    pub(crate) fn with_steps(&self, engine: &Engine, steps: BTreeMap<String, Json>) -> Self {
        Self { variables: self.variables.clone(), ..Self::new(engine, steps) }
    }

    /// Sets a variable. Only the item and its index may change after the first evaluation.
    pub fn set(&mut self, variable: Variable, value: Json) {
        self.variables.insert(variable, value);
        self.converted.remove(&Some(variable));
    }

    /// Evaluates a template into a payload. An error names the expression that caused it.
    pub fn evaluate(&mut self, template: &Template) -> Result<Json, String> {
        let mut text = String::new();
        let rendered = self.render(template, &mut text);
        self.cost += self.meter.take();
        rendered?;
        text.parse().map_err(|error| template.describe(&format!("its result is {error}")))
    }

    /// Evaluates a condition.
    pub fn is_true(&mut self, template: &Template) -> Result<bool, String> {
        match self.evaluate(template)?.as_str() {
            "true" => Ok(true),
            "false" => Ok(false),
            other => Err(template.describe(&format!("its result must be true or false, but is {}", kind_of(other)))),
        }
    }

    /// Evaluates the list of a `for_each`, and returns it with its length.
    pub fn list(&mut self, template: &Template) -> Result<(Json, u32), String> {
        let list = self.evaluate(template)?;
        let problem = match Text::from(&list).items().map(|items| items.len()) {
            Some(length @ ..=limits::STEP_ITEMS) => return Ok((list, length as u32)),
            Some(length) => format!("the list has {length} items, and the limit is {}", limits::STEP_ITEMS),
            None => format!("its result must be a list, but is {}", kind_of(list.as_str())),
        };
        Err(template.describe(&problem))
    }

    fn render(&mut self, template: &Template, out: &mut String) -> Result<(), String> {
        match template {
            Template::Literal(json) => out.push_str(json),
            Template::Expression(expression) => {
                out.push_str(&self.result_of(expression).map_err(|problem| describe(&expression.text, &problem))?);
            }
            Template::List(items) => {
                out.push('[');
                for (position, item) in items.iter().enumerate() {
                    out.extend((position > 0).then_some(','));
                    self.render(item, out)?;
                }
                out.push(']');
            }
            Template::Object(fields) => {
                out.push('{');
                for (position, (name, field)) in fields.iter().enumerate() {
                    out.extend((position > 0).then_some(','));
                    out.push_str(&format!("{}:", serde_json::Value::from(name.as_str())));
                    self.render(field, out)?;
                }
                out.push('}');
            }
        }
        if out.len() > limits::PAYLOAD_BYTES {
            let problem = format!("the result is too large: the limit is {} bytes", limits::PAYLOAD_BYTES);
            return Err(template.describe(&problem));
        }
        Ok(())
    }

    fn result_of(&mut self, expression: &Expression) -> Result<String, String> {
        if let Some(result) = self.constants.get(&expression.text) {
            return Ok(result.clone());
        }
        let result = match &expression.path {
            Some(path) => self.follow(path),
            None => campanile_seam::with_large_stack(|| self.compute(expression)),
        };
        if self.meter.is_exhausted() {
            return Err(format!("it is too costly: the limit on cost is {}", limits::EXPRESSION_COST));
        }
        let varies =
            [Variable::Item, Variable::Index].iter().any(|item| expression.references.variables.contains(item));
        if let Some(result) = result.as_ref().ok().filter(|_| !varies) {
            self.constants.insert(expression.text.clone(), result.clone());
        }
        result
    }

    /// Returns the JSON at a path unchanged, so that numbers of any size stay exact.
    fn follow(&self, path: &[Segment]) -> Result<String, String> {
        let (root, rest) = match path {
            [Segment::Name(steps), Segment::Name(step), rest @ ..] if steps == "steps" => (self.steps.get(step), rest),
            [Segment::Name(name), rest @ ..] => {
                (Variable::named(name).and_then(|name| self.variables.get(&name)), rest)
            }
            _ => (None, path),
        };
        let mut json = root.map_or(Text::of("null"), Text::from);
        for segment in rest {
            self.meter.add((json.as_str().len() / SCANNED_BYTES_PER_COST) as u64);
            let kind = kind_of(json.as_str());
            json = match segment {
                Segment::Name(name) => {
                    let fields = json.fields().ok_or_else(|| format!("cannot read the field {name:?} of {kind}"))?;
                    *fields.get(name).ok_or_else(|| format!("there is no field {name:?}"))?
                }
                Segment::Index(index) => {
                    let items = json.items().ok_or_else(|| format!("cannot read item {index} of {kind}"))?;
                    let item = usize::try_from(*index).ok().and_then(|index| items.get(index));
                    *item.ok_or_else(|| format!("there is no item {index} in a list of {}", items.len()))?
                }
            };
        }
        Ok(json.as_str().to_owned())
    }

    fn compute(&mut self, expression: &Expression) -> Result<String, String> {
        for variable in &expression.references.variables {
            if !self.converted.contains(&Some(*variable)) {
                let value = self.variables.get(variable).map_or(Ok(cel::Value::Null), values::from_json)?;
                self.context.add_variable_from_value(variable.name(), value);
                self.converted.insert(Some(*variable));
            }
        }
        if !expression.references.steps.is_empty() && !self.converted.contains(&None) {
            let steps = self.steps.iter().map(|(name, step)| Ok((name.clone(), values::from_json(step)?)));
            let steps = steps.collect::<Result<Vec<_>, String>>()?;
            self.context.add_variable_from_value("steps", values::object(steps.into_iter()));
            self.converted.insert(None);
        }
        let mut tree = expression.tree.clone();
        instrument(&mut tree, false);
        // A defect of the library must fail one step, not the leader.
        match catch_unwind(AssertUnwindSafe(|| self.context.resolve(&tree))) {
            Ok(Ok(value)) => Ok(values::to_json(&value)?.to_string()),
            Ok(Err(error)) => Err(errors::explain(&error)),
            Err(_) => Err("it cannot be evaluated".to_owned()),
        }
    }
}

/// Names the type of a JSON value.
fn kind_of(json: &str) -> &'static str {
    match json.as_bytes().first() {
        Some(b'{') => "an object",
        Some(b'[') => "a list",
        Some(b'"') => "a string",
        Some(b't' | b'f') => "a boolean",
        Some(b'n') => "null",
        _ => "a number",
    }
}
