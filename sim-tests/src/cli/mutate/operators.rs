//! The mutation operators: those of cargo-mutants, plus off-by-one changes to comparisons.

use syn::{BinOp, Expr, GenericArgument, PathArguments, ReturnType, Stmt, Type, UnOp};

/// The maximum number of values tried for a tuple.
const MAX_TUPLE_VALUES: usize = 4;

/// Returns the operators that can replace `op`, as source text.
pub fn replacements(op: &BinOp) -> &'static [&'static str] {
    match op {
        BinOp::Eq(_) => &["!="],
        BinOp::Ne(_) => &["=="],
        BinOp::Lt(_) => &["<=", ">", "=="],
        BinOp::Gt(_) => &[">=", "<", "=="],
        BinOp::Le(_) => &["<", ">"],
        BinOp::Ge(_) => &[">", "<"],
        BinOp::And(_) => &["||"],
        BinOp::Or(_) => &["&&"],
        BinOp::Add(_) => &["-", "*"],
        BinOp::Sub(_) => &["+", "/"],
        BinOp::Mul(_) => &["+", "/"],
        BinOp::Div(_) => &["%", "*"],
        BinOp::Rem(_) => &["/", "+"],
        BinOp::Shl(_) => &[">>"],
        BinOp::Shr(_) => &["<<"],
        BinOp::BitAnd(_) => &["|", "^"],
        BinOp::BitOr(_) => &["&", "^"],
        BinOp::BitXor(_) => &["&", "|"],
        BinOp::AddAssign(_) => &["-=", "*="],
        BinOp::SubAssign(_) => &["+=", "/="],
        BinOp::MulAssign(_) => &["+=", "/="],
        BinOp::DivAssign(_) => &["%=", "*="],
        BinOp::RemAssign(_) => &["/=", "+="],
        BinOp::ShlAssign(_) => &[">>="],
        BinOp::ShrAssign(_) => &["<<="],
        BinOp::BitAndAssign(_) => &["|=", "^="],
        BinOp::BitOrAssign(_) => &["&=", "^="],
        BinOp::BitXorAssign(_) => &["&=", "|="],
        _ => &[],
    }
}

/// Returns whether `op` compares. A comparison needs no negation mutant, since replacing its operator has about the
/// same effect.
pub fn is_comparison(op: &BinOp) -> bool {
    matches!(op, BinOp::Eq(_) | BinOp::Ne(_) | BinOp::Lt(_) | BinOp::Le(_) | BinOp::Gt(_) | BinOp::Ge(_))
}

pub fn is_assignment(op: &BinOp) -> bool {
    matches!(
        op,
        BinOp::AddAssign(_)
            | BinOp::SubAssign(_)
            | BinOp::MulAssign(_)
            | BinOp::DivAssign(_)
            | BinOp::RemAssign(_)
            | BinOp::ShlAssign(_)
            | BinOp::ShrAssign(_)
            | BinOp::BitAndAssign(_)
            | BinOp::BitOrAssign(_)
            | BinOp::BitXorAssign(_)
    )
}

/// Returns the values that a function with this return type can return early. Those of the wrong type fail to compile
/// and are dropped.
pub fn return_values(output: &ReturnType) -> Vec<String> {
    match output {
        ReturnType::Default => vec!["()".into()],
        ReturnType::Type(_, ty) => values(ty),
    }
}

fn values(ty: &Type) -> Vec<String> {
    match ty {
        Type::Path(path) => path.path.segments.last().map_or_else(Vec::new, values_of_named_type),
        Type::Tuple(tuple) => tuples(&tuple.elems.iter().map(values).collect::<Vec<_>>()),
        Type::Reference(reference) if reference.mutability.is_none() => match &*reference.elem {
            Type::Path(path) if path.path.is_ident("str") => strings(&[r#""""#, r#""xyzzy""#]),
            Type::Slice(_) => strings(&["&[]"]),
            ty => values(ty).into_iter().map(|value| format!("Box::leak(Box::new({value}))")).collect(),
        },
        Type::Paren(paren) => values(&paren.elem),
        Type::Array(_) => strings(&["Default::default()"]),
        _ => Vec::new(),
    }
}

fn values_of_named_type(segment: &syn::PathSegment) -> Vec<String> {
    let ty = || match &segment.arguments {
        PathArguments::AngleBracketed(arguments) => arguments.args.iter().find_map(|argument| match argument {
            GenericArgument::Type(ty) => Some(values(ty)),
            _ => None,
        }),
        _ => None,
    };
    let name = segment.ident.to_string();
    let wrapped = |wrap: &dyn Fn(&str) -> String| {
        let values = ty().unwrap_or_else(|| strings(&["Default::default()"]));
        values.iter().map(|value| wrap(value)).collect::<Vec<_>>()
    };
    match name.as_str() {
        "bool" => strings(&["true", "false"]),
        "u8" | "u16" | "u32" | "u64" | "u128" | "usize" => strings(&["0", "1"]),
        "i8" | "i16" | "i32" | "i64" | "i128" | "isize" => strings(&["0", "1", "-1"]),
        "f32" | "f64" => strings(&["0.0", "1.0", "-1.0"]),
        "String" => strings(&["String::new()", r#""xyzzy".into()"#]),
        "Option" => [vec!["None".into()], wrapped(&|value| format!("Some({value})"))].concat(),
        name if name.ends_with("Result") => wrapped(&|value| format!("Ok({value})")),
        "Vec" => [vec!["Vec::new()".into()], wrapped(&|value| format!("vec![{value}]"))].concat(),
        "Box" | "Arc" | "Rc" | "Cell" | "RefCell" | "Mutex" => wrapped(&|value| format!("{name}::new({value})")),
        _ => strings(&["Default::default()"]),
    }
}

fn tuples(parts: &[Vec<String>]) -> Vec<String> {
    let mut tuples_so_far = vec![String::new()];
    for values in parts {
        tuples_so_far = tuples_so_far
            .iter()
            .flat_map(|tuples_so_far| values.iter().map(move |value| format!("{tuples_so_far}{value}, ")))
            .collect();
        tuples_so_far.truncate(MAX_TUPLE_VALUES);
    }
    tuples_so_far.iter().map(|tuples_so_far| format!("({})", tuples_so_far.trim_end())).collect()
}

fn strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|word| (*word).to_owned()).collect()
}

/// Returns whether a statement is a call or an assignment, which a mutant can delete.
pub fn is_deletable(statement: &Stmt) -> bool {
    let Stmt::Expr(expression, Some(_)) = statement else { return false };
    let mut inner = expression;
    loop {
        inner = match inner {
            Expr::Try(node) => &node.expr,
            Expr::Await(node) => &node.base,
            Expr::Binary(node) => return is_assignment(&node.op),
            Expr::Call(node) => return node.attrs.is_empty(),
            Expr::MethodCall(node) => return node.attrs.is_empty(),
            Expr::Assign(node) => return node.attrs.is_empty(),
            _ => return false,
        };
    }
}

/// Returns whether a condition binds names (`if let`), in which case it cannot be replaced by a value.
pub fn binds(condition: &Expr) -> bool {
    match condition {
        Expr::Let(_) => true,
        Expr::Binary(binary) => matches!(binary.op, BinOp::And(_)) && (binds(&binary.left) || binds(&binary.right)),
        _ => false,
    }
}

/// Returns whether an expression is a macro call, possibly negated. Most are planted bugs, which are not product code.
pub fn is_macro(expression: &Expr) -> bool {
    match expression {
        Expr::Macro(_) => true,
        Expr::Unary(unary) => matches!(unary.op, UnOp::Not(_)) && is_macro(&unary.expr),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values_for(output: &str) -> Vec<String> {
        return_values(&syn::parse_str(output).unwrap())
    }

    #[test]
    fn return_values_match_the_return_type() {
        assert_eq!(values_for(""), ["()"]);
        assert_eq!(values_for("-> bool"), ["true", "false"]);
        assert_eq!(values_for("-> Result<bool, Error>"), ["Ok(true)", "Ok(false)"]);
        assert_eq!(values_for("-> ApplyResult"), ["Ok(Default::default())"]);
        assert_eq!(values_for("-> StoreResult<()>"), ["Ok(())"]);
        assert_eq!(values_for("-> Option<u32>"), ["None", "Some(0)", "Some(1)"]);
        assert_eq!(values_for("-> (bool, Timestamp)"), ["(true, Default::default(),)", "(false, Default::default(),)"]);
        assert_eq!(values_for("-> Vec<String>"), ["Vec::new()", "vec![String::new()]", r#"vec!["xyzzy".into()]"#]);
        assert_eq!(values_for("-> &str"), [r#""""#, r#""xyzzy""#]);
        assert!(
            values_for("-> impl Iterator<Item = u8>").is_empty()
                && values_for("-> &mut u8").is_empty()
                && values_for("-> !").is_empty()
        );
    }

    #[test]
    fn calls_and_assignments_are_deletable() {
        let block: syn::Block =
            syn::parse_str("{ f(); a.b()?; a.b().await?; x = 1; x += 1; return; x + 1; let y = 1; m!(); if a {} f() }")
                .unwrap();
        let deletable: Vec<bool> = block.stmts.iter().map(is_deletable).collect();
        assert_eq!(deletable, [true, true, true, true, true, false, false, false, false, false, false]);
    }
}
