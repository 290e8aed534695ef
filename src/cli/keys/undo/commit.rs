//! Writes plans in one revision, if their folders are as the preview has shown them.
//!
//! A member does not report its limits, so the forms of the transaction are tried in turn. The next one is sent only
//! after a refusal that has certainly written nothing.

use bytes::Bytes;

use super::{
    batches::despite_rate,
    comparison::{Comparison, Difference, Source},
    forms::{CANDIDATES, FOLDER_MAX, Form, Scope, Transaction, Work},
    plan::Plan,
    rescue::is_compacted,
};
use crate::{
    base::{error::ApiError, input::format_bytes, proto::etcdserverpb::TxnResponse},
    cli::client::{
        Client, ClientError, CommandError, IdempotencyKey, Reply, WriteError, Writes,
        steps::{KV_STEPS_MAX, V3_STEPS_MAX},
    },
};

/// Maximum number of changed keys that an error names, as in a member's response.
pub(super) const NAMED_KEYS_MAX: usize = 10;

/// A key and its revision, which is 0 after a delete.
pub(super) type ChangedKey = (Bytes, i64);

/// Reason why the plans are not known to be written.
#[derive(Debug)]
pub(super) enum Setback {
    /// These keys have changed since the preview. The list may be incomplete.
    Changed(Vec<ChangedKey>),
    /// The revision of the preview is compacted, so changes since then cannot be detected.
    Compacted,
    /// No transaction can hold the plans, because of this limit.
    TooLarge(String),
    /// Another error, before anything was written.
    Failed(CommandError),
    /// The transaction may have been written.
    Unknown(String),
}

#[derive(Debug)]
pub(super) struct Commit<'a> {
    client: &'a Client,
    writes: Writes<'a>,
    /// Index of the first of [`CANDIDATES`] that has not been refused.
    next: usize,
    /// False if only etcd's API remains.
    has_kv: bool,
    refusals: Vec<ClientError>,
}

/// The response to one transaction.
enum Verdict {
    Written(i64),
    Unmet(Vec<ChangedKey>),
    Unsupported,
    Unknown(String),
}

impl<'a> Commit<'a> {
    pub(super) fn new(client: &'a Client) -> Commit<'a> {
        let writes = Writes::new(client).without_fallback_after_refusal();
        Commit { client, writes, next: 0, has_kv: true, refusals: Vec::new() }
    }

    /// Fails if the member would refuse the work for its size or its permissions. Writes nothing.
    pub(super) async fn try_out(&mut self, work: &mut Work<'_>) -> Result<(), Setback> {
        match self.run(work, true).await {
            Ok(_) | Err(Setback::Changed(_)) => Ok(()),
            Err(Setback::Unknown(error)) => Err(Setback::Failed(CommandError::Failed(error))),
            Err(setback) => Err(setback),
        }
    }

    /// Writes the work, and returns the revision of the store.
    pub(super) async fn write(&mut self, work: &mut Work<'_>) -> Result<i64, Setback> {
        match self.run(work, false).await {
            Err(Setback::Changed(keys)) if keys.is_empty() => {
                Err(Setback::Changed(changed_keys(self.client, work).await.unwrap_or_default()))
            }
            Err(Setback::Failed(
                CommandError::Failed(_) | CommandError::Client(ClientError::Refused { status: 410, .. }),
            )) if is_compacted(self.client, &work.plans, work.revision()).await => Err(Setback::Compacted),
            outcome => outcome,
        }
    }

    async fn run(&mut self, work: &mut Work<'_>, is_trial: bool) -> Result<i64, Setback> {
        for (index, &(form, scope)) in CANDIDATES.iter().enumerate().skip(self.next) {
            self.next = index;
            if form != Form::V3 && !self.has_kv {
                continue;
            }
            let Some(transaction) = work.transaction(form, scope, is_trial) else { continue };
            // These conditions miss some changes. A read finds all of them, except for those of the last moment.
            if !is_trial && (form == Form::V3 || scope == Scope::Keys) {
                let changed = changed_keys(self.client, work).await.map_err(Setback::Failed)?;
                if !changed.is_empty() {
                    return Err(Setback::Changed(changed));
                }
            }
            match despite_rate(async || self.send(&transaction).await).await {
                Ok(Verdict::Written(revision)) => return Ok(revision),
                Ok(Verdict::Unmet(keys)) => return Err(Setback::Changed(keys)),
                Ok(Verdict::Unknown(error)) => return Err(Setback::Unknown(error)),
                Ok(Verdict::Unsupported) => self.has_kv = false,
                Err(CommandError::Client(error)) if depends_on_form(&error, form) => {
                    // A full store may still accept a write without the record of its idempotency key.
                    self.has_kv &= !error.is(&ApiError::NoSpace);
                    self.refusals.push(error);
                }
                Err(error) => return Err(Setback::Failed(error)),
            }
        }
        Err(self.last_setback(work))
    }

    async fn send(&mut self, transaction: &Transaction) -> Result<Verdict, CommandError> {
        match transaction {
            Transaction::Kv(text) => match self.writes.send(&IdempotencyKey::generate()?, text.clone()).await {
                Ok(Reply::Written(results)) => Ok(Verdict::Written(results.revision)),
                Ok(Reply::Unmet(keys)) => {
                    Ok(Verdict::Unmet(keys.iter().map(|key| (key.key().into(), key.revision)).collect()))
                }
                Ok(Reply::Fallback(_)) => Ok(Verdict::Unsupported),
                Err(WriteError::Client(error)) => Err(error.into()),
                Err(error) => Ok(Verdict::Unknown(error.to_string())),
            },
            Transaction::V3(request) => match self.client.call_once::<TxnResponse>("/v3/kv/txn", request).await {
                Ok(TxnResponse { succeeded: true, header, .. }) => {
                    Ok(Verdict::Written(header.unwrap_or_default().revision))
                }
                Ok(_) => Ok(Verdict::Unmet(Vec::new())),
                Err(error) if error.excludes_write() => Err(error.into()),
                Err(error) => Ok(Verdict::Unknown(format!("the outcome of the write is unknown: {error}"))),
            },
        }
    }

    /// Explains why no form has remained.
    fn last_setback(&mut self, work: &Work<'_>) -> Setback {
        if let Some(index) = self.refusals.iter().position(|error| !exceeds_limit(error)) {
            return Setback::Failed(self.refusals.swap_remove(index).into());
        }
        Setback::TooLarge(match self.refusals.first() {
            Some(error) => error.to_string(),
            None if !self.has_kv => format!(
                "this server takes {V3_STEPS_MAX} changes at once, as etcd does. More need /kv of revgate 2.0, with its \
                 upgrade or its move from etcd finished"
            ),
            None if work.plans.iter().any(|plan| plan.has_folder_name) => {
                format!("the limit is {V3_STEPS_MAX} changes, because the name of a key ends in a slash")
            }
            None if !work.plans.iter().any(copies_folder) => format!("the limit is {KV_STEPS_MAX} changes"),
            None => format!(
                "the limit is {KV_STEPS_MAX} changes, or a copy of a folder with {} keys and {}",
                FOLDER_MAX.keys,
                format_bytes(FOLDER_MAX.bytes)
            ),
        })
    }
}

/// Returns true if a plan takes a whole folder from the history.
fn copies_folder(plan: &Plan<'_>) -> bool {
    let sides = plan.goal().sides;
    matches!(sides.source, Source::Revision(_)) && sides.selection.is_none() && sides.target.name().ends_with(b"/")
}

fn exceeds_limit(error: &ClientError) -> bool {
    error.is_too_large() || error.is(&ApiError::TooManyOps)
}

/// Returns true if the member may accept the same changes in another form.
fn depends_on_form(error: &ClientError, form: Form) -> bool {
    // The step for a folder also needs the permission for the keys that do not change.
    let concerns_folder = form == Form::Folders && matches!(error, ClientError::Refused { status: 403 | 404, .. });
    let lacks_revision = matches!(error, ClientError::Refused { status: 410, .. });
    exceeds_limit(error) || concerns_folder || lacks_revision || error.is(&ApiError::NoSpace)
}

/// Returns the first keys that were written or deleted after the preview.
async fn changed_keys(client: &Client, work: &Work<'_>) -> Result<Vec<ChangedKey>, CommandError> {
    let mut keys = Vec::new();
    for target in &work.guarded {
        let mut comparison = Comparison::of_versions(client, target, work.revision());
        while keys.len() < NAMED_KEYS_MAX
            && let Some(difference) = comparison.next().await?
        {
            keys.push(match difference {
                Difference::OnlyInSource(old) => (old.key, 0),
                Difference::OnlyCurrent(current) | Difference::Changed { current, .. } => {
                    (current.key, current.mod_revision)
                }
            });
        }
    }
    Ok(keys)
}
