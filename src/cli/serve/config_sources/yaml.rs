//! Parser of the configuration file: YAML with the names of flags as keys, as in etcd.
//!
//! Returns a flat list of keys with their values and line numbers, without interpreting them. Keys in a section such as
//! etcd's `client-transport-security:` get its name as a prefix. Aliases and merge keys are
//! resolved. Features that flags cannot express, such as nested lists, fail with the line number.

use std::{collections::HashMap, rc::Rc};

use crate::cli::yaml::{
    Event, Events, MERGE_KEY, ScalarStyle, UNSUPPORTED_TAG, is_null, is_plain_type, with_likely_cause,
};
pub(super) use crate::cli::yaml::{FileError, invalid};

/// Maximum depth of nested sections and lists.
const YAML_DEPTH_MAX: usize = 8;
/// Maximum number of keys after aliases are resolved. Aliases can multiply them.
const ENTRIES_MAX: usize = 2_000;
/// Maximum size of a value after aliases are resolved, in bytes.
const YAML_VALUE_BYTES_MAX: usize = 1024 * 1024;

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

/// Parses the text of a file.
pub(super) fn parse(text: &str) -> Result<Vec<Entry>, FileError> {
    let mut reader = Reader { events: Events::new(text), anchors: HashMap::new() };
    reader.document().map_err(|error| with_likely_cause(error, text))
}

struct Reader<'text> {
    events: Events<'text>,
    anchors: HashMap<usize, Rc<Node>>,
}

/// The value of a key.
enum Node {
    Text(Option<String>),
    List(Vec<Rc<Node>>),
    /// The entries of a section and of the sections in it.
    Section(Vec<Entry>),
}

impl<'text> Reader<'text> {
    fn document(&mut self) -> Result<Vec<Entry>, FileError> {
        let entries = if self.events.begin()? { self.section(0)? } else { Vec::new() };
        self.events.end()?;
        Ok(entries)
    }

    /// Reads the value that begins with `event`.
    fn node(&mut self, (event, line): (Event<'text>, usize), depth: usize) -> Result<Rc<Node>, FileError> {
        let (anchor, node) = match event {
            _ if depth > YAML_DEPTH_MAX => {
                return invalid(line, format!("at most {YAML_DEPTH_MAX} levels are allowed"));
            }
            Event::Alias(anchor) => {
                return self
                    .anchors
                    .get(&anchor)
                    .cloned()
                    .map_or_else(|| invalid(line, "an anchor contains itself"), Ok);
            }
            Event::Scalar(.., Some(tag)) if !is_plain_type(&tag) => return invalid(line, UNSUPPORTED_TAG),
            Event::Scalar(text, ScalarStyle::Plain, anchor, None) if is_null(&text) => (anchor, Node::Text(None)),
            // The line break at the end of a block is not part of the value.
            Event::Scalar(text, ScalarStyle::Folded | ScalarStyle::Literal, anchor, _) => {
                (anchor, Node::Text(Some(text.trim_end_matches('\n').to_owned())))
            }
            Event::Scalar(text, _, anchor, _) => (anchor, Node::Text(Some(text.into_owned()))),
            Event::SequenceStart(anchor, _) => (anchor, Node::List(self.list(depth)?)),
            Event::MappingStart(anchor, _) => (anchor, Node::Section(self.section(depth)?)),
            _ => return invalid(line, "expected a value"),
        };
        let node = Rc::new(node);
        self.anchors.insert(anchor, Rc::clone(&node));
        Ok(node)
    }

    /// Reads keys and values up to the end of a mapping.
    fn section(&mut self, depth: usize) -> Result<Vec<Entry>, FileError> {
        let (mut entries, mut merged) = (Vec::new(), Vec::new());
        loop {
            let (key, line) = match self.events.next()? {
                (Event::MappingEnd, _) => break,
                (Event::Scalar(key, _, 0, None), line) => (key.into_owned(), line),
                (_, line) => return invalid(line, "expected a key that is a plain name"),
            };
            let first = self.events.next()?;
            let node = self.node(first, depth + 1)?;
            match &*node {
                Node::Section(inner) if key == MERGE_KEY => merged.extend_from_slice(inner),
                Node::List(items) if key == MERGE_KEY => {
                    for item in items {
                        let Node::Section(inner) = &**item else { return invalid(line, "<<: expected sections") };
                        merged.extend(inner.iter().take((ENTRIES_MAX + 1).saturating_sub(merged.len())).cloned());
                    }
                }
                Node::Section(inner) => {
                    entries.push(Entry { key: key.clone(), value: None, line });
                    entries.extend(
                        inner.iter().map(|entry| Entry { key: format!("{key}/{}", entry.key), ..entry.clone() }),
                    );
                }
                Node::List(items) => entries.push(Entry { value: Some(joined(&key, items, line)?), key, line }),
                Node::Text(value) => entries.push(Entry { key, value: value.clone(), line }),
            }
            if entries.len() + merged.len() > ENTRIES_MAX {
                return invalid(line, format!("at most {ENTRIES_MAX} keys are allowed"));
            }
        }
        for entry in merged {
            if entries.iter().all(|own| own.key != entry.key) {
                entries.push(entry);
            }
        }
        Ok(entries)
    }

    fn list(&mut self, depth: usize) -> Result<Vec<Rc<Node>>, FileError> {
        let mut items = Vec::new();
        loop {
            match self.events.next()? {
                (Event::SequenceEnd, _) => return Ok(items),
                first => items.push(self.node(first, depth + 1)?),
            }
        }
    }
}

/// Joins the items of a list with commas.
fn joined(key: &str, items: &[Rc<Node>], line: usize) -> Result<String, FileError> {
    let (mut texts, mut bytes) = (Vec::new(), 0);
    for item in items {
        let Node::Text(text) = &**item else {
            return invalid(line, format!("{key}: the items of a list must be plain values"));
        };
        texts.extend(text.as_deref());
        bytes += text.as_ref().map_or(0, String::len);
    }
    if bytes > YAML_VALUE_BYTES_MAX {
        invalid(line, format!("{key}: the list is too long"))
    } else {
        Ok(texts.join(","))
    }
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
            entry("client-transport-security", None, 13),
            entry("client-transport-security/cert-file", Some("c.pem"), 14),
            entry("client-transport-security/key-file", Some("k.pem"), 15),
        ];
        assert_eq!(parse(text).expect("YAML"), expected);
        for nothing in ["", "# only this\n", "---\n", "---\n...\n", "{}"] {
            assert_eq!(parse(nothing), Ok(Vec::new()), "{nothing:?}");
        }
    }

    #[test]
    fn resolves_aliases_and_merge_keys() {
        let text =
            "a: &tls\n  cert: &path c.pem\n  key: k.pem\nb:\n  <<: *tls\n  key: *path\nc: !!str 1\nd: >\n  x\n---\n";
        let entries = parse(text).expect("YAML");
        let pairs: Vec<_> = entries.iter().filter_map(|entry| Some((&*entry.key, entry.value.as_deref()?))).collect();
        let expected =
            [("a/cert", "c.pem"), ("a/key", "k.pem"), ("b/key", "c.pem"), ("b/cert", "c.pem"), ("c", "1"), ("d", "x")];
        assert_eq!(pairs, expected);
    }

    #[test]
    fn refuses_aliases_that_multiply_without_bound() {
        let level = |n: usize| format!("k{}: &a{0} {{x: *a{n}, y: *a{n}}}\n", n + 1);
        let text = "k0: &a0 v\n".to_owned() + &(0..64).map(level).collect::<String>();
        assert!(parse(&text).expect_err("too many keys").problem.contains("at most 2000 keys"));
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
            ("name: a\n---\nname: b", 3, "several YAML documents"),
            ("a: &a [*a]", 1, "contains itself"),
            ("a: 1\nname: *anchor", 2, "anchor"),
            ("name: !!binary aGk=", 1, "tags"),
            ("cors:\n- [a]", 1, "plain values"),
            ("a: [[[[[[[[[[]]]]]]]]]]", 1, "at most 8 levels"),
            ("[a]: b", 1, "plain name"),
        ] {
            let error = parse(text).expect_err(text);
            assert!(error.line == Some(line) && error.problem.contains(problem), "{text:?}: {error:?}");
        }
    }
}
