//! Bounds the cost of an evaluation, which the CEL library does not.
//!
//! Every leaf of an expression (a path or a literal) is wrapped in a call that charges the size of its value. A
//! function that can return more than it is given is charged for its result, and one that can return much more is
//! charged before it runs. So the work is proportional to what is charged.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use campanile_model::limits;
use cel::common::ast::{CallExpr, Expr, ListExpr, LiteralValue, operators};
use cel::common::types::{CelString, Kind};
use cel::common::value::CowVal;
use cel::objects::{Key, OptionalValue};
use cel::{Context, ExecutionError, FunctionContext, IdedExpr, Value};

use super::functions::{self, is_in};
use super::macros::{UNUSED, bind, call, children, node};
use super::parse::function_name;
use super::patterns::Patterns;

/// Users cannot write these names.
const CHARGE: &str = "@charge";
const SORTED_KEYS: &str = "@sorted_keys";
const NULL_AS_EMPTY: &str = "@null_as_empty";
/// These take the name of an operator or a function first.
const ARITHMETIC: &str = "@arithmetic";
const CALL: &str = "@call";
/// The variable that holds the arguments of a costly function.
const ARGUMENTS: &str = "@arguments";
const BYTES_PER_COST: usize = 16;

/// The cost so far. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Meter(Arc<AtomicU64>);

type Function =
    Box<dyn for<'a, 'b> Fn(&mut FunctionContext<'a, 'b>) -> Result<CowVal<'a, 'b>, ExecutionError> + Send + Sync>;

impl Meter {
    pub fn add(&self, cost: u64) {
        self.0.fetch_add(cost, Ordering::Relaxed);
    }

    pub fn is_exhausted(&self) -> bool {
        self.0.load(Ordering::Relaxed) > limits::EXPRESSION_COST
    }

    /// Returns the cost so far, and starts again from 0.
    pub fn take(&self) -> u64 {
        self.0.swap(0, Ordering::Relaxed)
    }

    /// Adds the functions that metered expressions call.
    pub fn install(&self, context: &mut Context<'_, '_>) {
        let meter = self.clone();
        let charge: Function = Box::new(move |call| {
            let value = call.args.pop().filter(|_| !meter.is_exhausted());
            let value = value.ok_or_else(|| ExecutionError::function_error(CHARGE, "too costly"))?;
            meter.add(Value::try_from(value.as_ref()).map_or(1, |value| cost_of(&value)));
            Ok(value)
        });
        // A loop over a map would otherwise see its keys in another order each time.
        let sorted_keys: Function = Box::new(|call| {
            let value = call.args.pop().ok_or(ExecutionError::MissingArgumentOrTarget)?;
            let Ok(Value::Map(map)) = Value::try_from(value.as_ref()) else { return Ok(value) };
            let mut keys: Vec<&Key> = map.map.keys().collect();
            keys.sort_unstable();
            Ok(CowVal::Owned(Value::List(Arc::new(keys.into_iter().map(Value::from).collect())).try_into()?))
        });
        // `has(payload.x)` is false for a run without a payload, and so is `has` on the output of a skipped step.
        let null_as_empty: Function = Box::new(|call| {
            let value = call.args.pop().ok_or(ExecutionError::MissingArgumentOrTarget)?;
            if value.as_ref().get_type().name() != "null_type" {
                return Ok(value);
            }
            Ok(CowVal::Owned(super::values::object(std::iter::empty()).try_into()?))
        });
        let meter = self.clone();
        let patterns = Patterns::default();
        let own: Function = Box::new(move |call| {
            let args = call.args.iter().map(|arg| Value::try_from(arg.as_ref())).collect::<Result<Vec<_>, _>>()?;
            let [Value::String(name), args @ ..] = &args[..] else {
                return Err(ExecutionError::MissingArgumentOrTarget);
            };
            let charge = |cost| {
                meter.add(cost);
                if meter.is_exhausted() { Err("too costly".to_owned()) } else { Ok(()) }
            };
            let result = match args {
                [list @ Value::List(args)] if is_in(functions::COSTLY, name) => {
                    functions::cost_of_call(name, args, cost_of(list)).and_then(charge).map(|()| None)
                }
                args => functions::call_own(name, args, &patterns, charge).map(Some),
            };
            match result.map_err(|error| ExecutionError::function_error(CALL, error))? {
                Some(result) => Ok(CowVal::Owned(result.try_into()?)),
                None => call.args.pop().ok_or(ExecutionError::MissingArgumentOrTarget),
            }
        });
        let all = [(CHARGE, charge), (SORTED_KEYS, sorted_keys), (NULL_AS_EMPTY, null_as_empty), (CALL, own)];
        for (name, function) in all.into_iter().chain([(ARITHMETIC, Box::new(arithmetic) as Function)]) {
            context.add_function(name, function).expect("the standard library has no such function");
        }
    }
}

fn cost_of(value: &Value) -> u64 {
    let text = |length: usize| (length / BYTES_PER_COST) as u64;
    1 + match value {
        Value::String(value) => text(value.len()),
        Value::Bytes(value) => text(value.len()),
        Value::List(items) => items.iter().map(cost_of).sum(),
        Value::Map(map) => map.map.iter().map(|(key, value)| cost_of(&key.into()) + cost_of(value)).sum(),
        Value::Opaque(value) => value.downcast_ref::<OptionalValue>().and_then(OptionalValue::value).map_or(0, cost_of),
        _ => 0,
    }
}

/// Applies `+`, `-`, `*` or `/`. JSON does not tell 10 from 10.0, so a whole number beside a double becomes one.
fn arithmetic<'a, 'b>(call: &mut FunctionContext<'a, 'b>) -> Result<CowVal<'a, 'b>, ExecutionError> {
    let [operator, left, right] = &mut call.args[..] else { return Err(ExecutionError::MissingArgumentOrTarget) };
    if [&*left, &*right].iter().any(|operand| operand.get_type().kind() == Kind::Double) {
        for operand in [&mut *left, &mut *right] {
            if let Some(number) = functions::as_double(&Value::try_from(operand.as_ref())?) {
                *operand = CowVal::Owned(Value::Float(number).try_into()?);
            }
        }
    }
    let operator = operator.downcast_ref::<CelString>().map_or("", CelString::inner);
    let right = right.as_ref();
    let result = match operator {
        operators::ADD => left.as_adder().map(|left| left.add(right).map(CowVal::into_owned)),
        operators::SUBSTRACT => left.as_subtractor().map(|left| left.sub(right).map(CowVal::into_owned)),
        operators::MULTIPLY => left.as_multiplier().map(|left| left.mul(right).map(CowVal::into_owned)),
        _ => left.as_divider().map(|left| left.div(right).map(CowVal::into_owned)),
    };
    let types = || [left.as_ref(), right].map(|operand| operand.get_type().name().to_owned()).into();
    result.unwrap_or_else(|| Err(ExecutionError::no_such_overload(operator, types()))).map(CowVal::Owned)
}

fn wrap(tree: &mut IdedExpr, function: &str) {
    *tree = call(function, None, vec![std::mem::take(tree)]);
}

/// Returns the call of one of our functions that take a name first.
fn call_named(function: &str, name: &str, args: Vec<IdedExpr>) -> IdedExpr {
    let name = node(Expr::Literal(LiteralValue::String(name.to_owned().into())));
    call(function, None, [name].into_iter().chain(args).collect())
}

/// Makes an expression charge its cost. `is_operand` means that only a part of its value is used.
pub(super) fn instrument(tree: &mut IdedExpr, is_operand: bool) {
    let is_charged = match &mut tree.expr {
        // The result of a loop so far, whose parts were charged when they were added.
        Expr::Ident(name) if name.starts_with('@') => false,
        Expr::Ident(_) => !is_operand,
        Expr::Select(select) => {
            instrument(&mut select.operand, true);
            if select.test {
                wrap(&mut select.operand, NULL_AS_EMPTY);
            }
            !is_operand
        }
        Expr::Call(call)
            if [operators::INDEX, operators::OPT_INDEX, operators::OPT_SELECT].contains(&&*call.func_name) =>
        {
            call.args.iter_mut().enumerate().for_each(|(position, arg)| instrument(arg, position == 0));
            !is_operand
        }
        Expr::Call(called) => {
            let (name, _) = function_name(called);
            let may_grow = name.starts_with(char::is_alphabetic) && !is_in(functions::BASIC, &name);
            *tree = instrument_call(std::mem::take(called));
            may_grow
        }
        Expr::List(_) | Expr::Map(_) => {
            let parts = children(tree);
            let is_empty = parts.is_empty();
            parts.into_iter().for_each(|part| instrument(part, false));
            is_empty
        }
        Expr::Comprehension(binding) if binding.iter_var == UNUSED => {
            [&mut binding.accu_init, &mut binding.result].into_iter().for_each(|part| instrument(part, false));
            false
        }
        Expr::Comprehension(comprehension) => {
            instrument(&mut comprehension.iter_range, false);
            wrap(&mut comprehension.iter_range, SORTED_KEYS);
            instrument(&mut comprehension.loop_step, false);
            // `all` and `exists` go on after an error in their body, but not after one in their condition.
            if !matches!(comprehension.loop_cond.expr, Expr::Literal(_)) {
                wrap(&mut comprehension.loop_cond, CHARGE);
            }
            false
        }
        Expr::Literal(_) | Expr::Struct(_) | Expr::Unspecified => true,
    };
    if is_charged {
        wrap(tree, CHARGE);
    }
}

/// Instruments the arguments of a call, and sends it to our own function if the library's will not do.
fn instrument_call(called: CallExpr) -> IdedExpr {
    let (name, is_method) = function_name(&called);
    let mut args: Vec<IdedExpr> =
        called.target.filter(|_| is_method).map(|target| *target).into_iter().chain(called.args).collect();
    // The library builds the result of a loop in place only if it recognises this addition.
    let extends_result = matches!(args.first().map(|arg| &arg.expr), Some(Expr::Ident(name)) if name.starts_with('@'));
    args.iter_mut().for_each(|arg| instrument(arg, false));
    let call_with = |mut args: Vec<IdedExpr>| call(&name, is_method.then(|| args.remove(0)), args);
    match name.as_str() {
        operators::ADD | operators::SUBSTRACT | operators::MULTIPLY | operators::DIVIDE if !extends_result => {
            call_named(ARITHMETIC, &name, args)
        }
        own if is_in(functions::OWN, own) => call_named(CALL, own, args),
        getter if is_in(functions::GETTERS, getter) => {
            let part = call(getter, Some(call_named(CALL, "@in_zone", args)), Vec::new());
            // Of a duration, the library gives all milliseconds.
            let second = node(Expr::Literal(LiteralValue::Int(1000.into())));
            if getter == "getMilliseconds" { call(operators::MODULO, None, vec![part, second]) } else { part }
        }
        costly if is_in(functions::COSTLY, costly) => {
            let argument = |position| {
                let position = node(Expr::Literal(LiteralValue::Int((position as i64).into())));
                call(operators::INDEX, None, vec![node(Expr::Ident(ARGUMENTS.to_owned())), position])
            };
            let body = call_with((0..args.len()).map(argument).collect());
            bind(ARGUMENTS, call_named(CALL, costly, vec![node(Expr::List(ListExpr::new(args)))]), body)
        }
        _ => call_with(args),
    }
}
