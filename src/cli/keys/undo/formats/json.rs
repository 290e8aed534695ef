//! Reads JSON with the line of each name and the text of each number. A repeated name is an error.

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, Visitor},
};
use serde_json::value::RawValue;

use super::json_comments;
use crate::{
    cli::output::terminal,
    input::tree::{Field, FileError, Node, check_depth, check_fields, invalid},
};

/// Parses an object of names and values. It may have comments and trailing commas.
pub(super) fn parse(text: &str) -> Result<Vec<Field>, FileError> {
    let text = &json_comments::remove(text)?;
    let mut lines = Lines::new(text);
    let root: &RawValue = document(text)?;
    let line = lines.of(root);
    match node(root, &mut lines, 0)? {
        Node::Object(fields) => Ok(fields),
        _ => invalid(line, r#"expected an object such as {"port":5432}: check --format"#),
    }
}

/// Parses a whole text.
pub(super) fn document<'t, T: Deserialize<'t>>(text: &'t str) -> Result<T, FileError> {
    serde_json::from_str(text).map_err(|error| explain(&error, text))
}

/// Returns the line of an error in a text, and the mistake that people usually make there.
pub(super) fn explain(error: &serde_json::Error, text: &str) -> FileError {
    let line_start: usize = text.split_inclusive('\n').take(error.line().saturating_sub(1)).map(str::len).sum();
    let offset = line_start + error.column().saturating_sub(1);
    let (mut before, rest) = text.split_at_checked(offset).unwrap_or((text.trim_end(), ""));
    let problem = match rest.chars().next() {
        _ if error.is_data() => format!("{}: check --format", cause_without_value(error)),
        _ if error.is_eof() => format!("{}: the file is cut short, or lacks a bracket or a quote", cause(error)),
        Some('}' | ']') if before.trim_end().ends_with(',') => {
            before = before.trim_end();
            "this comma must not stand before a closing bracket: remove it".into()
        }
        Some('/' | '#') => "only settings may have comments, which begin with // or /*: remove this one".into(),
        Some('`') => "the line belongs to Markdown: remove it".into(),
        Some(other) if !other.is_ascii() => format!("{}, but found {other:?}", cause(error)),
        _ => format!("{}: correct the JSON", cause(error)),
    };
    FileError { line: Some(before.matches('\n').count() + 1), problem }
}

/// Parses a value that begins at `line`.
pub(super) fn part<'t, T: Deserialize<'t>>(json: &'t RawValue, line: usize) -> Result<T, FileError> {
    serde_json::from_str(json.get())
        .or_else(|error| invalid(line + error.line().saturating_sub(1), cause_without_value(&error)))
}

fn node(json: &RawValue, lines: &mut Lines<'_>, depth: usize) -> Result<Node, FileError> {
    let line = lines.of(json);
    check_depth(depth, line)?;
    Ok(match json.get().as_bytes().first() {
        Some(b'{') => {
            let mut fields = Vec::new();
            for (name, value) in part::<Pairs<'_>>(json, line)?.0 {
                let line = lines.of(name);
                fields.push(Field { name: part(name, line)?, line, value: node(value, lines, depth + 1)? });
            }
            check_fields(&fields)?;
            Node::Object(fields)
        }
        Some(b'[') => {
            let items: Vec<&RawValue> = part(json, line)?;
            Node::List(items.into_iter().map(|item| node(item, lines, depth + 1)).collect::<Result<_, _>>()?)
        }
        Some(b'"') => Node::Text(part(json, line)?),
        Some(b'n') => Node::Null,
        _ => Node::Literal(json.get().to_owned()),
    })
}

/// Finds the lines of the values of a text, in the order of the text.
pub(super) struct Lines<'t> {
    rest: &'t str,
    line: usize,
}

impl<'t> Lines<'t> {
    pub(super) fn new(text: &'t str) -> Lines<'t> {
        Lines { rest: text, line: 1 }
    }

    pub(super) fn of(&mut self, value: &RawValue) -> usize {
        let (before, rest) = self.rest.split_at(value.get().as_ptr().addr() - self.rest.as_ptr().addr());
        (self.rest, self.line) = (rest, self.line + before.matches('\n').count());
        self.line
    }
}

/// The names and values of an object. A map would drop repeated names.
struct Pairs<'t>(Vec<(&'t RawValue, &'t RawValue)>);

impl<'t> Deserialize<'t> for Pairs<'t> {
    fn deserialize<D: Deserializer<'t>>(deserializer: D) -> Result<Pairs<'t>, D::Error> {
        deserializer.deserialize_map(Pairs(Vec::new()))
    }
}

impl<'t> Visitor<'t> for Pairs<'t> {
    type Value = Pairs<'t>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'t>>(mut self, mut map: A) -> Result<Pairs<'t>, A::Error> {
        while let Some(pair) = map.next_entry()? {
            self.0.push(pair);
        }
        Ok(self)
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
