//! Prints an object as YAML, in the layout of kubectl.

use std::collections::BTreeMap;

use serde::{Serialize, Serializer};
use serde_json::Value;

/// Returns YAML with sorted keys, and with blocks for texts of several lines. Other control characters than newlines
/// and tabs are escaped. Long lines are not folded, so that a difference shows a changed value in one line.
pub(crate) fn to_yaml(object: &Value) -> String {
    let options = serde_saphyr::ser_options! { folded_wrap_chars: usize::MAX };
    serde_saphyr::to_string_with_options(&Sorted(object), options)
        .unwrap_or_else(|error| format!("# failed to print the object as YAML: {error}\n"))
}

/// A value with sorted keys. The order of a map in `serde_json` depends on the features of that crate.
struct Sorted<'a>(&'a Value);

impl Serialize for Sorted<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Array(list) => serializer.collect_seq(list.iter().map(Sorted)),
            Value::Object(map) => {
                map.iter().map(|(key, value)| (key, Sorted(value))).collect::<BTreeMap<_, _>>().serialize(serializer)
            }
            scalar => scalar.serialize(serializer),
        }
    }
}
