//! Parser of the configuration file: YAML with the names of flags as keys, as in etcd.
//!
//! Returns a flat list of keys with their values and line numbers, without interpreting them. Keys in a section such as
//! etcd's `client-transport-security:` get its name as a prefix. YAML features that flags cannot express (anchors,
//! tags, nested lists) fail with the line number.
//!
//! The parser is saphyr-parser, because it is maintained, reports positions in the file, and has only one small
//! dependency. serde_yaml and its forks do not report positions.

use saphyr_parser::{Event, Parser, ScalarStyle, Span};

/// A key of the file and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    /// Key as written, or `section/key` for a key in a section.
    pub(super) key: String,
    /// Value as text; the items of a list are joined with commas. `None` if the value is empty, which means the
    /// default.
    pub(super) value: Option<String>,
    /// Line number, from 1.
    pub(super) line: usize,
}

/// An error in the file, with the line number if it concerns a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FileError {
    pub(super) line: Option<usize>,
    pub(super) problem: String,
}

pub(super) fn invalid<T>(line: usize, problem: impl Into<String>) -> Result<T, FileError> {
    Err(FileError { line: Some(line), problem: problem.into() })
}

/// Parses the text of a file.
pub(super) fn parse(text: &str) -> Result<Vec<Entry>, FileError> {
    let lines = text.lines().count().max(1);
    let mut reader = Reader { parser: Parser::new_from_str(text), lines, entries: Vec::new() };
    reader.document().map_err(|error| with_likely_cause(error, text))?;
    Ok(reader.entries)
}

/// Adds a likely cause to a syntax error: a no-break space from a web page, or a comment as in JavaScript.
fn with_likely_cause(mut error: FileError, text: &str) -> FileError {
    if let Some(index) = text.lines().position(|line| line.contains('\u{a0}')) {
        error.problem += &format!("; line {} contains a no-break space (U+00A0): replace it with a space", index + 1);
    } else if let Some(index) = text.lines().position(|line| line.trim_start().starts_with("//")) {
        error.problem += &format!("; line {} begins with //, but a comment begins with #", index + 1);
    }
    error
}

struct Reader<'text, Input: saphyr_parser::Input> {
    parser: Parser<'text, Input>,
    /// Number of lines in the text. Errors at the end of the text are reported for the last line.
    lines: usize,
    entries: Vec<Entry>,
}

impl<'text, Input: saphyr_parser::Input> Reader<'text, Input> {
    /// Returns the next event of the parser and its line.
    fn next(&mut self) -> Result<(Event<'text>, usize), FileError> {
        match self.parser.next_event() {
            Some(Ok((event, Span { start, .. }))) => Ok((event, start.line())),
            Some(Err(error)) => {
                invalid(error.marker().line().min(self.lines), format!("is not YAML: {}", error.info()))
            }
            None => Ok((Event::StreamEnd, 0)),
        }
    }

    fn document(&mut self) -> Result<(), FileError> {
        let mut documents = 0;
        loop {
            match self.next()? {
                (Event::StreamEnd, _) => return Ok(()),
                (Event::DocumentStart(_), line) => {
                    documents += 1;
                    if documents > 1 {
                        return invalid(line, "a file with several YAML documents is not supported");
                    }
                }
                (Event::MappingStart(0, None), _) => self.mapping("")?,
                // The file is empty or contains only comments.
                (Event::Scalar(text, ScalarStyle::Plain, 0, None), _) if is_null(&text) => {}
                (Event::StreamStart | Event::DocumentEnd | Event::Nothing, _) => {}
                (_, line) => return invalid(line, "expected lines of the form NAME: VALUE"),
            }
        }
    }

    /// Reads keys and values up to the end of the mapping. `section` is the prefix of each key.
    fn mapping(&mut self, section: &str) -> Result<(), FileError> {
        loop {
            let (key, line) = match self.next()? {
                (Event::MappingEnd, _) => return Ok(()),
                (Event::Scalar(key, _, 0, None), line) => (format!("{section}{key}"), line),
                (_, line) => return invalid(line, "expected a key that is a plain name"),
            };
            let value = match self.next()? {
                (Event::Scalar(text, ScalarStyle::Plain, 0, None), _) if is_null(&text) => None,
                (Event::Scalar(text, _, 0, None), _) => Some(text.into_owned()),
                (Event::SequenceStart(0, None), _) => Some(self.sequence(&key)?),
                (Event::MappingStart(0, None), line) if section.is_empty() => {
                    self.entries.push(Entry { key: key.clone(), value: None, line });
                    self.mapping(&format!("{key}/"))?;
                    continue;
                }
                (Event::MappingStart(..), line) => {
                    return invalid(line, format!("{key}: a section cannot contain another section"));
                }
                (_, line) => return invalid(line, format!("{key}: anchors, aliases and tags are not supported")),
            };
            self.entries.push(Entry { key, value, line });
        }
    }

    /// Reads a list and joins its items with commas.
    fn sequence(&mut self, key: &str) -> Result<String, FileError> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd, _) => return Ok(items.join(",")),
                (Event::Scalar(text, _, 0, None), _) => items.push(text.into_owned()),
                (_, line) => return invalid(line, format!("{key}: the items of a list must be plain values")),
            }
        }
    }
}

fn is_null(text: &str) -> bool {
    matches!(text, "" | "~" | "null" | "Null" | "NULL")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(key: &str, value: Option<&str>, line: usize) -> Entry {
        Entry { key: key.into(), value: value.map(str::to_owned), line }
    }

    #[test]
    fn returns_each_key_with_its_text_and_line() {
        let text = "# a comment\nname: a # another\n\nquota-backend-bytes: 8589934592\ncors: \"*\"\n\
                    log-outputs: [stderr, '/var/log/x']\nhost-whitelist:\n- a.example\n- b.example\n\
                    wal-dir:\ninitial-cluster: ~\nempty: ''\nclient-transport-security:\n  cert-file: c.pem\n  key-file: k.pem\n";
        let expected = [
            entry("name", Some("a"), 2),
            entry("quota-backend-bytes", Some("8589934592"), 4),
            entry("cors", Some("*"), 5),
            entry("log-outputs", Some("stderr,/var/log/x"), 6),
            entry("host-whitelist", Some("a.example,b.example"), 7),
            entry("wal-dir", None, 10),
            entry("initial-cluster", None, 11),
            entry("empty", Some(""), 12),
            entry("client-transport-security", None, 14),
            entry("client-transport-security/cert-file", Some("c.pem"), 14),
            entry("client-transport-security/key-file", Some("k.pem"), 15),
        ];
        assert_eq!(parse(text).expect("YAML"), expected);
        for nothing in ["", "# only this\n", "---\n", "---\n...\n", "{}"] {
            assert_eq!(parse(nothing), Ok(Vec::new()), "{nothing:?}");
        }
    }

    #[test]
    fn rejects_unsupported_yaml_with_the_line() {
        for (text, line, problem) in [
            ("name: a\nname", 2, "is not YAML"),
            ("name: a\n b: c", 2, "is not YAML"),
            ("just words", 1, "NAME: VALUE"),
            ("name:\u{a0}a", 1, "line 1 contains a no-break space"),
            ("// note", 1, "a comment begins with #"),
            ("- name", 1, "NAME: VALUE"),
            ("name: a\n---\nname: b", 2, "several YAML documents"),
            ("name: &anchor a", 1, "anchors"),
            ("a: 1\nname: *anchor", 2, "anchor"),
            ("name: !!binary aGk=", 1, "tags"),
            ("cors:\n- [a]", 2, "plain values"),
            ("a:\n  b:\n    c: d", 3, "cannot contain another section"),
            ("[a]: b", 1, "plain name"),
        ] {
            let error = parse(text).expect_err(text);
            assert!(error.line == Some(line) && error.problem.contains(problem), "{text:?}: {error:?}");
        }
    }
}
