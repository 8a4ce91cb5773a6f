//! Templates: JSON in which every string is an expression.

use campanile_model::Json;
use campanile_model::json::Text;

use super::parse::{Expression, References};

#[derive(Clone, Debug)]
pub enum Template {
    /// A number, a boolean or null, as JSON.
    Literal(String),
    Expression(Box<Expression>),
    List(Vec<Template>),
    Object(Vec<(String, Template)>),
}

/// An expression that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TemplateError {
    /// The path of the expression within the template, such as `.lines[0]`.
    pub path: String,
    pub message: String,
}

impl Template {
    /// Parses a single expression.
    pub fn expression(text: &str) -> Result<Self, TemplateError> {
        let expression = Expression::parse(text).map_err(|message| TemplateError { path: String::new(), message })?;
        Ok(Self::Expression(Box::new(expression)))
    }

    pub fn parse(json: &Json) -> Result<Self, TemplateError> {
        Self::of(Text::from(json))
    }

    fn of(json: Text<'_>) -> Result<Self, TemplateError> {
        let within =
            |path: String, json| Self::of(json).map_err(|error| TemplateError { path: path + &error.path, ..error });
        if let Some(entries) = json.entries() {
            let fields = entries.into_iter().map(|(name, json)| Ok((name.clone(), within(format!(".{name}"), json)?)));
            return fields.collect::<Result<_, _>>().map(Self::Object);
        }
        if let Some(items) = json.items() {
            let items = items.into_iter().enumerate().map(|(index, json)| within(format!("[{index}]"), json));
            return items.collect::<Result<_, _>>().map(Self::List);
        }
        match serde_json::from_str::<String>(json.as_str()) {
            Ok(text) => Self::expression(&text),
            Err(_) => Ok(Self::Literal(json.as_str().to_owned())),
        }
    }

    /// Returns what the template's expressions read.
    pub fn references(&self) -> References {
        let mut all = References::default();
        for References { variables, steps, items, run_fields } in
            self.expressions().into_iter().map(|expression| expression.references.clone())
        {
            all.variables.extend(variables);
            all.steps.extend(steps);
            all.items.extend(items);
            all.run_fields.extend(run_fields);
        }
        all
    }

    /// Returns the expressions that look like text, such as `2026-03-01` or `3.10`, but give a number that is written
    /// differently.
    pub fn unquoted_texts(&self) -> Vec<&str> {
        let is_unquoted = |text: &&str| {
            let is_same =
                serde_json::from_str::<serde_json::Number>(text).is_ok_and(|number| number.to_string() == *text);
            text.starts_with(|c: char| c.is_ascii_digit())
                && text.chars().all(|c| c.is_ascii_hexdigit() || "-./x".contains(c))
                && !is_same
        };
        self.expressions().into_iter().map(|expression| expression.text.as_str()).filter(is_unquoted).collect()
    }

    fn expressions(&self) -> Vec<&Expression> {
        match self {
            Self::Literal(_) => Vec::new(),
            Self::Expression(expression) => vec![expression],
            Self::List(items) => items.iter().flat_map(Self::expressions).collect(),
            Self::Object(fields) => fields.iter().flat_map(|(_, field)| field.expressions()).collect(),
        }
    }

    /// Adds the template's expression, if it is a single one, to the description of a problem with its result.
    pub fn describe(&self, problem: &str) -> String {
        match self {
            Self::Expression(expression) => super::parse::describe(&expression.text, problem),
            _ => problem.to_owned(),
        }
    }
}
