//! Reads YAML. Values keep their text, so `no` and `1.10` stay as they are. Aliases and merge keys are resolved.

use std::collections::{HashMap, HashSet};

use serde_json::value::RawValue;

use super::{
    tree::{Field, Node, check_depth, check_fields},
    yaml_brackets,
};
use crate::cli::yaml::{
    Event, Events, FileError, MERGE_KEY, SEVERAL_DOCUMENTS, ScalarStyle, UNSUPPORTED_TAG, invalid, is_null,
    is_plain_type, with_likely_cause,
};

/// Maximum size of all values that aliases repeat, in bytes. Aliases of aliases grow exponentially.
const ALIASED_BYTES_MAX: usize = 64 << 20;

/// Parses a mapping of names and values.
pub(super) fn parse(text: &str) -> Result<Vec<Field>, FileError> {
    let read = |text: &str| Reader { events: Events::new(text), anchors: HashMap::new(), aliased_bytes: 0 }.document();
    let fields = read(text).or_else(|error| yaml_brackets::indent(text).map_or(Err(error), |text| read(&text)));
    fields.map_err(|error| with_likely_cause(error, text))
}

struct Reader<'text> {
    events: Events<'text>,
    anchors: HashMap<usize, Node>,
    aliased_bytes: usize,
}

impl<'text> Reader<'text> {
    fn document(&mut self) -> Result<Vec<Field>, FileError> {
        let fields = if self.events.begin()? { self.mapping(0)? } else { Vec::new() };
        self.events.end().map_err(with_advice_on_documents)?;
        Ok(fields)
    }

    /// Reads the value that begins with `event`.
    fn node(&mut self, (event, line): (Event<'text>, usize), depth: usize) -> Result<Node, FileError> {
        check_depth(depth, line)?;
        let (anchor, node) = match event {
            Event::Alias(anchor) => return self.alias(anchor, depth, line),
            Event::Scalar(.., Some(tag)) if !is_plain_type(&tag) => return invalid(line, UNSUPPORTED_TAG),
            Event::Scalar(text, ScalarStyle::Plain, anchor, None) => (anchor, plain(text.into_owned())),
            Event::Scalar(text, _, anchor, Some(tag)) if tag.suffix != "str" => (anchor, plain(text.into_owned())),
            Event::Scalar(text, _, anchor, _) => (anchor, Node::Text(text.into_owned())),
            Event::SequenceStart(anchor, None) => (anchor, Node::List(self.list(depth)?)),
            Event::MappingStart(anchor, None) => (anchor, Node::Object(self.mapping(depth)?)),
            _ => return invalid(line, UNSUPPORTED_TAG),
        };
        // The parser gives values without an anchor the number 0.
        if anchor != 0 {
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
            let (name, is_plain, line) = match self.events.next()? {
                (Event::MappingEnd, _) => break,
                (Event::Scalar(name, style, 0, None), line) => (name.into_owned(), style == ScalarStyle::Plain, line),
                (_, line) => return invalid(line, "expected a key that is a plain name"),
            };
            // YAML takes a no-break space for a part of the name, so an indented line would silently leave its section.
            if is_plain && (name.starts_with(char::is_whitespace) || name.ends_with(char::is_whitespace)) {
                return invalid(line, "the name begins or ends with an unusual space: remove it, or quote the name");
            }
            let first = self.events.next()?;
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
            match self.events.next()? {
                (Event::SequenceEnd, _) => return Ok(items),
                first => items.push(self.node(first, depth + 1)?),
            }
        }
    }
}

fn with_advice_on_documents(mut error: FileError) -> FileError {
    if error.problem == SEVERAL_DOCUMENTS {
        error.problem += ". To select the first one, run: yq 'select(document_index == 0)' FILE | revgate import FOLDER/ - \
                          --format yaml --yes. To split the file, run: csplit -z FILE '/^---/' '{*}'";
    }
    error
}

/// Converts a value without quotes. It is a number or a boolean only if JSON writes it the same way.
fn plain(text: String) -> Node {
    match text {
        text if is_null(&text) => Node::Null,
        text if serde_json::from_str::<&RawValue>(&text).is_ok() => Node::Literal(text),
        text => Node::Text(text),
    }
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
