//! Saves the values of a revert that has failed after its revision was compacted. The plan is then their only copy.

use std::{
    io::{self, BufWriter, Write as _},
    os::unix::ffi::OsStrExt as _,
    path::PathBuf,
};

use tempfile::NamedTempFile;

use super::{comparison::Source, plan::Plan, step::Action};
use crate::{
    api::{
        JsonObject,
        entry_json::{self, Values},
    },
    base::proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
    cli::{client::Client, keys::text::shown},
};

/// Saves the values of each plan in a file, and returns the advice for the user. Returns `None` if a second revert can still work.
pub(super) async fn rescue(client: &Client, plans: &mut [Plan<'_>]) -> Option<String> {
    let Source::Revision(revision) = plans.first()?.goal().sides.source else { return None };
    if !is_compacted(client, plans, revision).await {
        return None;
    }
    let mut advice = format!("Revision {revision} was compacted meanwhile, so the revert cannot be repeated.");
    if plans.iter().any(|plan| plan.count(Action::Delete) > 0) {
        advice += "\nThe planned deletes are not saved: delete the keys that the plan lists yourself.";
    }
    for plan in plans.iter_mut().filter(|plan| plan.writes() > plan.count(Action::Delete)) {
        let target = plan.goal().sides.target;
        let name = shown(target.name());
        advice += &match save(plan) {
            Ok(path) => {
                let words = if name.is_empty() { "import --steps --all-keys" } else { "import --steps" };
                let advice = client.adviser.advice("run: ", words, &[target.name(), path.as_os_str().as_bytes()]);
                let advice = advice.unwrap_or_else(|| format!("import the file {}", path.display()));
                format!("\nTo restore the values of {name}, {advice}")
            }
            Err(error) => format!("\nThe values of {name} cannot be saved: {error}."),
        };
    }
    Some(advice)
}

/// Returns true if the store reports a revision as compacted. The read names a key that the user may read.
pub(super) async fn is_compacted(client: &Client, plans: &[Plan<'_>], revision: i64) -> bool {
    let Some(step) = plans.iter().find_map(|plan| plan.largest.as_ref()) else { return false };
    let request = RangeRequest { key: step.key.clone(), revision, count_only: true, ..Default::default() };
    client.range(&request).await.is_err_and(|error| error.is_compacted())
}

/// Writes the puts of a plan in the format of `revgate export`, to a file that only its owner can read.
fn save(plan: &mut Plan<'_>) -> io::Result<PathBuf> {
    let (file, path) = NamedTempFile::with_prefix("revgate-plan-")?.into_parts();
    let mut file = BufWriter::new(file);
    plan.visit_copy(&mut |step| {
        if step.action == Action::Delete {
            return Ok(());
        }
        let entry =
            KeyValue { key: step.key.clone(), value: step.value.clone(), lease: step.lease, ..Default::default() };
        let mut line = Vec::new();
        let mut object = JsonObject::begin(&mut line);
        entry_json::write_fields(&mut object, (&entry).into(), Values::raw_if(true));
        object.end();
        line.push(b'\n');
        file.write_all(&line)
    })?;
    file.into_inner()?.sync_all()?;
    Ok(path.keep()?)
}
