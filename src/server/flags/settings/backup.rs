//! Settings of the continuous backup. A member starts with a bucket that fails, but not with settings that cannot work.

use std::time::Duration;

use super::{FlagError, invalid};
use crate::{
    base::config::BackupConfig,
    features::backup::{Location, Recipients, Retries},
    server::flags::{backup::BackupFlags, flag_values::items},
};

const RETENTION_DEFAULT: Duration = Duration::from_secs(7 * 24 * 3_600);
const RETENTION_MIN: Duration = Duration::from_secs(1);

/// Returns the settings, or `None` if the backup is off.
pub(super) fn backup(flags: &BackupFlags) -> Result<Option<BackupConfig>, FlagError> {
    let recipients = Vec::from_iter(items(flags.backup_recipient.as_deref().unwrap_or_default()).map(str::to_owned));
    let Some(url) = flags.backup_url.as_deref().map(str::trim).filter(|url| !url.is_empty()) else {
        let given = [
            ("backup-recipient", !recipients.is_empty()),
            ("backup-retention", flags.backup_retention != RETENTION_DEFAULT),
            ("backup-allow-plaintext", flags.backup_allow_plaintext),
            ("backup-metadata-service", flags.backup_metadata_service),
        ];
        let given = given.into_iter().find(|(_, is_given)| *is_given);
        return given.map_or(Ok(None), |(flag, _)| invalid(flag, "has no effect without --backup-url"));
    };
    if flags.backup_retention < RETENTION_MIN {
        return invalid("backup-retention", "must be at least 1s; to keep everything, use a long time such as 3650d");
    }
    Recipients::parse(&recipients).or_else(|problem| invalid("backup-recipient", problem))?;
    let (uses_metadata, allows_plaintext) = (flags.backup_metadata_service, flags.backup_allow_plaintext);
    if allows_plaintext && !recipients.is_empty() {
        return invalid("backup-allow-plaintext", "has no effect with --backup-recipient: remove one of them");
    }
    Location::parse(url)
        .and_then(|place| place.open(uses_metadata, Retries::Few))
        .or_else(|problem| invalid("backup-url", problem))?;
    Ok(Some(BackupConfig {
        url: url.into(),
        retention: flags.backup_retention,
        recipients,
        uses_metadata,
        allows_plaintext,
    }))
}
