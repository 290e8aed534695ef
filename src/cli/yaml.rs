//! YAML as events with line numbers, for the configuration file and for `revgate import`.
//!
//! The parser is saphyr-parser, because it is maintained, reports positions in the file, and has only one small
//! dependency. serde_yaml and its forks do not report positions.

use std::{collections::HashSet, fmt};

pub(super) use saphyr_parser::{Event, ScalarStyle};
use saphyr_parser::{Parser, ScanError, Span, StrInput, Tag};

/// Key whose value contributes the keys that the section does not have itself.
pub(super) const MERGE_KEY: &str = "<<";
pub(super) const SEVERAL_DOCUMENTS: &str = "a file with several YAML documents is not supported";
pub(super) const UNSUPPORTED_TAG: &str = "of the tags, only !!str, !!int, !!float and !!bool are supported";

/// Returns the numbers of the lines in which a bracket ends a list or a mapping, up to the first error.
pub(super) fn closing_bracket_lines(text: &str) -> HashSet<usize> {
    let events = Parser::new_from_str(text).map_while(Result::ok);
    let ends =
        events.filter(|(event, span)| matches!(event, Event::SequenceEnd | Event::MappingEnd) && !span.is_empty());
    ends.map(|(_, span)| span.start.line()).collect()
}

/// An error in a file, with the line number if it concerns a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FileError {
    pub(super) line: Option<usize>,
    pub(super) problem: String,
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(f, "line {line}: {}", self.problem),
            None => f.write_str(&self.problem),
        }
    }
}

pub(super) fn invalid<T>(line: usize, problem: impl Into<String>) -> Result<T, FileError> {
    Err(FileError { line: Some(line), problem: problem.into() })
}

/// The events of a text.
pub(super) struct Events<'text> {
    parser: Parser<'text, StrInput<'text>>,
    text: &'text str,
    /// Line and column of the end of the text.
    end: (usize, usize),
}

impl<'text> Events<'text> {
    pub(super) fn new(text: &'text str) -> Events<'text> {
        let last_line = text.rsplit('\n').next().unwrap_or_default();
        let end = (text.split('\n').count(), last_line.chars().count());
        Events { parser: Parser::new_from_str(text), text, end }
    }

    /// Returns the next event and its line.
    pub(super) fn next(&mut self) -> Result<(Event<'text>, usize), FileError> {
        match self.parser.next_event() {
            Some(Ok((mut event, span))) => {
                if let Event::Scalar(value, ScalarStyle::Literal | ScalarStyle::Folded, ..) = &mut event
                    && self.has_added_line_break(value, span)
                {
                    value.to_mut().pop();
                }
                Ok((event, span.start.line()))
            }
            Some(Err(error)) => invalid(faulty_line(&error, self.text), format!("is not YAML: {}", error.info())),
            None => Ok((Event::StreamEnd, 0)),
        }
    }

    /// Returns true if the parser has ended a block scalar with a line break that the text lacks. libyaml adds none.
    fn has_added_line_break(&self, value: &str, span: Span) -> bool {
        if (span.end.line(), span.end.col()) != self.end || span.end.col() == 0 || !value.ends_with('\n') {
            return false;
        }
        match value.trim_end_matches('\n') {
            // The span begins in the line of the indicator, whose break is no part of the value.
            "" => value.len() >= span.end.line() - span.start.line(),
            _ => span.end.col() >= span.start.col(),
        }
    }

    /// Returns the first event of the next document that is not empty, or `None` at the end.
    fn next_document(&mut self) -> Result<Option<(Event<'text>, usize)>, FileError> {
        loop {
            match self.next()? {
                (Event::StreamEnd, _) => return Ok(None),
                (Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd | Event::Nothing, _) => {}
                // The document is empty or contains only comments.
                (Event::Scalar(text, ScalarStyle::Plain, ..), _) if is_null(&text) => {}
                first => return Ok(Some(first)),
            }
        }
    }

    /// Advances into the mapping at the top of the text. Returns false if the text is empty.
    pub(super) fn begin(&mut self) -> Result<bool, FileError> {
        match self.next_document()? {
            None => Ok(false),
            Some((Event::MappingStart(..), _)) => Ok(true),
            Some((_, line)) => invalid(line, "expected lines of the form NAME: VALUE"),
        }
    }

    /// Fails if another document follows.
    pub(super) fn end(&mut self) -> Result<(), FileError> {
        match self.next_document()? {
            None => Ok(()),
            Some((_, line)) => invalid(line, SEVERAL_DOCUMENTS),
        }
    }
}

/// Returns the line of a syntax error. The parser notices a tab one line early, and a missing colon at the next name.
fn faulty_line(error: &ScanError, text: &str) -> usize {
    let lines = Vec::from_iter((1..).zip(text.lines()));
    let reported = error.marker().line().clamp(1, lines.len().max(1));
    let faulty = if error.info().contains("found a tab") {
        lines.iter().skip(reported - 1).find(|(_, line)| line.trim_start_matches(' ').starts_with('\t'))
    } else if error.info().starts_with("simple key expect") || error.info().starts_with("mapping values") {
        let has_content = |line: &str| !line.trim().is_empty() && !line.trim().starts_with('#');
        let is_stray = |line: &str| !line.contains(": ") && !line.ends_with(':') && !line.trim().starts_with('-');
        let latest = lines.iter().take(reported).rev().filter(|(_, line)| has_content(line));
        latest.take(2).find(|(_, line)| is_stray(line))
    } else {
        None
    };
    faulty.map_or(reported, |(number, _)| *number)
}

/// Adds a likely cause to a syntax error: a no-break space from a web page, or a comment as in JavaScript.
pub(super) fn with_likely_cause(mut error: FileError, text: &str) -> FileError {
    if let Some(index) = text.lines().position(|line| line.contains('\u{a0}')) {
        error.problem += &format!("; line {} contains a no-break space (U+00A0): replace it with a space", index + 1);
    } else if let Some(index) = text.lines().position(|line| line.trim_start().starts_with("//")) {
        error.problem += &format!("; line {} begins with //, but a comment begins with #", index + 1);
    }
    error
}

/// Returns true for a tag that does not change the text of a value.
pub(super) fn is_plain_type(tag: &Tag) -> bool {
    tag.is_yaml_core_schema() && matches!(tag.suffix.as_str(), "str" | "int" | "float" | "bool")
}

pub(super) fn is_null(text: &str) -> bool {
    matches!(text, "" | "~" | "null" | "Null" | "NULL")
}
