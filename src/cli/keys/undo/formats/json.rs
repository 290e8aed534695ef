//! Reads JSON with the line of each name and the text of each number. A repeated name is an error.

use jsonc_parser::{CollectOptions, ParseOptions, ast::Value, common::Ranged as _};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::{
    base::input::tree::{Field, FileError, Node, check_depth, check_fields, invalid},
    cli::output::terminal,
};

/// JSON with comments and trailing commas, as editors and .NET accept it.
const SYNTAX: ParseOptions = ParseOptions {
    allow_comments: true,
    allow_trailing_commas: true,
    allow_bare_decimal_point_numbers: false,
    allow_extended_string_escapes: false,
    allow_hexadecimal_numbers: false,
    allow_loose_object_property_names: false,
    allow_missing_commas: false,
    allow_non_finite_numbers: false,
    allow_single_quoted_strings: false,
    allow_unary_plus_numbers: false,
};

/// Parses an object of names and values.
pub(super) fn parse(text: &str) -> Result<Vec<Field>, FileError> {
    match tree(text)? {
        Node::Object(fields) => Ok(fields),
        _ => {
            Err(FileError { line: None, problem: r#"expected an object such as {"port":5432}: check --format"#.into() })
        }
    }
}

/// Parses any value. A text without one gives null.
pub(super) fn tree(text: &str) -> Result<Node, FileError> {
    match jsonc_parser::parse_to_ast(text, &CollectOptions::default(), &SYNTAX) {
        Ok(parsed) => parsed.value.map_or(Ok(Node::Null), |root| node(root, &mut Lines::new(text), 0)),
        Err(error) => invalid(error.line_display(), format!("is not JSON: {}", error.kind())),
    }
}

fn node(value: Value<'_>, lines: &mut Lines<'_>, depth: usize) -> Result<Node, FileError> {
    check_depth(depth, lines.at(value.start()))?;
    Ok(match value {
        Value::Object(object) => {
            let mut fields = Vec::new();
            for property in object.properties {
                let line = lines.at(property.name.start());
                let value = node(property.value, lines, depth + 1)?;
                fields.push(Field { name: property.name.into_string(), line, value });
            }
            check_fields(&fields)?;
            Node::Object(fields)
        }
        Value::Array(array) => {
            Node::List(array.elements.into_iter().map(|item| node(item, lines, depth + 1)).collect::<Result<_, _>>()?)
        }
        Value::StringLit(text) => Node::Text(text.value.into_owned()),
        Value::NumberLit(number) => Node::Literal(number.value.to_owned()),
        Value::BooleanLit(boolean) => Node::Literal(boolean.value.to_string()),
        Value::NullKeyword(_) => Node::Null,
    })
}

/// Parses a value of plain JSON that begins at `line`.
pub(super) fn typed<'t, T: Deserialize<'t>>(json: &'t str, line: usize) -> Result<T, FileError> {
    serde_json::from_str(json)
        .or_else(|error| invalid(line + error.line().saturating_sub(1), cause_without_value(&error)))
}

/// Finds the lines of the values of a text, in the order of the text.
pub(super) struct Lines<'t> {
    text: &'t str,
    offset: usize,
    line: usize,
}

impl<'t> Lines<'t> {
    pub(super) fn new(text: &'t str) -> Lines<'t> {
        Lines { text, offset: 0, line: 1 }
    }

    /// Returns the line of a value that is a slice of the text.
    pub(super) fn of(&mut self, value: &RawValue) -> usize {
        self.at(value.get().as_ptr().addr() - self.text.as_ptr().addr())
    }

    fn at(&mut self, offset: usize) -> usize {
        self.line += self.text[self.offset..offset].matches('\n').count();
        self.offset = offset;
        self.line
    }
}

/// Like [`cause`], but does not quote a value, which may be a secret.
fn cause_without_value(error: &serde_json::Error) -> String {
    let cause = cause(error);
    match cause.rsplit_once(", expected ") {
        Some((found, expected)) if found.starts_with("invalid ") => format!("expected {expected}"),
        _ => cause,
    }
}

/// Returns the message of an error without its position and without a list of fields.
pub(super) fn cause(error: &serde_json::Error) -> String {
    let message = error.to_string();
    let cause = message.rsplit_once(" at line ").map_or(&*message, |(cause, _)| cause);
    terminal::line(cause.split_once(", expected one of").map_or(cause, |(cause, _)| cause))
}
