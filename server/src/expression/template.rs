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
        let (mut all, mut to_visit) = (References::default(), vec![self]);
        while let Some(template) = to_visit.pop() {
            match template {
                Self::Literal(_) => {}
                Self::Expression(expression) => {
                    all.variables.extend(&expression.references.variables);
                    all.steps.extend(expression.references.steps.iter().cloned());
                }
                Self::List(items) => to_visit.extend(items),
                Self::Object(fields) => to_visit.extend(fields.iter().map(|(_, field)| field)),
            }
        }
        all
    }

    /// Adds the template's expression, if it is a single one, to the description of a problem with its result.
    pub fn describe(&self, problem: &str) -> String {
        match self {
            Self::Expression(expression) => super::parse::describe(&expression.text, problem),
            _ => problem.to_owned(),
        }
    }
}
