//! Replaces the data of Secrets by its size, also in Secrets that are part of another object.

use serde_json::Value;

use super::limits::{Budget, DecodeError};

/// The annotation in which `kubectl apply` keeps a copy of the whole object.
const LAST_APPLIED: &str = "/metadata/annotations/kubectl.kubernetes.io~1last-applied-configuration";

pub(super) fn is_secret_kind(kind: &str) -> bool {
    matches!(kind, "Secret" | "SecretList")
}

pub(super) fn placeholder(bytes: usize, budget: &mut Budget) -> Result<Value, DecodeError> {
    budget.string(&format!("(hidden, {bytes} bytes)"), 0).map(Value::String)
}

/// Hides all Secrets in a value. Returns true if there are any.
pub(super) fn hide(value: &mut Value, budget: &mut Budget) -> Result<bool, DecodeError> {
    let is_secret = value["kind"].as_str().is_some_and(is_secret_kind);
    if is_secret {
        hide_data(value, budget)?;
        // The items of a list have no kind.
        for item in value.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten() {
            if item["kind"] != "Secret" {
                hide_data(item, budget)?;
            }
        }
    }
    let hide_part = |found: bool, part: &mut Value| hide(part, budget).map(|is_here| found || is_here);
    let contains_secret = match value {
        Value::Array(list) => list.iter_mut().try_fold(false, hide_part)?,
        Value::Object(map) => map.values_mut().try_fold(false, hide_part)?,
        _ => false,
    };
    if contains_secret
        && !is_secret
        && let Some(copy) = value.pointer_mut(LAST_APPLIED)
    {
        replace(copy, false, budget)?;
    }
    Ok(is_secret || contains_secret)
}

fn hide_data(secret: &mut Value, budget: &mut Budget) -> Result<(), DecodeError> {
    for (pointer, is_base64) in [("/data", true), ("/stringData", false), (LAST_APPLIED, false)] {
        match secret.pointer_mut(pointer) {
            Some(Value::Object(map)) => map.values_mut().try_for_each(|value| replace(value, is_base64, budget))?,
            Some(value) => replace(value, is_base64, budget)?,
            None => {}
        }
    }
    Ok(())
}

fn replace(value: &mut Value, is_base64: bool, budget: &mut Budget) -> Result<(), DecodeError> {
    let bytes = match &*value {
        Value::Null => return Ok(()),
        Value::String(text) if is_base64 => text.trim_end_matches('=').len() * 3 / 4,
        Value::String(text) => text.len(),
        other => other.to_string().len(),
    };
    *value = placeholder(bytes, budget)?;
    Ok(())
}
