//! The functions that expressions may call, and those among them that the CEL library lacks or does not bound.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use cel::Value;
use cel::objects::{Key, Map, OptionalValue};

use super::patterns::{Pattern, Patterns};
use super::times;

/// The functions of level 16. None of them returns much more than it is given.
pub(super) const BASIC: &str = "size contains startsWith endsWith int uint double string bool type dyn";
/// The further functions of the library.
const LIBRARY: &str = "bytes timestamp duration charAt indexOf lastIndexOf join lowerAscii upperAscii trim replace split \
    substring format reverse strings.quote slice flatten distinct sort lists.range math.ceil math.floor math.round \
    math.trunc math.abs math.sign math.sqrt math.isInf math.isNaN math.isFinite math.bitAnd math.bitOr math.bitXor \
    math.bitNot math.bitShiftLeft math.bitShiftRight optional.of optional.ofNonZeroValue optional.none value hasValue or \
    orValue";
/// Those that read a part of a time, in UTC or in the zone that is their argument, or of a duration.
pub(super) const GETTERS: &str = "getFullYear getMonth getDayOfYear getDayOfMonth getDate getDayOfWeek getHours getMinutes \
    getSeconds getMilliseconds";
/// Those that [`call_own`] implements. The target of a call is their first argument.
pub(super) const OWN: &str =
    "matches regex.extract base64.encode base64.decode sum date formatTime localTime addDays @pairs @map @in_zone";
/// Those of the library whose work or result can be much larger than their arguments. See [`cost_of_call`].
pub(super) const COSTLY: &str = "replace join split indexOf lastIndexOf distinct lists.range duration";
pub(super) const NAMESPACES: [&str; 6] = ["base64", "math", "strings", "lists", "optional", "regex"];

pub(super) fn is_in(list: &str, name: &str) -> bool {
    list.split(' ').any(|function| function == name)
}

pub(super) fn exists(name: &str) -> bool {
    [BASIC, LIBRARY, GETTERS, OWN].iter().any(|list| is_in(list, name))
}

/// Checks an argument that is a literal, so that a mistake in it is found when the task is written.
pub(super) fn check_literal(function: &str, position: usize, text: &str) -> Result<(), String> {
    match (function, position) {
        ("matches" | "regex.extract", 1) => Pattern::compile(text).map(drop),
        ("date" | "localTime", 1) | ("formatTime", 2) => times::find_zone(text).map(drop),
        (getter, 1) if is_in(GETTERS, getter) => times::find_zone(text).map(drop),
        ("duration", 0) => times::check_duration(text),
        _ => Ok(()),
    }
}

/// Returns what a [`COSTLY`] function costs beyond its arguments, which have the size `size`.
pub(super) fn cost_of_call(function: &str, args: &[Value], size: u64) -> Result<u64, String> {
    let count = |text: &str, part: &str| text.matches(part).count() as u64;
    Ok(match (function, args) {
        ("replace", [Value::String(text), Value::String(old), Value::String(new), ..]) => {
            count(text, old) * new.len() as u64 / 16
        }
        ("join", [Value::List(items), Value::String(separator)]) => items.len() as u64 * separator.len() as u64 / 16,
        ("split", [Value::String(text), Value::String(separator), ..]) => count(text, separator),
        ("indexOf" | "lastIndexOf", [Value::String(text), Value::String(part), ..]) => {
            text.len() as u64 * part.len() as u64 / 1024
        }
        ("distinct", [Value::List(items)]) => items.len() as u64 * size / 64,
        ("lists.range", [Value::Int(length)]) => length.unsigned_abs(),
        ("duration", [Value::String(text)]) => times::check_duration(text).map(|()| 0)?,
        _ => 0,
    })
}

/// Calls one of [`OWN`]. `charge` adds to the cost, and fails if that is too high.
pub(super) fn call_own(
    function: &str,
    args: &[Value],
    patterns: &Patterns,
    charge: impl Fn(u64) -> Result<(), String>,
) -> Result<Value, String> {
    let find = |text: &str, pattern: &str| {
        let (pattern, cost) = patterns.get(pattern);
        charge(cost)?;
        let pattern = pattern?;
        charge(pattern.cost(text)).map(|()| pattern.find(text).map(Value::from))
    };
    match (function, args) {
        ("matches", [Value::String(text), Value::String(pattern)]) => Ok(find(text, pattern)?.is_some().into()),
        ("regex.extract", [Value::String(text), Value::String(pattern)]) => {
            Ok(Value::Opaque(Arc::new(find(text, pattern)?.map_or_else(OptionalValue::none, OptionalValue::of))))
        }
        ("base64.encode", [Value::Bytes(bytes)]) => Ok(STANDARD.encode(bytes.as_slice()).into()),
        ("base64.decode", [Value::String(text)]) => match STANDARD_NO_PAD.decode(text.trim_end_matches('=')) {
            Ok(bytes) => Ok(Value::Bytes(Arc::new(bytes))),
            Err(_) => Err("the text is not Base64".to_owned()),
        },
        ("sum", [Value::List(items)]) => sum(items),
        ("date", [time]) => times::format(time, "%F", "UTC").map(Value::from),
        ("date", [time, Value::String(zone)]) => times::format(time, "%F", zone).map(Value::from),
        ("formatTime", [time, Value::String(pattern), zone @ ..]) if let [] | [Value::String(_)] = zone => {
            // A directive may have a width of up to 255.
            charge(pattern.len() as u64 * 4)?;
            let zone = if let [Value::String(zone)] = zone { zone } else { "UTC" };
            times::format(time, pattern, zone).map(Value::from)
        }
        ("localTime", [Value::String(text), Value::String(zone)]) => times::local_time(text, zone),
        ("addDays", [Value::String(date), Value::Int(days)]) => times::add_days(date, *days).map(Value::from),
        ("@in_zone", [duration @ Value::Duration(_)]) => Ok(duration.clone()),
        ("@in_zone", [time]) => times::in_zone(time, "UTC").map(Value::Timestamp),
        ("@in_zone", [time, Value::String(zone)]) => times::in_zone(time, zone).map(Value::Timestamp),
        ("@pairs", [Value::List(items)]) => Ok(pairs((0..).map(Value::Int).zip(items.iter().cloned()))),
        ("@pairs", [Value::Map(map)]) => {
            let mut entries: Vec<_> = map.map.iter().collect();
            entries.sort_unstable_by_key(|(key, _)| *key);
            Ok(pairs(entries.into_iter().map(|(key, value)| (key.into(), value.clone()))))
        }
        ("@map", [Value::List(pairs)]) => {
            let entry = |pair: &Value| match pair {
                Value::List(pair) => {
                    Some((TryInto::<Key>::try_into(pair.first()?.clone()).ok()?, pair.get(1)?.clone()))
                }
                _ => None,
            };
            Ok(Value::Map(Map { map: Arc::new(pairs.iter().filter_map(entry).collect()) }))
        }
        _ => {
            let types: Vec<String> = args.iter().map(super::errors::type_name).collect();
            let function = if function.starts_with('@') { "this function" } else { function };
            Err(format!("{function} cannot be applied to {}", types.join(" and ")))
        }
    }
}

fn pairs(pairs: impl Iterator<Item = (Value, Value)>) -> Value {
    Value::List(Arc::new(pairs.map(|pair| Value::List(Arc::new(<[Value; 2]>::from(pair).into()))).collect()))
}

/// Adds numbers. The sum is whole if they all are.
fn sum(items: &[Value]) -> Result<Value, String> {
    items.iter().try_fold(Value::Int(0), |sum, item| match (&sum, item) {
        (Value::Int(sum), Value::Int(item)) => {
            sum.checked_add(*item).map(Value::Int).ok_or("the sum is too large".to_owned())
        }
        _ => match as_double(&sum).zip(as_double(item)) {
            Some((sum, item)) => Ok(Value::Float(sum + item)),
            None => {
                Err(format!("sum needs numbers, and the list has a value of type {}", super::errors::type_name(item)))
            }
        },
    })
}

pub(super) fn as_double(value: &Value) -> Option<f64> {
    match value {
        Value::Int(number) => Some(*number as f64),
        Value::UInt(number) => Some(*number as f64),
        Value::Float(number) => Some(*number),
        _ => None,
    }
}
