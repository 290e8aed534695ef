//! Converts the configuration file to a flat list of keys and values, as flags have them.
//!
//! Keys in a section such as etcd's `client-transport-security:` get its name as a prefix. Features that flags cannot
//! express, such as nested lists, fail with the line number.

use crate::base::input::{
    tree::{Field, FileError, Node, invalid},
    yaml,
};

/// Maximum number of keys after aliases are resolved. Aliases can multiply them.
const ENTRIES_MAX: usize = 2_000;

/// A key of the file and its value.
#[derive(Debug, PartialEq, Eq)]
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
    let mut entries = Vec::new();
    add(&mut entries, "", &yaml::parse(text)?)?;
    Ok(entries)
}

fn add(entries: &mut Vec<Entry>, prefix: &str, fields: &[Field]) -> Result<(), FileError> {
    for &Field { ref name, line, value: ref node } in fields {
        if entries.len() == ENTRIES_MAX {
            return invalid(line, format!("at most {ENTRIES_MAX} keys are allowed"));
        }
        let key = format!("{prefix}{name}");
        let value = match node {
            Node::List(items) if items.iter().any(|item| matches!(item, Node::List(_) | Node::Object(_))) => {
                return invalid(line, format!("{key}: the items of a list must be plain values"));
            }
            Node::List(items) => Some(Vec::from_iter(items.iter().filter_map(text_of)).join(",")),
            node => text_of(node).map(str::to_owned),
        };
        entries.push(Entry { key: key.clone(), value, line });
        if let Node::Object(section) = node {
            add(entries, &format!("{key}/"), section)?;
        }
    }
    Ok(())
}

/// Returns the text of a plain value, without the line break that ends a block.
fn text_of(node: &Node) -> Option<&str> {
    match node {
        Node::Text(text) | Node::Literal(text) => Some(text.trim_end_matches('\n')),
        Node::Null | Node::List(_) | Node::Object(_) => None,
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
    fn values_keep_their_text() {
        for value in ["no", "On", "1.10", "007", "0x10", "1e3", "8.589934592e+09", "12:30", "2026-12-25"] {
            assert_eq!(parse(&format!("name: {value}")), Ok(vec![entry("name", Some(value), 1)]));
        }
    }

    #[test]
    fn refuses_what_flags_cannot_express() {
        let keys = |count: usize| (0..count).map(|n| format!("k{n}: v\n")).collect::<String>();
        assert!(parse(&keys(ENTRIES_MAX)).is_ok());
        assert_eq!(parse(&keys(ENTRIES_MAX + 1)), invalid(2_001, "at most 2000 keys are allowed"));
        assert_eq!(parse("cors:\n- [a]"), invalid(1, "cors: the items of a list must be plain values"));
    }
}
