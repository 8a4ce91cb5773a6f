//! Parses an expression, bounds its shape, and finds what it reads.

use std::collections::BTreeSet;

use campanile_model::{limits, text};
use cel::IdedExpr;
use cel::common::ast::{EntryExpr, Expr, LiteralValue, operators};
use cel::parser::PrattParser;

/// The functions besides operators and macros. None of them returns much more than it is given, which metering needs.
const FUNCTIONS: [&str; 11] =
    ["size", "contains", "startsWith", "endsWith", "int", "uint", "double", "string", "bool", "type", "dyn"];
/// The names that the result of `type` can be compared with.
const TYPES: [&str; 8] = ["int", "uint", "double", "string", "bool", "list", "map", "null_type"];
const STEP_FIELDS: [&str; 3] = ["output", "state", "error"];
const RUN_FIELDS: [&str; 3] = ["id", "scheduled_at", "state"];
/// Bytes of an expression, and of a library's message about it, that an error quotes.
const QUOTED_BYTES: usize = 300;

/// A variable other than `steps`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Variable {
    Payload,
    Item,
    Run,
    /// The output of a signal.
    Output,
    Event,
}

impl Variable {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Payload => "payload",
            Self::Item => "item",
            Self::Run => "run",
            Self::Output => "output",
            Self::Event => "event",
        }
    }

    pub(super) fn named(name: &str) -> Option<Self> {
        [Self::Payload, Self::Item, Self::Run, Self::Output, Self::Event]
            .into_iter()
            .find(|variable| variable.name() == name)
    }
}

/// What expressions read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct References {
    pub variables: BTreeSet<Variable>,
    pub steps: BTreeSet<String>,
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
            let (length, max) = (text.len(), limits::EXPRESSION_BYTES);
            return Err(format!("the expression is too long: it has {length} bytes, and the limit is {max}"));
        }
        if bracket_depth(text) > limits::EXPRESSION_DEPTH {
            return Err(describe(text, &too_deep()));
        }
        let parser =
            PrattParser::new().max_recursion_depth(limits::EXPRESSION_DEPTH as u16 + 1).error_recovery_limit(1);
        let tree = parser.parse(text).map_err(|errors| {
            let problem = match errors.errors.first() {
                Some(error) if error.msg.to_lowercase().contains("recursion") => too_deep(),
                Some(error) => format!("{}, at column {}; {TEXT_HINT}", error.msg, error.pos.1),
                None => "it cannot be parsed".to_owned(),
            };
            describe(text, &problem)
        })?;
        let mut checker = Checker::default();
        checker.check(&tree, 0).map_err(|problem| describe(text, &problem))?;
        let path =
            path_of(&tree.expr).filter(|path| !matches!(&path[0], Segment::Name(root) if TYPES.contains(&&**root)));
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
    let (mut depth, mut deepest, mut quote, mut chars) = (0usize, 0, None, text.chars());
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

#[derive(Default)]
struct Checker {
    references: References,
    /// The variables of the loop whose body is being checked.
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
                let name = call.func_name.as_str();
                if name.starts_with(char::is_alphabetic) && !FUNCTIONS.contains(&name) {
                    let known = FUNCTIONS.join(", ");
                    return Err(format!(
                        "there is no function {name}; use {known}, has, all, exists, exists_one, map or filter"
                    ));
                }
                call.target.as_deref().into_iter().chain(&call.args).collect()
            }
            Expr::Comprehension(comprehension) => {
                if !self.loop_variables.is_empty() {
                    return Err("a loop inside a loop (all, exists, exists_one, map, filter) is too costly".to_owned());
                }
                self.check(&comprehension.iter_range, depth + 1)?;
                self.loop_variables = vec![comprehension.iter_var.clone(), comprehension.accu_var.clone()];
                self.check(&comprehension.loop_step, depth + 1)?;
                self.loop_variables.clear();
                Vec::new()
            }
            Expr::Struct(_) | Expr::Unspecified => return Err("message types are not supported".to_owned()),
        };
        children.into_iter().try_for_each(|child| self.check(child, depth + 1))
    }

    fn check_path(&mut self, path: &[Segment]) -> Result<(), String> {
        let name = |at: usize| if let Some(Segment::Name(name)) = path.get(at) { Some(name.as_str()) } else { None };
        let check_field = |at: usize, owner: &str, fields: [&str; 3]| match name(at) {
            Some(field) if !fields.contains(&field) => {
                let hint = if at == 2 { "; write a name with dots as steps['a.b']" } else { "" };
                Err(format!("{owner} has no field {field:?}, only {}{hint}", fields.join(", ")))
            }
            _ => Ok(()),
        };
        let root = name(0).unwrap_or_default();
        if self.loop_variables.iter().any(|variable| variable == root) || (path.len() == 1 && TYPES.contains(&root)) {
            return Ok(());
        }
        if root == "steps" {
            let step = name(1).ok_or("`steps` must be followed by a step's name, as in steps.a or steps['a-b']")?;
            self.references.steps.insert(step.to_owned());
            return check_field(2, &format!("step {step:?}"), STEP_FIELDS);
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
        if variable == Variable::Run { check_field(1, "run", RUN_FIELDS) } else { Ok(()) }
    }
}
