//! The content of a file of settings: named values, each with its line.

use std::{collections::HashMap, fmt};

/// Maximum depth of nested objects and lists.
const DEPTH_MAX: usize = 64;

/// A value in a file.
#[derive(Clone, Debug)]
pub(crate) enum Node {
    Null,
    Text(String),
    /// A number or a boolean, as it is written. The text is valid JSON.
    Literal(String),
    List(Vec<Node>),
    Object(Vec<Field>),
}

/// A named value.
#[derive(Clone, Debug)]
pub(crate) struct Field {
    pub(crate) name: String,
    /// Line number, from 1.
    pub(crate) line: usize,
    pub(crate) value: Node,
}

/// An error in a file, with the line number if it concerns a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FileError {
    pub(crate) line: Option<usize>,
    pub(crate) problem: String,
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(f, "line {line}: {}", self.problem),
            None => f.write_str(&self.problem),
        }
    }
}

pub(crate) fn invalid<T>(line: usize, problem: impl Into<String>) -> Result<T, FileError> {
    Err(FileError { line: Some(line), problem: problem.into() })
}

pub(crate) fn check_depth(depth: usize, line: usize) -> Result<(), FileError> {
    if depth > DEPTH_MAX { invalid(line, format!("at most {DEPTH_MAX} levels are allowed")) } else { Ok(()) }
}

/// Fails at the first name that has occurred before. Each name comes with its line.
pub(crate) fn check_unique<'n>(names: impl Iterator<Item = (&'n [u8], usize)>) -> Result<(), FileError> {
    let mut lines = HashMap::new();
    for (name, line) in names {
        if let Some(first) = lines.insert(name, line) {
            let name = String::from_utf8_lossy(name).escape_debug().to_string();
            return invalid(line, format!("{name} repeats the name in line {first}: remove one of them"));
        }
    }
    Ok(())
}

/// Fails if two fields of an object have the same name.
pub(crate) fn check_fields(fields: &[Field]) -> Result<(), FileError> {
    check_unique(fields.iter().map(|field| (field.name.as_bytes(), field.line)))
}
