//! Expands the macros that the parser does not know. Each is defined by a CEL expression, in which `_t` stands for the
//! target of the call, and `_0`, `_1` and so on for its arguments. None is used twice, so a tree grows only linearly.

use std::sync::LazyLock;

use cel::IdedExpr;
use cel::common::ast::{CallExpr, ComprehensionExpr, EntryExpr, Expr, ListExpr, LiteralValue};
use cel::parser::PrattParser;

/// The loop variable of a comprehension that only binds a name.
pub(super) const UNUSED: &str = "#unused";

/// The name and the number of arguments of each macro, and its definition. A function `__f` becomes `@f`, which users
/// cannot write. `_pair(x)` is `x` with the two loop variables bound.
const MACROS: [(&str, usize, &str); 12] = [
    ("existsOne", 2, "_t.exists_one(_0, _1)"),
    ("sortBy", 2, "cel.bind(__list, _t, __list.__sortByAssociatedKeys(__list.map(_0, _1)))"),
    ("optMap", 2, "cel.bind(__o, _t, __o.hasValue() ? optional.of(cel.bind(_0, __o.value(), _1)) : __o)"),
    ("optFlatMap", 2, "cel.bind(__o, _t, __o.hasValue() ? cel.bind(_0, __o.value(), _1) : __o)"),
    ("all", 3, "__pairs(_t).all(__p, _pair(_2))"),
    ("exists", 3, "__pairs(_t).exists(__p, _pair(_2))"),
    ("existsOne", 3, "__pairs(_t).exists_one(__p, _pair(_2))"),
    ("exists_one", 3, "__pairs(_t).exists_one(__p, _pair(_2))"),
    ("transformList", 3, "__pairs(_t).map(__p, _pair(_2))"),
    ("transformList", 4, "__pairs(_t).map(__p, _pair(_2), _pair(_3))"),
    ("transformMap", 3, "__map(__pairs(_t).map(__p, [__p[0], _pair(_2)]))"),
    ("transformMap", 4, "__map(__pairs(_t).map(__p, _pair(_2), [__p[0], _pair(_3)]))"),
];

static DEFINITIONS: LazyLock<Vec<IdedExpr>> = LazyLock::new(|| {
    let parse = |(_, _, definition): &(_, _, &str)| {
        let text = definition.replace("_pair(_2)", &pair("_2")).replace("_pair(_3)", &pair("_3"));
        PrattParser::new().parse(&text).expect("the definitions of macros are valid")
    };
    MACROS.iter().map(parse).collect()
});

fn pair(body: &str) -> String {
    format!("cel.bind(_0, __p[0], cel.bind(_1, __p[1], {body}))")
}

pub(super) fn node(expr: Expr) -> IdedExpr {
    IdedExpr { id: 0, expr }
}

pub(super) fn call(function: &str, target: Option<IdedExpr>, args: Vec<IdedExpr>) -> IdedExpr {
    node(Expr::Call(CallExpr { func_name: function.to_owned(), target: target.map(Box::new), args }))
}

/// Returns an expression that evaluates `body` with `name` bound to `value`.
pub(super) fn bind(name: &str, value: IdedExpr, body: IdedExpr) -> IdedExpr {
    node(Expr::Comprehension(Box::new(ComprehensionExpr {
        iter_range: node(Expr::List(ListExpr::new(Vec::new()))),
        iter_var: UNUSED.to_owned(),
        iter_var2: None,
        accu_var: name.to_owned(),
        accu_init: value,
        loop_cond: node(Expr::Literal(LiteralValue::Boolean(false.into()))),
        loop_step: node(Expr::Ident(name.to_owned())),
        result: body,
    })))
}

pub(super) fn children(tree: &mut IdedExpr) -> Vec<&mut IdedExpr> {
    match &mut tree.expr {
        Expr::Select(select) => vec![&mut select.operand],
        Expr::Call(call) => call.target.as_deref_mut().into_iter().chain(&mut call.args).collect(),
        Expr::List(list) => list.elements.iter_mut().collect(),
        Expr::Map(map) => {
            let entries = map.entries.iter_mut().filter_map(|entry| match &mut entry.expr {
                EntryExpr::MapEntry(entry) => Some([&mut entry.key, &mut entry.value]),
                EntryExpr::StructField(_) => None,
            });
            entries.flatten().collect()
        }
        Expr::Comprehension(all) => vec![&mut all.iter_range, &mut all.accu_init, &mut all.loop_step, &mut all.result],
        Expr::Literal(_) | Expr::Ident(_) | Expr::Struct(_) | Expr::Unspecified => Vec::new(),
    }
}

/// Expands all macros in a tree.
pub(super) fn expand(tree: &mut IdedExpr, depth_left: usize) -> Result<(), String> {
    // The caller rejects a tree that is too deep.
    let Some(depth_left) = depth_left.checked_sub(1) else { return Ok(()) };
    while let Expr::Call(call) = &mut tree.expr
        && let Some(expanded) = expand_call(call)?
    {
        *tree = expanded;
    }
    children(tree).into_iter().try_for_each(|child| expand(child, depth_left))
}

fn expand_call(called: &mut CallExpr) -> Result<Option<IdedExpr>, String> {
    let Some(target) = called.target.as_deref() else { return Ok(None) };
    let namespace = if let Expr::Ident(name) = &target.expr { name.as_str() } else { "" };
    let variable = |arg: &IdedExpr| match &arg.expr {
        Expr::Ident(name) => Ok(name.clone()),
        _ => Err(format!("{} needs the name of a variable before its expression", called.func_name)),
    };
    match (namespace, called.func_name.as_str(), &called.args[..]) {
        ("cel", "bind", [name, value, body]) => Ok(Some(bind(&variable(name)?, value.clone(), body.clone()))),
        ("math", name @ ("greatest" | "least"), args @ [_, ..]) => {
            let args =
                if args.len() > 2 { vec![node(Expr::List(ListExpr::new(args.to_vec())))] } else { args.to_vec() };
            Ok(Some(call(if name == "least" { "math.@min" } else { "math.@max" }, None, args)))
        }
        (_, name, args) => {
            let Some(index) = MACROS.iter().position(|(other, count, _)| (*other, *count) == (name, args.len())) else {
                return Ok(None);
            };
            let mut expanded = DEFINITIONS[index].clone();
            substitute(&mut expanded, target, &variable(&args[0])?, args);
            Ok(Some(expanded))
        }
    }
}

/// Fills a call's parts into the definition of a macro. `variable` is the name that its first argument has.
fn substitute(tree: &mut IdedExpr, target: &IdedExpr, variable: &str, args: &[IdedExpr]) {
    match &mut tree.expr {
        Expr::Ident(name) if name == "_t" => return *tree = target.clone(),
        Expr::Ident(name) if let Some(index) = name.strip_prefix('_').and_then(|index| index.parse::<usize>().ok()) => {
            return *tree = args[index].clone();
        }
        Expr::Call(call) if let Some(name) = call.func_name.strip_prefix("__") => call.func_name = format!("@{name}"),
        Expr::Comprehension(all) if all.iter_var == "_0" => variable.clone_into(&mut all.iter_var),
        _ => {}
    }
    children(tree).into_iter().for_each(|child| substitute(child, target, variable, args));
}
