//! Finds the keys that a refused request has asked for, so that its error can name the forbidden one.

use hyper::{Method, http::request::Parts};

use super::{parameters::Parameters, target::Target};
use crate::{api::pipeline::call::Call, base::error::ApiError, service::Access, store::mvcc::KeyRange};

/// Returns the refusal for the keys that a URL names. Parses the URL again, so that permitted requests pay nothing.
pub(super) fn of_url(call: &Call, head: &Parts, method: &Method) -> ApiError {
    let path = head.uri.path();
    let target = Parameters::parse(head.uri.query().unwrap_or_default())
        .and_then(|mut parameters| Target::parse(method, path, &mut parameters));
    match target {
        Ok(target) if super::is_below(path, "/kv") || super::is_below(path, "/lock") => {
            of_target(call, &target, method)
        }
        _ => ApiError::PermissionDenied,
    }
}

/// Returns the refusal for the keys of a target.
pub(super) fn of_target(call: &Call, target: &Target, method: &Method) -> ApiError {
    let range = |target: &Target| {
        let (key, range_end) = target.range();
        vec![KeyRange::new(key, range_end)]
    };
    let ranges = match target {
        Target::Key(_) | Target::Folder(_) => range(target),
        Target::Selection { selection, .. } => selection.ranges().to_vec(),
        Target::Lock(name) => range(&Target::Folder([name, &b"/"[..]].concat().into())),
        Target::Transaction => Vec::new(),
    };
    // Conditions, additions and locks read what they write.
    let accesses: &[Access] = if method == Method::GET { &[Access::Read] } else { &[Access::Write, Access::Read] };
    let needed = ranges.into_iter().flat_map(|range| accesses.iter().map(move |access| (*access, range.clone())));
    call.api().services.kv.explain_denial(&call.caller, needed)
}
