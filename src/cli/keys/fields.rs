//! Differences between two objects of Kubernetes, field by field: `spec.replicas: 3 → 5`.

use std::collections::BTreeMap;

use serde_json::Value;

use super::text::changed_lines;
use crate::base::sort;

/// Fields that change as a side effect of other changes.
const BOOKKEEPING: [&str; 4] = [
    "metadata.managedFields",
    "metadata.resourceVersion",
    "metadata.generation",
    "metadata.annotations[\"kubectl.kubernetes.io/last-applied-configuration\"]",
];

/// A value as it is printed, and as it is compared. The two differ only in the hidden data of a Secret.
type Forms<'a> = (&'a Value, &'a Value);

/// Returns an indented line for each field that differs.
pub(super) fn changed_fields(old: Forms<'_>, new: Forms<'_>) -> String {
    let (mut old_fields, mut new_fields) = (BTreeMap::new(), BTreeMap::new());
    collect(String::new(), old, &mut old_fields);
    collect(String::new(), new, &mut new_fields);
    let mut text = String::new();
    for path in sort::set(old_fields.keys().chain(new_fields.keys())) {
        let (old, new) = (old_fields.get(path).copied(), new_fields.get(path).copied());
        if old.map(|(_, compared)| compared) != new.map(|(_, compared)| compared) {
            text += &changed_field(path, old.map(|(printed, _)| printed), new.map(|(printed, _)| printed));
        }
    }
    if text.is_empty() { "  (no change besides Kubernetes' bookkeeping)\n".to_owned() } else { text }
}

fn changed_field(path: &str, old: Option<&Value>, new: Option<&Value>) -> String {
    if let Some((old, new)) = old.and_then(Value::as_str).zip(new.and_then(Value::as_str)) {
        if old == new {
            return format!("  {path}: changed {new}\n");
        }
        let lines = changed_lines(old, new);
        if (old.contains('\n') || new.contains('\n')) && !lines.is_empty() {
            let lines: String = lines.split_inclusive('\n').flat_map(|line| ["    ", line]).collect();
            return format!("  {path}:\n{lines}");
        }
    }
    let [old, new] = [old, new].map(|value| value.map_or("(none)".to_owned(), Value::to_string));
    format!("  {path}: {old} → {new}\n")
}

/// Collects the innermost fields by their paths. A list of plain values is one field.
fn collect<'a>(path: String, (printed, compared): Forms<'a>, fields: &mut BTreeMap<String, Forms<'a>>) {
    match printed {
        _ if BOOKKEEPING.contains(&path.as_str()) => {}
        Value::Object(members) if !members.is_empty() => {
            for (name, member) in members {
                let path = match (is_plain(name), path.is_empty()) {
                    (true, true) => name.clone(),
                    (true, false) => format!("{path}.{name}"),
                    (false, _) => format!("{path}[{}]", Value::from(name.as_str())),
                };
                collect(path, (member, &compared[name]), fields);
            }
        }
        Value::Array(items) if items.iter().any(Value::is_object) => {
            let labels = labels(items, "name").or_else(|| labels(items, "type"));
            for (position, item) in items.iter().enumerate() {
                let label = labels.as_ref().map_or_else(|| position.to_string(), |labels| labels[position].clone());
                collect(format!("{path}[{label}]"), (item, &compared[position]), fields);
            }
        }
        _ => {
            fields.insert(path, (printed, compared));
        }
    }
}

/// Returns labels such as `name=web` if the field identifies each item, so that an inserted item does not shift the
/// paths of the others.
fn labels(items: &[Value], field: &str) -> Option<Vec<String>> {
    let label = |item: &Value| {
        let name = item[field].as_str()?;
        Some(if is_plain(name) { format!("{field}={name}") } else { format!("{field}={}", item[field]) })
    };
    let labels: Vec<String> = items.iter().map(label).collect::<Option<_>>()?;
    let is_unique = sort::set(&labels).len() == labels.len();
    is_unique.then_some(labels)
}

fn is_plain(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-'))
}
