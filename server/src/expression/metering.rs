//! Bounds the cost of an evaluation, which the CEL library does not.
//!
//! Every leaf of an expression (a path or a literal) is wrapped in a call that charges the size of its value. No
//! function returns much more than it is given, so the work is proportional to what is charged.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use campanile_model::limits;
use cel::common::ast::{CallExpr, EntryExpr, Expr, operators};
use cel::common::value::CowVal;
use cel::objects::Key;
use cel::{Context, ExecutionError, FunctionContext, IdedExpr, Value};

/// Users cannot write these names.
const CHARGE: &str = "@charge";
const SORTED_KEYS: &str = "@sorted_keys";
const NULL_AS_EMPTY: &str = "@null_as_empty";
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
        for (name, function) in [(CHARGE, charge), (SORTED_KEYS, sorted_keys), (NULL_AS_EMPTY, null_as_empty)] {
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
        _ => 0,
    }
}

fn wrap(tree: &mut IdedExpr, function: &str) {
    let inner = std::mem::take(tree);
    tree.expr = Expr::Call(CallExpr { func_name: function.to_owned(), target: None, args: vec![inner] });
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
        Expr::Call(call) => {
            let is_index = call.func_name == operators::INDEX;
            let args = call.target.as_deref_mut().into_iter().chain(&mut call.args);
            args.enumerate().for_each(|(position, arg)| instrument(arg, is_index && position == 0));
            is_index && !is_operand
        }
        Expr::List(list) => {
            list.elements.iter_mut().for_each(|element| instrument(element, false));
            list.elements.is_empty()
        }
        Expr::Map(map) => {
            for entry in &mut map.entries {
                if let EntryExpr::MapEntry(entry) = &mut entry.expr {
                    [&mut entry.key, &mut entry.value].into_iter().for_each(|part| instrument(part, false));
                }
            }
            map.entries.is_empty()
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
