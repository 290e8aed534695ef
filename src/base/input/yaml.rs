//! Reads YAML, for the configuration file and for `revgate import`. Aliases and merge keys are resolved.
//!
//! The tree is built from the parser's events, so that values keep their text. Through serde, a value of unknown type
//! would change: `no` to `false`, and `1.10` to `1.1`.

use std::collections::{HashMap, HashSet};

use granit_parser::{Event, Parser, ScalarStyle, StrInput};
use serde_json::value::RawValue;

use super::tree::{Field, FileError, Node, check_depth, check_fields, invalid};

/// Key whose value contributes the keys that the mapping does not have itself.
const MERGE_KEY: &str = "<<";
/// Maximum size of all values that aliases repeat, in bytes. Aliases of aliases grow exponentially.
const ALIASED_BYTES_MAX: usize = 64 << 20;
const UNSUPPORTED_TAG: &str = "of the tags, only !!str, !!int, !!float and !!bool are supported";

/// Parses a mapping of names and values. A text without content has no fields.
pub(crate) fn parse(text: &str) -> Result<Vec<Field>, FileError> {
    // As in etcd and other users of libyaml, a block at the end of a file gains no line break.
    let options = granit_parser::options! { block_scalar_eof_without_line_feed: true };
    let parser = Parser::new_from_str_with_options(text, options);
    let mut reader = Reader { parser, anchors: HashMap::new(), aliased_bytes: 0 };
    let fields = match reader.next_document()? {
        None => return Ok(Vec::new()),
        Some((Event::MappingStart { .. }, _)) => reader.mapping(0)?,
        Some((_, line)) => return invalid(line, "expected lines of the form NAME: VALUE"),
    };
    match reader.next_document()? {
        None => Ok(fields),
        Some((_, line)) => invalid(line, "a file with several YAML documents is not supported: split it"),
    }
}

struct Reader<'text> {
    parser: Parser<'text, StrInput<'text>>,
    anchors: HashMap<usize, Node>,
    aliased_bytes: usize,
}

impl<'text> Reader<'text> {
    /// Returns the next event and its line.
    fn next(&mut self) -> Result<(Event<'text>, usize), FileError> {
        match self.parser.next() {
            Some(Ok((event, span))) => Ok((event, span.start.line())),
            Some(Err(error)) => invalid(error.marker().line(), format!("is not YAML: {}", error.info())),
            None => Ok((Event::stream_end(), 0)),
        }
    }

    /// Returns the first event of the next document that is not empty, or `None` at the end.
    fn next_document(&mut self) -> Result<Option<(Event<'text>, usize)>, FileError> {
        loop {
            match self.next()? {
                (Event::StreamEnd { .. }, _) => return Ok(None),
                // The document is empty or contains only comments.
                (Event::Scalar { value, style: ScalarStyle::Plain { .. }, .. }, _) if is_null(&value) => {}
                (event, line) if event.is_node() => return Ok(Some((event, line))),
                _ => {}
            }
        }
    }

    /// Reads the value that begins with `event`.
    fn node(&mut self, (event, line): (Event<'text>, usize), depth: usize) -> Result<Node, FileError> {
        check_depth(depth, line)?;
        let anchor = event.anchor_id();
        let node = match event {
            Event::Alias { anchor_id, .. } => return self.alias(anchor_id, depth, line),
            Event::Scalar { value, style: ScalarStyle::Plain { .. }, tag: None, .. } => plain(value.into_owned()),
            Event::Scalar { value, tag: None, .. } => Node::Text(value.into_owned()),
            Event::Scalar { value, tag: Some(tag), .. } => match tag.core_suffix() {
                Some("str") => Node::Text(value.into_owned()),
                Some("int" | "float" | "bool") => plain(value.into_owned()),
                _ => return invalid(line, UNSUPPORTED_TAG),
            },
            Event::SequenceStart { tag: None, .. } => Node::List(self.list(depth)?),
            Event::MappingStart { tag: None, .. } => Node::Object(self.mapping(depth)?),
            _ => return invalid(line, UNSUPPORTED_TAG),
        };
        if let Some(anchor) = anchor {
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn alias(&mut self, anchor: usize, depth: usize, line: usize) -> Result<Node, FileError> {
        let Some(node) = self.anchors.get(&anchor) else { return invalid(line, "an anchor contains itself") };
        self.aliased_bytes += bytes(node, depth, line)?;
        if self.aliased_bytes > ALIASED_BYTES_MAX {
            return invalid(line, format!("the aliases repeat more than {} MiB", ALIASED_BYTES_MAX >> 20));
        }
        Ok(node.clone())
    }

    /// Reads names and values up to the end of a mapping.
    fn mapping(&mut self, depth: usize) -> Result<Vec<Field>, FileError> {
        let (mut fields, mut merges) = (Vec::new(), Vec::new());
        loop {
            let (name, is_plain, line) = match self.next()? {
                (Event::MappingEnd { .. }, _) => break,
                (Event::Scalar { style: ScalarStyle::Plain { implicit: true, .. }, .. }, line) => {
                    return invalid(line, "the name before : is missing");
                }
                (Event::Scalar { value, style, anchor_id: 0, tag: None, .. }, line) => {
                    (value.into_owned(), matches!(style, ScalarStyle::Plain { .. }), line)
                }
                (_, line) => return invalid(line, "expected a key that is a plain name"),
            };
            // YAML takes a no-break space for a part of the name, so an indented line would silently leave its section.
            if is_plain && (name.starts_with(char::is_whitespace) || name.ends_with(char::is_whitespace)) {
                return invalid(line, "the name begins or ends with an unusual space: remove it, or quote the name");
            }
            let first = self.next()?;
            let list = if is_plain && name == MERGE_KEY { &mut merges } else { &mut fields };
            list.push(Field { name, line, value: self.node(first, depth + 1)? });
        }
        check_fields(&fields)?;
        check_fields(&merges)?;
        let Some(Field { line, value, .. }) = merges.pop() else { return Ok(fields) };
        let sections = if let Node::List(sections) = value { sections } else { vec![value] };
        let mut names: HashSet<String> = fields.iter().map(|field| field.name.clone()).collect();
        for section in sections {
            let Node::Object(inherited) = section else { return invalid(line, "<<: expected sections") };
            fields.extend(inherited.into_iter().filter(|field| names.insert(field.name.clone())));
        }
        Ok(fields)
    }

    fn list(&mut self, depth: usize) -> Result<Vec<Node>, FileError> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd { .. }, _) => return Ok(items),
                first => items.push(self.node(first, depth + 1)?),
            }
        }
    }
}

/// Converts a value without quotes. It is a number or a boolean only if JSON writes it the same way.
fn plain(text: String) -> Node {
    match text {
        text if is_null(&text) => Node::Null,
        text if serde_json::from_str::<&RawValue>(&text).is_ok() => Node::Literal(text),
        text => Node::Text(text),
    }
}

fn is_null(text: &str) -> bool {
    matches!(text, "" | "~" | "null" | "Null" | "NULL")
}

/// Returns the memory of a value. Fails if the value is too deep for an alias at `depth`.
fn bytes(node: &Node, depth: usize, line: usize) -> Result<usize, FileError> {
    check_depth(depth, line)?;
    let inner = |node| bytes(node, depth + 1, line);
    let content = match node {
        Node::Null => 0,
        Node::Text(text) | Node::Literal(text) => text.len(),
        Node::List(items) => items.iter().map(inner).sum::<Result<_, _>>()?,
        Node::Object(fields) => {
            fields.iter().map(|field| Ok(field.name.len() + inner(&field.value)?)).sum::<Result<_, FileError>>()?
        }
    };
    Ok(size_of::<Field>() + content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_in_the_last_lines_keeps_its_line_breaks() {
        for (text, expected) in [
            ("motto: |", ""),
            ("motto: |\n", ""),
            ("motto: |\n  ", ""),
            ("motto: |\n\n  ", ""),
            ("motto: |\n  go", "go"),
            ("motto: |\n  go\n", "go\n"),
            ("motto: |\n  go\n  ", "go\n"),
            ("motto: |\n  go\n# end", "go\n"),
            ("motto: |+\n  go\n\n", "go\n\n"),
            ("motto: >\n  go\n  on", "go on"),
        ] {
            let fields = parse(text).expect(text);
            assert!(matches!(&fields[0].value, Node::Text(value) if value == expected), "{text:?}: {fields:?}");
        }
    }

    #[test]
    fn a_text_without_content_has_no_fields() {
        for text in ["", "# only this\n", "---\n", "---\n...\n", "{}"] {
            assert!(parse(text).expect(text).is_empty(), "{text:?}");
        }
    }

    #[test]
    fn refuses_aliases_that_multiply_without_bound() {
        let level = |n: usize| format!("k{}: &a{0} {{x: *a{n}, y: *a{n}}}\n", n + 1);
        let text = "k0: &a0 v\n".to_owned() + &(0..60).map(level).collect::<String>();
        assert_eq!(parse(&text).expect_err("too large").problem, "the aliases repeat more than 64 MiB");
    }

    #[test]
    fn refuses_unsupported_yaml_with_the_line() {
        for (text, line, problem) in [
            ("name: a\nname", 2, "is not YAML"),
            ("name: a\n b: c", 2, "is not YAML"),
            ("a: 1\nb 2\n\nc: 3", 2, "is not YAML"),
            ("just words", 1, "NAME: VALUE"),
            ("- name", 1, "NAME: VALUE"),
            ("a:\n\u{a0}\u{a0}b: 1", 2, "unusual space"),
            ("a: 1\n\na: 2", 3, "a repeats the name in line 1"),
            ("name: a\n---\nname: b", 3, "several YAML documents"),
            ("a: &a [*a]", 1, "contains itself"),
            ("a: 1\nname: *anchor", 2, "anchor"),
            ("name: !!binary aGk=", 1, "tags"),
            (&format!("a: {}{}", "[".repeat(65), "]".repeat(65)), 1, "at most 64 levels"),
            ("a: 1\n: 2", 2, "the name before : is missing"),
            ("[a]: b", 1, "plain name"),
        ] {
            let error = parse(text).expect_err(text);
            assert!(error.line == Some(line) && error.problem.contains(problem), "{text:?}: {error:?}");
        }
    }
}
