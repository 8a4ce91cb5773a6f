//! Finds the mutants of a source file: the sites that can be changed, and their replacements.
//!
//! It never mutates tests, `#[cfg]` code, constants (they are evaluated before a mutant is chosen), patterns, macro
//! arguments (planted bugs, coverage marks, logs), code that runs only under a planted bug, or metrics.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Attribute, Block, Expr, Lit, Signature, Stmt, UnOp};

use super::operators;

/// Identifies a mutant in a way that survives unrelated edits to its file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key {
    /// The path from the project root.
    pub file: String,
    pub function: String,
    /// The kind of change, such as `delete the statement`.
    pub change: String,
    /// The original code, with whitespace collapsed. Empty if the change replaces the whole function.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub text: String,
    /// Numbers, from 1, the mutants whose other fields are equal.
    #[serde(default = "first", skip_serializing_if = "is_first")]
    pub nth: u32,
}

impl Key {
    /// Describes the mutant without its file.
    pub fn describe(&self) -> String {
        let Self { function, change, text, nth, .. } = self;
        let text = if text.is_empty() { String::new() } else { format!(": `{text}`") };
        let nth = if *nth == 1 { String::new() } else { format!(" ({nth}.)") };
        format!("{function}: {change}{text}{nth}")
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.file, self.describe())
    }
}

fn first() -> u32 {
    1
}

fn is_first(nth: &u32) -> bool {
    *nth == 1
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mutant {
    pub key: Key,
    pub line: usize,
    /// The replacement code. The site's `Form` determines how it is used.
    pub replacement: String,
}

/// How mutants are inserted at a site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// An expression that is replaced by one of its alternatives.
    Value,
    /// A statement that is skipped.
    Statement,
    /// The start of a function, where an early return is inserted.
    Entry,
    /// The end of a match arm's pattern, where a guard that disables the arm is added.
    Arm,
    /// The existing guard of a match arm, which is extended to disable the arm.
    GuardedArm,
}

/// A location in a file, with its mutants.
#[derive(Clone, Debug)]
pub struct Site {
    /// The byte range in the file.
    pub range: Range<usize>,
    pub form: Form,
    /// The byte range of the enclosing function's body.
    pub function: Range<usize>,
    pub mutants: Vec<Mutant>,
}

/// A file's sites, outer ones before inner ones.
pub struct FileSites {
    pub sites: Vec<Site>,
    /// Modules declared under `#[cfg]`, such as tests: their names, or their files if they have a `#[path]`.
    pub cfg_modules: Vec<String>,
}

pub fn generate(file: &str, text: &str) -> Result<FileSites> {
    let parsed = syn::parse_file(text).with_context(|| format!("cannot parse {file}"))?;
    let mut finder = SiteFinder {
        file,
        text,
        names: Vec::new(),
        function: 0..0,
        planted_ranges: Vec::new(),
        sites: Vec::new(),
        not_product: Vec::new(),
    };
    finder.visit_file(&parsed);
    let SiteFinder { mut sites, not_product: cfg_modules, .. } = finder;
    // An empty site sorts before a site that starts at the same byte, because its text is inserted there first.
    sites.sort_by_key(|site| (site.range.start, !site.range.is_empty(), usize::MAX - site.range.end));
    number_duplicates(&mut sites);
    Ok(FileSites { sites, cfg_modules })
}

fn number_duplicates(sites: &mut [Site]) {
    let mut seen = BTreeMap::new();
    for mutant in sites.iter_mut().flat_map(|site| &mut site.mutants) {
        let count: &mut u32 = seen.entry(mutant.key.clone()).or_default();
        *count += 1;
        mutant.key.nth = *count;
    }
}

struct SiteFinder<'t> {
    file: &'t str,
    text: &'t str,
    /// The names of the enclosing modules, types and functions.
    names: Vec<String>,
    function: Range<usize>,
    /// Byte ranges that run only while a planted bug is enabled.
    planted_ranges: Vec<Range<usize>>,
    sites: Vec<Site>,
    not_product: Vec<String>,
}

impl SiteFinder<'_> {
    /// Records the parts of `expression` that run only under a planted bug. Call it before visiting those parts.
    fn record_planted_ranges(&mut self, expression: &Expr) {
        let needs_planted_bug =
            |text: &str| text.contains("planted!(") && !text.contains("!planted!(") && !text.starts_with('!');
        match expression {
            Expr::If(node) if needs_planted_bug(self.text(&node.cond)) => {
                self.planted_ranges.push(node.then_branch.span().byte_range());
            }
            Expr::Binary(node)
                if matches!(node.op, syn::BinOp::And(_)) && self.text(&node.left).starts_with("planted!(") =>
            {
                self.planted_ranges.push(node.right.span().byte_range());
            }
            Expr::Match(node) => {
                for arm in &node.arms {
                    if split_guard(arm).1.is_some_and(|guard| needs_planted_bug(self.text(guard))) {
                        self.planted_ranges.push(arm.body.span().byte_range());
                    }
                }
            }
            _ => {}
        }
    }

    fn text(&self, node: &impl Spanned) -> &str {
        &self.text[node.span().byte_range()]
    }

    fn mutant(&self, range: &Range<usize>, change: String, text: &str, replacement: String) -> Mutant {
        let key = Key {
            file: self.file.into(),
            function: self.names.join("::"),
            change,
            text: text.split_whitespace().collect::<Vec<_>>().join(" "),
            nth: 1,
        };
        let line = 1 + self.text[..range.start].matches('\n').count();
        Mutant { key, line, replacement }
    }

    fn add_site(&mut self, place: Range<usize>, form: Form, mutants: Vec<Mutant>) {
        let is_planted = self.planted_ranges.iter().any(|range| range.contains(&place.start));
        if !self.function.is_empty() && !is_planted && !mutants.is_empty() {
            self.sites.push(Site { range: place, form, function: self.function.clone(), mutants });
        }
    }

    /// Adds a site for `expression`. Each alternative is a description of the change and its replacement code.
    fn add_value_site(&mut self, expression: &Expr, alternatives: Vec<(String, String)>) {
        let range = expression.span().byte_range();
        let text = &self.text[range.clone()];
        let mutants = alternatives
            .into_iter()
            .map(|(change, replacement)| self.mutant(&range, change, text, replacement))
            .collect();
        self.add_site(range, Form::Value, mutants);
    }

    fn binary(&mut self, expression: &Expr, binary: &syn::ExprBinary) {
        if operators::binds(expression) {
            return;
        }
        let op = self.text(&binary.op);
        // Parenthesize the operands, because the new operator may have a different precedence.
        let left = self.text(&binary.left);
        let right = self.text(&binary.right);
        let alternatives = operators::replacements(&binary.op)
            .iter()
            .map(|other| (format!("replace {op} with {other}"), format!("({left}) {other} ({right})")))
            .collect();
        self.add_value_site(expression, alternatives);
    }

    fn condition(&mut self, condition: &Expr) {
        let covered = match condition {
            Expr::Binary(binary) => operators::is_comparison(&binary.op),
            Expr::Unary(unary) => matches!(unary.op, UnOp::Not(_)),
            _ => false,
        };
        if !covered && !operators::binds(condition) && !operators::is_macro(condition) {
            let replacement = format!("!({})", self.text(condition));
            self.add_value_site(condition, vec![("negate the condition".into(), replacement)]);
        }
    }

    fn arms(&mut self, matched: &syn::ExprMatch) {
        let catches_all = |arm: &syn::Arm| match &arm.pat {
            syn::Pat::Wild(_) => true,
            syn::Pat::Ident(ident) => ident.subpat.is_none() && starts_lower(&ident.ident.to_string()),
            _ => false,
        };
        let has_rest = matched.arms.iter().any(catches_all);
        for arm in &matched.arms {
            if has_cfg(&arm.attrs) {
                continue;
            }
            let (pattern, guard) = split_guard(arm);
            let pattern = pattern.span().byte_range();
            let deleted = has_rest && !catches_all(arm);
            let delete = |finder: &Self| {
                vec![finder.mutant(&pattern, "delete the arm".into(), &finder.text[pattern.clone()], String::new())]
            };
            match guard {
                Some(guard) if operators::is_macro(guard) || operators::binds(guard) => {}
                Some(guard) => {
                    if deleted {
                        let mutants = delete(self);
                        self.add_site(guard.span().byte_range(), Form::GuardedArm, mutants);
                    }
                    let fixed =
                        ["true", "false"].map(|value| (format!("replace the guard with {value}"), value.to_owned()));
                    self.add_value_site(guard, fixed.into());
                }
                None if deleted => {
                    let mutants = delete(self);
                    self.add_site(pattern.end..pattern.end, Form::Arm, mutants);
                }
                None => {}
            }
        }
    }

    /// Deletes each field of a struct expression that has a `..base`, so that the base supplies the value.
    fn fields(&mut self, expression: &Expr, node: &syn::ExprStruct) {
        if node.rest.is_none() {
            return;
        }
        let whole = expression.span().byte_range();
        let without = |field: &syn::FieldValue| {
            let range = field.span().byte_range();
            let after = self.text[range.end..].find(',').map_or(range.end, |comma| range.end + comma + 1);
            format!("{}{}", &self.text[whole.start..range.start], &self.text[after..whole.end])
        };
        let alternatives = node
            .fields
            .iter()
            .map(|field| (format!("delete the field {}", self.text(&field.member)), without(field)))
            .collect();
        self.add_value_site(expression, alternatives);
    }

    fn function(
        &mut self,
        attributes: &[Attribute],
        signature: &Signature,
        block: &Block,
        visit: impl FnOnce(&mut Self),
    ) {
        let skipped =
            signature.constness.is_some() || matches!(signature.safety, syn::Safety::Unsafe(_)) || is_test(attributes);
        if skipped || has_cfg(attributes) {
            return;
        }
        let outer = std::mem::replace(&mut self.function, block.span().byte_range());
        self.names.push(signature.ident.to_string());
        self.early_returns(signature, block);
        visit(self);
        self.names.pop();
        self.function = outer;
    }

    fn early_returns(&mut self, signature: &Signature, block: &Block) {
        let open = block.brace_token.span.open().byte_range().end;
        let body = self.text[open..block.span().byte_range().end - 1].trim();
        let makes_default = signature.ident == "default" && signature.inputs.is_empty();
        // Skip a value that the body already returns.
        let same = |value: &String| body == value || (body.is_empty() && value == "()");
        if makes_default || body == "true" || body == "false" {
            return;
        }
        let values = operators::return_values(&signature.output).into_iter().filter(|value| !same(value));
        let mutants = values.map(|value| self.mutant(&(open..open), format!("return {value}"), "", value)).collect();
        self.add_site(open..open, Form::Entry, mutants);
    }
}

/// Returns an arm's pattern, and its guard.
fn split_guard(arm: &syn::Arm) -> (&syn::Pat, Option<&Expr>) {
    match &arm.pat {
        syn::Pat::Guard(guarded) => (&guarded.pat, Some(&guarded.guard)),
        pattern => (pattern, None),
    }
}

/// Returns whether there is a `#[cfg]`: the code belongs to tests, or only to the native or the simulated build.
fn has_cfg(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| attribute.path().is_ident("cfg"))
}

/// Returns the value of a module's `#[path]` attribute.
fn path_attribute(attributes: &[Attribute]) -> Option<String> {
    let path_attr = attributes.iter().find(|attribute| attribute.path().is_ident("path"))?;
    match &path_attr.meta.require_name_value().ok()?.value {
        Expr::Lit(syn::ExprLit { lit: Lit::Str(file), .. }) => Some(file.value()),
        _ => None,
    }
}

fn is_test(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| attribute.path().segments.last().is_some_and(|last| last.ident == "test"))
}

fn starts_lower(name: &str) -> bool {
    name.starts_with(|c: char| c.is_lowercase() || c == '_')
}

impl<'t> Visit<'t> for SiteFinder<'_> {
    fn visit_item_fn(&mut self, item: &'t syn::ItemFn) {
        self.function(&item.attrs, &item.sig, &item.block, |finder| visit::visit_item_fn(finder, item));
    }

    fn visit_impl_item_fn(&mut self, item: &'t syn::ImplItemFn) {
        self.function(&item.attrs, &item.sig, &item.block, |finder| visit::visit_impl_item_fn(finder, item));
    }

    fn visit_trait_item_fn(&mut self, item: &'t syn::TraitItemFn) {
        if let Some(block) = &item.default {
            self.function(&item.attrs, &item.sig, block, |finder| visit::visit_trait_item_fn(finder, item));
        }
    }

    fn visit_item_impl(&mut self, item: &'t syn::ItemImpl) {
        let is_debug = item
            .trait_
            .as_ref()
            .is_some_and(|(path, _)| path.segments.last().is_some_and(|last| last.ident == "Debug"));
        if has_cfg(&item.attrs) || is_debug {
            return;
        }
        let name = match &*item.self_ty {
            syn::Type::Path(path) => path.path.segments.last().map(|last| last.ident.to_string()),
            _ => None,
        };
        let name = name.unwrap_or_else(|| self.text(&item.self_ty).to_owned());
        self.names.push(name);
        visit::visit_item_impl(self, item);
        self.names.pop();
    }

    fn visit_item_trait(&mut self, item: &'t syn::ItemTrait) {
        self.names.push(item.ident.to_string());
        visit::visit_item_trait(self, item);
        self.names.pop();
    }

    fn visit_item_mod(&mut self, item: &'t syn::ItemMod) {
        if has_cfg(&item.attrs) {
            self.not_product.push(path_attribute(&item.attrs).unwrap_or_else(|| item.ident.to_string()));
        } else if item.content.is_some() {
            self.names.push(item.ident.to_string());
            visit::visit_item_mod(self, item);
            self.names.pop();
        }
    }

    fn visit_stmt(&mut self, statement: &'t Stmt) {
        let attributes: &[Attribute] = match statement {
            Stmt::Local(local) => &local.attrs,
            Stmt::Macro(node) => &node.attrs,
            Stmt::Expr(expression, _) => attributes_of(expression),
            Stmt::Item(_) => &[],
        };
        if has_cfg(attributes) {
            return;
        }
        if operators::is_deletable(statement) {
            let range = statement.span().byte_range();
            let text = &self.text[range.clone()];
            let body = self.text[self.function.clone()].trim_matches(|c: char| "{}".contains(c) || c.is_whitespace());
            // No checker looks at metrics. Deleting a function's only statement would duplicate the early-return
            // mutant.
            if !text.contains("metrics") && body != text {
                let mutant = self.mutant(&range, "delete the statement".into(), text, String::new());
                self.add_site(range, Form::Statement, vec![mutant]);
            } else if text.contains("metrics") {
                return;
            }
        }
        visit::visit_stmt(self, statement);
    }

    fn visit_expr(&mut self, expression: &'t Expr) {
        if has_cfg(attributes_of(expression)) {
            return;
        }
        self.record_planted_ranges(expression);
        match expression {
            Expr::Binary(binary) => self.binary(expression, binary),
            Expr::Unary(unary) if operators::is_macro(&unary.expr) => {}
            Expr::Unary(unary) => {
                let op = match unary.op {
                    UnOp::Not(_) => Some("!"),
                    UnOp::Neg(_) => Some("-"),
                    _ => None,
                };
                if let Some(op) = op {
                    let operand = self.text(&unary.expr).to_owned();
                    self.add_value_site(expression, vec![(format!("delete {op}"), operand)]);
                }
            }
            Expr::If(node) => self.condition(&node.cond),
            Expr::While(node) => self.condition(&node.cond),
            Expr::Match(node) => self.arms(node),
            Expr::Struct(node) => self.fields(expression, node),
            Expr::Lit(syn::ExprLit { lit: Lit::Bool(value), .. }) => {
                let other = !value.value;
                self.add_value_site(
                    expression,
                    vec![(format!("replace {} with {other}", value.value), other.to_string())],
                );
            }
            _ => {}
        }
        visit::visit_expr(self, expression);
    }

    fn visit_arm(&mut self, arm: &'t syn::Arm) {
        if !has_cfg(&arm.attrs) {
            if let (_, Some(guard)) = split_guard(arm) {
                self.visit_expr(guard);
            }
            self.visit_expr(&arm.body);
        }
    }

    fn visit_field_value(&mut self, field: &'t syn::FieldValue) {
        if !has_cfg(&field.attrs) && field.colon_token.is_some() {
            visit::visit_field_value(self, field);
        }
    }

    /// Skips the length, which is a constant.
    fn visit_expr_repeat(&mut self, repeat: &'t syn::ExprRepeat) {
        self.visit_expr(&repeat.expr);
    }

    fn visit_expr_const(&mut self, _: &'t syn::ExprConst) {}
    fn visit_item_const(&mut self, _: &'t syn::ItemConst) {}
    fn visit_item_static(&mut self, _: &'t syn::ItemStatic) {}
    fn visit_impl_item_const(&mut self, _: &'t syn::ImplItemConst) {}
    fn visit_trait_item_const(&mut self, _: &'t syn::TraitItemConst) {}
    fn visit_variant(&mut self, _: &'t syn::Variant) {}
    fn visit_type(&mut self, _: &'t syn::Type) {}
    fn visit_generic_argument(&mut self, _: &'t syn::GenericArgument) {}
    fn visit_pat(&mut self, _: &'t syn::Pat) {}
    fn visit_attribute(&mut self, _: &'t Attribute) {}
    fn visit_macro(&mut self, _: &'t syn::Macro) {}
}

fn attributes_of(expression: &Expr) -> &[Attribute] {
    match expression {
        Expr::Assign(node) => &node.attrs,
        Expr::Await(node) => &node.attrs,
        Expr::Block(node) => &node.attrs,
        Expr::Call(node) => &node.attrs,
        Expr::ForLoop(node) => &node.attrs,
        Expr::If(node) => &node.attrs,
        Expr::Loop(node) => &node.attrs,
        Expr::Match(node) => &node.attrs,
        Expr::MethodCall(node) => &node.attrs,
        Expr::Return(node) => &node.attrs,
        Expr::Try(node) => &node.attrs,
        Expr::While(node) => &node.attrs,
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns each mutant of a function body as `change: original code`.
    fn changes(body: &str) -> Vec<String> {
        file_changes(&format!("fn f() -> impl Sized {{ {body} }}"))
    }

    fn file_changes(text: &str) -> Vec<String> {
        let sites = generate("a.rs", text).unwrap().sites;
        let mutants = sites.into_iter().flat_map(|site| site.mutants);
        mutants.map(|mutant| format!("{}: {}", mutant.key.change, mutant.key.text)).collect()
    }

    #[test]
    fn swapped_operators_parenthesize_their_operands() {
        assert_eq!(
            changes("a - b < c"),
            [
                "replace < with <=: a - b < c",
                "replace < with >: a - b < c",
                "replace < with ==: a - b < c",
                "replace - with +: a - b",
                "replace - with /: a - b",
            ]
        );
        let sites = generate("a.rs", "fn f() { let x = a - b + c; }").unwrap().sites;
        let replacement: Vec<_> = sites[1].mutants.iter().map(|mutant| mutant.replacement.as_str()).collect();
        assert_eq!(replacement, ["(a - b) - (c)", "(a - b) * (c)"]);
        assert_eq!(
            changes("x += 1; y"),
            ["delete the statement: x += 1;", "replace += with -=: x += 1", "replace += with *=: x += 1"]
        );
    }

    #[test]
    fn conditions_are_negated_once() {
        assert_eq!(changes("if ready() {}"), ["negate the condition: ready()"]);
        assert_eq!(changes("if a == b {}"), ["replace == with !=: a == b"]);
        assert_eq!(changes("while !a {}"), ["delete !: !a"]);
        assert_eq!(changes("if let Some(x) = a && x > 1 {}").len(), 3, "only the comparison");
        assert_eq!(
            changes("if a && !planted!(Bug) {}"),
            ["negate the condition: a && !planted!(Bug)", "replace && with ||: a && !planted!(Bug)"]
        );
    }

    #[test]
    fn arms_are_deleted_only_if_there_is_a_catch_all() {
        assert_eq!(
            changes("match a { A => 1, B if b => 2, _ => 3 }"),
            [
                "delete the arm: A",
                "delete the arm: B",
                "replace the guard with true: b",
                "replace the guard with false: b",
            ]
        );
        assert!(changes("match a { A => 1, B => 2 }").is_empty());
        assert_eq!(changes("match a { A if planted!(X) => 1, B => 2, other => 3 }"), ["delete the arm: B"]);
    }

    #[test]
    fn functions_return_early_and_a_lone_statement_is_not_deleted() {
        assert_eq!(file_changes("fn f(&self) -> bool { self.a }"), ["return true: ", "return false: "]);
        assert_eq!(file_changes("fn f() { g(); }"), ["return (): "]);
        assert_eq!(
            file_changes("fn f() { g(); h(); }"),
            ["return (): ", "delete the statement: g();", "delete the statement: h();"]
        );
        assert_eq!(file_changes("fn f() -> bool { true }"), ["replace true with false: true"]);
        assert!(file_changes("fn f() {}").is_empty());
    }

    #[test]
    fn struct_fields_fall_back_to_the_base() {
        assert_eq!(
            changes("let a = A { b: 1, c, ..d };")[..],
            ["delete the field b: A { b: 1, c, ..d }", "delete the field c: A { b: 1, c, ..d }"]
        );
        let sites = generate("a.rs", "fn f() { let a = A { b: 1, c, ..d }; }").unwrap().sites;
        let replacement: Vec<_> = sites[1].mutants.iter().map(|mutant| mutant.replacement.as_str()).collect();
        assert_eq!(replacement, ["A {  c, ..d }", "A { b: 1,  ..d }"]);
    }

    #[test]
    fn tests_constants_macros_and_metrics_are_not_mutated() {
        for text in [
            "#[cfg(test)] mod tests { fn f() -> bool { a == b } }",
            "#[test] fn f() { g(); h(); }",
            "#[cfg(madsim)] fn f() -> bool { a == b }",
            "const A: bool = 1 < 2;",
            "static A: bool = true;",
            "const fn f() -> bool { a == b }",
            "impl std::fmt::Debug for A { fn fmt(&self) -> bool { a } }",
            "fn f() -> impl Sized { #[cfg(madsim)] g(); }",
            "fn f() -> impl Sized { tracing::info!(a == b); sometimes!(Mark); }",
            "fn f() -> impl Sized { self.metrics.ended.inc(); context.metrics.late.set(a - b); }",
            "fn f() -> impl Sized { [0; A + 1] }",
            "fn f() -> impl Sized { let A { b: true, .. } = c else { return; }; }",
        ] {
            assert_eq!(file_changes(text), Vec::<String>::new(), "{text}");
        }
        let declared = "#[cfg(test)] mod testing; mod b; #[cfg(test)] #[path = \"a_tests.rs\"] mod tests;";
        assert_eq!(generate("a.rs", declared).unwrap().cfg_modules, ["testing", "a_tests.rs"]);
    }

    #[test]
    fn key_uses_function_and_ordinal_instead_of_line() {
        let sites =
            generate("a.rs", "impl A {\n fn f() -> impl Sized {\n  g(a == b);\n  h(a == b);\n  h(a\n  == b)\n }\n}")
                .unwrap()
                .sites;
        let mutants: Vec<_> = sites.iter().flat_map(|site| &site.mutants).filter(|m| m.key.text == "a == b").collect();
        let found: Vec<_> = mutants.iter().map(|m| (m.line, m.key.function.as_str(), m.key.nth)).collect();
        assert_eq!(found, [(3, "A::f", 1), (4, "A::f", 2), (5, "A::f", 3)]);
    }
}
