//! Booleans.

/// Parses a boolean in any letter case. Accepts the spellings of Go's flags and of YAML 1.1, which etcd reads.
pub(crate) fn parse_bool(text: &str) -> Result<bool, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "t" | "1" | "yes" | "y" | "on" => Ok(true),
        "false" | "f" | "0" | "no" | "n" | "off" => Ok(false),
        _ => Err("expected true or false".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_booleans() {
        for text in ["true", "TRUE", "True", "t", "1", "yes", "On", "true\r"] {
            assert_eq!(parse_bool(text), Ok(true), "{text}");
        }
        for text in ["false", "FALSE", "F", "0", "No", "off"] {
            assert_eq!(parse_bool(text), Ok(false), "{text}");
        }
        for text in ["", "2", "tru", "null"] {
            assert!(parse_bool(text).is_err(), "{text}");
        }
    }
}
