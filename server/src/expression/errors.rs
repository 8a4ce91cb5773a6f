//! Puts the errors of the CEL library into plain words. Its own messages show Rust's notation, and whole values.

use cel::{ExecutionError, Value};

pub(super) fn type_name(value: &Value) -> String {
    match value {
        Value::Float(_) => "double".to_owned(),
        Value::Opaque(_) => "optional".to_owned(),
        Value::Timestamp(_) => "timestamp".to_owned(),
        Value::Duration(_) => "duration".to_owned(),
        other => other.type_of().to_string(),
    }
}

pub(super) fn explain(error: &ExecutionError) -> String {
    let operator = |name: &str| match name {
        "add" => "+",
        "sub" => "-",
        "mul" => "*",
        "div" => "/",
        _ => "%",
    };
    match error {
        ExecutionError::NoSuchKey(name) => format!("there is no field {name:?}"),
        ExecutionError::NoSuchOverload(error) => {
            let types: Vec<&str> = error
                .argument_types()
                .iter()
                .map(|name| name.trim_end_matches("_type").trim_start_matches("google.protobuf."))
                .collect();
            match error.function() {
                "_._" => format!("cannot read a field of a value of type {}", types.first().unwrap_or(&"")),
                function => {
                    format!("{} cannot be applied to {}", function.replace(['_', '@'], ""), types.join(" and "))
                }
            }
        }
        ExecutionError::UnsupportedBinaryOperator(name, left, right) => {
            format!("{} cannot be applied to {} and {}", operator(name), type_name(left), type_name(right))
        }
        ExecutionError::ValuesNotComparable(left, right) => {
            format!("cannot compare {} with {}", type_name(left), type_name(right))
        }
        ExecutionError::Overflow(name, ..) => format!("the result of {} is out of range", operator(name)),
        ExecutionError::DivisionByZero(_) | ExecutionError::RemainderByZero(_) => "division by zero".to_owned(),
        ExecutionError::IndexOutOfBounds(Value::Int(index)) => format!("there is no item {index} in the list"),
        ExecutionError::IndexOutOfBounds(_) => "there is no such item in the list".to_owned(),
        ExecutionError::UnsupportedIndex(..) => "that value cannot be an index".to_owned(),
        ExecutionError::UnsupportedKeyType(key) => format!("a value of type {} cannot be a key", type_name(key)),
        ExecutionError::DuplicateKey(_) => "the map has one key twice".to_owned(),
        ExecutionError::UnexpectedType { got, want } => {
            format!("it needs a value of type {want}, and has one of type {got}")
        }
        ExecutionError::UnsupportedTargetType { target } | ExecutionError::NotSupportedAsMethod { target, .. } => {
            format!("the function cannot be applied to {}", type_name(target))
        }
        ExecutionError::FunctionError { function, message } if function.starts_with('@') => message.clone(),
        ExecutionError::FunctionError { function, message } => format!("{function}: {message}"),
        other => other.to_string(),
    }
}
