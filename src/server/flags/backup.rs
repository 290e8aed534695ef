//! Flags of the continuous backup.

use std::time::Duration;

use clap::{ArgAction, Args};

use super::flag_values::duration;
use crate::base::input::parse_bool;

/// Flags of the continuous backup.
#[derive(Args, Clone, Debug)]
pub(crate) struct BackupFlags<const LAZY: bool = true> {
    /// Back up every change to s3://BUCKET/FOLDER or file:///DIRECTORY. Credentials, region and endpoint come from the
    /// AWS_ variables, or from ~/.aws.
    #[arg(long, value_name = "URL")]
    pub(super) backup_url: Option<String>,

    /// Time for which the backup keeps past states.
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = duration)]
    pub(super) backup_retention: Duration,

    /// Encrypt the backup for these public keys of age, separated by commas.
    #[arg(long, value_name = "KEYS")]
    pub(super) backup_recipient: Option<String>,

    /// Without --backup-recipient, upload plain text even if the backup was encrypted so far.
    #[arg(
        long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_value_t = false, default_missing_value = "true", value_parser = parse_bool
    )]
    pub(super) backup_allow_plaintext: bool,

    /// Ask the metadata service of the cloud for the credentials of the backup, if there are no others.
    #[arg(
        long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_value_t = false, default_missing_value = "true", value_parser = parse_bool
    )]
    pub(super) backup_metadata_service: bool,
}
