//! Parses an expression, bounds its shape, and finds what it reads.

use std::collections::BTreeSet;

use campanile_model::{limits, text};
use cel::IdedExpr;
use cel::common::ast::{CallExpr, EntryExpr, Expr, LiteralValue, operators};
use cel::parser::PrattParser;

use super::{functions, macros};

/// The names that the result of `type` can be compared with.
const TYPES: [&str; 13] = [
    "int",
    "uint",
    "double",
    "string",
    "bool",
    "list",
    "map",
    "null_type",
    "bytes",
    "type",
    "optional_type",
    "google.protobuf.Timestamp",
    "google.protobuf.Duration",
];
const STEP_FIELDS: [&str; 4] = ["output", "state", "error", "items"];
const RUN_FIELDS: [&str; 7] = ["id", "scheduled_at", "state", "date", "time_zone", "error", "first_id"];
/// Bytes of an expression, and of a library's message about it, that an error quotes.
const QUOTED_BYTES: usize = 300;

/// A variable other than `steps`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Variable {
    Payload,
    Item,
    Run,
    /// The output of a signal, of a round, or of an item that is undone.
    Output,
    Event,
    /// The position of `item` in its list.
    Index,
    /// The need that succeeded first, in a step with `join: first`.
    First,
}

impl Variable {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Payload => "payload",
            Self::Item => "item",
            Self::Run => "run",
            Self::Output => "output",
            Self::Event => "event",
            Self::Index => "index",
            Self::First => "first",
        }
    }

    pub(super) fn named(name: &str) -> Option<Self> {
        [Self::Payload, Self::Item, Self::Run, Self::Output, Self::Event, Self::Index, Self::First]
            .into_iter()
            .find(|variable| variable.name() == name)
    }
}

/// What expressions read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct References {
    pub variables: BTreeSet<Variable>,
    pub steps: BTreeSet<String>,
    /// The steps whose `items` are read.
    pub items: BTreeSet<String>,
    /// The fields of `run` that are read by name.
    pub run_fields: BTreeSet<String>,
}

/// One step along a path: a name, or an index into a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Segment {
    Name(String),
    Index(i64),
}

#[derive(Clone, Debug)]
pub struct Expression {
    pub(super) text: String,
    pub(super) tree: IdedExpr,
    /// Set if the whole expression is a plain path, such as `payload.lines[0]`. It starts with the variable.
    pub(super) path: Option<Vec<Segment>>,
    pub(super) references: References,
}

impl Expression {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if text.len() > limits::EXPRESSION_BYTES {
            let length = text.len();
            let max = limits::EXPRESSION_BYTES;
            return Err(format!("the expression is too long: it has {length} bytes, and the limit is {max}"));
        }
        if bracket_depth(text) > limits::EXPRESSION_DEPTH {
            return Err(describe(text, &too_deep()));
        }
        let parser =
            PrattParser::new().max_recursion_depth(limits::EXPRESSION_DEPTH as u16 + 1).error_recovery_limit(1);
        let mut tree =
            parser.enable_optional_syntax(true).enable_ident_escape_syntax(true).parse(text).map_err(|errors| {
                let problem = match errors.errors.first() {
                    Some(error) if error.msg.to_lowercase().contains("recursion") => too_deep(),
                    Some(error) => format!("{}, at column {}; {TEXT_HINT}", error.msg, error.pos.1),
                    None => "it cannot be parsed".to_owned(),
                };
                describe(text, &problem)
            })?;
        macros::expand(&mut tree, limits::EXPRESSION_DEPTH).map_err(|problem| describe(text, &problem))?;
        let mut checker = Checker::default();
        checker.check(&tree, 0).map_err(|problem| describe(text, &problem))?;
        let path = path_of(&tree.expr).filter(|path| !is_type(path));
        Ok(Self { text: text.to_owned(), tree, path, references: checker.references })
    }
}

const TEXT_HINT: &str = "every string is a CEL expression, so text needs quotes of its own, as in \"'text'\"";

/// Builds the message that names an expression and its problem.
pub(super) fn describe(expression: &str, problem: &str) -> String {
    let quote = |part: &str| text::shorten(part.to_owned(), QUOTED_BYTES);
    format!("expression `{}`: {}", quote(expression), quote(problem))
}

fn too_deep() -> String {
    format!("it is nested too deeply; the limit on depth is {}", limits::EXPRESSION_DEPTH)
}

/// Returns how deeply brackets are nested outside strings. Parentheses leave no trace in the parsed tree.
fn bracket_depth(text: &str) -> usize {
    let mut depth = 0usize;
    let mut deepest = 0;
    let mut quote = None;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (Some(_), '\\') => _ = chars.next(),
            (Some(open), _) => quote = quote.filter(|_| c != open),
            (None, '\'' | '"') => quote = Some(c),
            (None, '(' | '[' | '{') => depth += 1,
            (None, ')' | ']' | '}') => depth = depth.saturating_sub(1),
            (None, _) => {}
        }
        deepest = deepest.max(depth);
    }
    deepest
}

/// Returns the path if `expr` is an identifier followed only by fields and constant indexes.
fn path_of(mut expr: &Expr) -> Option<Vec<Segment>> {
    let mut path = Vec::new();
    loop {
        let (segment, operand) = match expr {
            Expr::Ident(name) => {
                path.push(Segment::Name(name.clone()));
                path.reverse();
                return Some(path);
            }
            Expr::Select(select) if !select.test => (Segment::Name(select.field.clone()), &*select.operand),
            Expr::Call(call) if call.func_name == operators::INDEX => match &call.args.get(1)?.expr {
                Expr::Literal(LiteralValue::String(name)) => (Segment::Name(name.inner().to_owned()), &call.args[0]),
                Expr::Literal(LiteralValue::Int(index)) => (Segment::Index(*index.inner()), &call.args[0]),
                _ => return None,
            },
            _ => return None,
        };
        path.push(segment);
        expr = &operand.expr;
    }
}

/// Returns whether a path names one of the [`TYPES`].
fn is_type(path: &[Segment]) -> bool {
    let names = |name: &&str| name.split('.').map(|part| Segment::Name(part.to_owned())).eq(path.iter().cloned());
    TYPES.iter().any(names)
}

/// Returns the full name of a called function, and whether its target is an argument rather than a namespace.
pub(super) fn function_name(call: &CallExpr) -> (String, bool) {
    if let Some(IdedExpr { expr: Expr::Ident(namespace), .. }) = call.target.as_deref()
        && functions::NAMESPACES.contains(&namespace.as_str())
        && let name = format!("{namespace}.{}", call.func_name)
        && functions::exists(&name)
    {
        return (name, false);
    }
    (call.func_name.clone(), call.target.is_some())
}

#[derive(Default)]
struct Checker {
    references: References,
    /// The variables of the loops and bindings whose bodies are being checked.
    loop_variables: Vec<String>,
}

impl Checker {
    fn check(&mut self, tree: &IdedExpr, depth: usize) -> Result<(), String> {
        let path = match &tree.expr {
            // `has(steps.a)` reads the same as `steps.a`.
            Expr::Select(select) => {
                path_of(&select.operand.expr).map(|path| [path, vec![Segment::Name(select.field.clone())]].concat())
            }
            other => path_of(other),
        };
        if depth + path.as_ref().map_or(1, Vec::len) > limits::EXPRESSION_DEPTH {
            return Err(too_deep());
        }
        if let Some(path) = path {
            return self.check_path(&path);
        }
        let children: Vec<&IdedExpr> = match &tree.expr {
            Expr::Literal(_) | Expr::Ident(_) => Vec::new(),
            Expr::Select(select) => vec![&select.operand],
            Expr::List(list) => list.elements.iter().collect(),
            Expr::Map(map) => {
                let entries = map.entries.iter().filter_map(|entry| match &entry.expr {
                    EntryExpr::MapEntry(entry) => Some([&entry.key, &entry.value]),
                    EntryExpr::StructField(_) => None,
                });
                entries.flatten().collect()
            }
            Expr::Call(call) => {
                let (name, is_method) = function_name(call);
                if name.starts_with(char::is_alphabetic) && !name.contains('@') && !functions::exists(&name) {
                    return Err(format!("there is no function {name}; the reference of workflows lists them all"));
                }
                let args: Vec<&IdedExpr> =
                    call.target.as_deref().filter(|_| is_method).into_iter().chain(&call.args).collect();
                for (position, arg) in args.iter().enumerate() {
                    if let Expr::Literal(LiteralValue::String(text)) = &arg.expr {
                        functions::check_literal(&name, position, text.inner())?;
                    }
                }
                args
            }
            Expr::Comprehension(comprehension) => {
                let (input, body) = if comprehension.iter_var == macros::UNUSED {
                    (&comprehension.accu_init, &comprehension.result)
                } else {
                    (&comprehension.iter_range, &comprehension.loop_step)
                };
                self.check(input, depth + 1)?;
                self.loop_variables.extend([comprehension.iter_var.clone(), comprehension.accu_var.clone()]);
                self.check(body, depth + 1)?;
                self.loop_variables.truncate(self.loop_variables.len() - 2);
                Vec::new()
            }
            Expr::Struct(_) | Expr::Unspecified => return Err("message types are not supported".to_owned()),
        };
        children.into_iter().try_for_each(|child| self.check(child, depth + 1))
    }

    fn check_path(&mut self, path: &[Segment]) -> Result<(), String> {
        let name = |at: usize| if let Some(Segment::Name(name)) = path.get(at) { Some(name.as_str()) } else { None };
        let check_field = |at: usize, owner: &str, fields: &[&str]| match name(at) {
            Some(field) if !fields.contains(&field) => {
                let hint = if at == 2 { "; write a name with dots as steps['a.b']" } else { "" };
                Err(format!("{owner} has no field {field:?}, only {}{hint}", fields.join(", ")))
            }
            _ => Ok(()),
        };
        let root = name(0).unwrap_or_default();
        if self.loop_variables.iter().any(|variable| variable == root) {
            return Ok(());
        }
        if is_type(path) {
            return Ok(());
        }
        if root == "steps" {
            let step = name(1).ok_or("`steps` must be followed by a step's name, as in steps.a or steps['a-b']")?;
            self.references.steps.insert(step.to_owned());
            check_field(2, &format!("step {step:?}"), &STEP_FIELDS)?;
            if name(2) == Some("items") {
                self.references.items.insert(step.to_owned());
            }
            return Ok(());
        }
        let Some(variable) = Variable::named(root) else {
            let hint = if self.references.steps.is_empty() {
                TEXT_HINT
            } else {
                "write a step's name with dashes as steps['a-b']"
            };
            return Err(format!(
                "there is no variable {root}, only payload, steps, run and item, or event in a trigger; {hint}"
            ));
        };
        self.references.variables.insert(variable);
        if variable == Variable::Run {
            check_field(1, "run", &RUN_FIELDS)?;
            self.references.run_fields.extend(name(1).map(str::to_owned));
        }
        Ok(())
    }
}
