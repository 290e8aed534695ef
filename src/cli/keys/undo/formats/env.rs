//! Reads `.env` files: lines of the form `NAME=VALUE`, with optional quotes, comments and `export`.
//!
//! Variables in values stay text. The libraries for this format replace them, also with those of the process. Errors
//! never show a value, because such files contain secrets.

use std::collections::HashMap;

use crate::{
    base::input::tree::{Field, FileError, Node, invalid},
    cli::output,
};

const BLANKS: [char; 2] = [' ', '\t'];

/// Parses the variables of a text.
pub(super) fn parse(text: &str) -> Result<Vec<Field>, FileError> {
    let (mut fields, mut first_variable) = (Vec::new(), None);
    let mut lines = (1..).zip(text.split('\n'));
    while let Some((line, content)) = lines.next() {
        let content = content.trim_start_matches(BLANKS);
        if content.trim().is_empty() || content.starts_with('#') {
            continue;
        }
        let Some((name, rest)) = content.split_once('=') else {
            return invalid(
                line,
                "expected NAME=VALUE: a comment begins with #, and a value of several lines needs quotes",
            );
        };
        let name = checked_name(name, line)?;
        let written = rest.trim_start_matches(BLANKS);
        let value = match written.split_at_checked(1) {
            Some((quote @ ("\"" | "'"), rest)) => quoted(rest, quote, line, &mut lines)?,
            _ if written.starts_with(['`', '“', '„', '‘']) => {
                return invalid(line, "the value has unusual quotes: replace them with \" or ', or add those");
            }
            // The name would be a part of a secret.
            _ if rest == "=" => {
                return invalid(line, "this is the end of a base64 value: put the whole value in quotes");
            }
            _ => without_comment(rest).to_owned(),
        };
        if !written.starts_with('\'') && has_variable(&value) {
            first_variable.get_or_insert(line);
        }
        fields.push(Field { name: name.to_owned(), line, value: Node::Text(value) });
    }
    if let Some(line) = first_variable {
        output::warn(format!("line {line}: variables such as ${{NAME}} are not replaced, and stay text"));
    }
    Ok(last_of_each_name(fields))
}

/// Lets the last value of a name win, as shells do.
fn last_of_each_name(mut fields: Vec<Field>) -> Vec<Field> {
    let last_lines: HashMap<String, usize> = fields.iter().map(|field| (field.name.clone(), field.line)).collect();
    let replaced = Vec::from_iter(fields.extract_if(.., |field| last_lines[&field.name] != field.line));
    if let Some(Field { name, line, .. }) = replaced.first() {
        let others = if replaced.len() > 1 { format!(", like {} more", replaced.len() - 1) } else { String::new() };
        output::warn(format!("line {}: {name} replaces its value of line {line}{others}", last_lines[name]));
    }
    fields
}

fn has_variable(value: &str) -> bool {
    let begins_variable = |next: char| next.is_ascii_alphabetic() || "_{(".contains(next);
    value.split('$').skip(1).any(|rest| rest.starts_with(begins_variable))
}

fn checked_name(written: &str, line: usize) -> Result<&str, FileError> {
    let name = written.trim_end_matches(BLANKS);
    let name = name.strip_prefix("export").filter(|rest| rest.starts_with(BLANKS)).unwrap_or(name);
    let name = name.trim_start_matches(BLANKS);
    match name.chars().find(|character| !character.is_alphanumeric() && !"_-./:".contains(*character)) {
        _ if name.is_empty() => invalid(line, "the name before = is missing"),
        Some(other) => invalid(line, format!("the name contains {other:?}: use letters, digits and _ - . / :")),
        None => Ok(name),
    }
}

/// Returns a value without quotes. A comment needs a blank before it, so that `COLOR=#fff` has a value.
fn without_comment(text: &str) -> &str {
    let comment = text.match_indices('#').map(|(at, _)| at).find(|at| text[..*at].ends_with(BLANKS));
    text[..comment.unwrap_or(text.len())].trim_matches(BLANKS)
}

/// Reads a value up to its closing quote, which may be in a later line. Only double quotes have escapes.
fn quoted<'t>(
    rest: &'t str,
    quote: &str,
    line: usize,
    lines: &mut impl Iterator<Item = (usize, &'t str)>,
) -> Result<String, FileError> {
    let (mut value, mut characters) = (String::new(), rest.chars().peekable());
    loop {
        match characters.next() {
            Some(character) if quote.starts_with(character) => break,
            Some('\\') if quote == "\"" => value.push(match characters.next_if(|next| "nrt\"\\$".contains(*next)) {
                Some('n') => '\n',
                Some('r') => '\r',
                Some('t') => '\t',
                escaped => escaped.unwrap_or('\\'),
            }),
            Some(character) => value.push(character),
            None => {
                let Some((_, next)) = lines.next() else { return invalid(line, format!("the {quote} is not closed")) };
                value.push('\n');
                characters = next.chars().peekable();
            }
        }
    }
    match characters.find(|character| !BLANKS.contains(character)) {
        None | Some('#') => Ok(value),
        Some(_) => invalid(line, format!("text follows the closing {quote} of this value: check its quotes")),
    }
}
