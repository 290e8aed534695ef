//! Input file of the offline tools: detects its kind, verifies its hash, and reports its status.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    error::OfflineError,
    unpack::{Unpacked, input_name, unpack},
};
use crate::{
    server::snapshot_hash::{self, Hashes, PAGE_MULTIPLE_BYTES},
    store::{
        bolt::{Db, ReadTx},
        disk::{Disk, File, OpenMode},
        mvcc::{self, FileStatus},
    },
};

/// Size of a read, in bytes.
const CHUNK_BYTES: usize = 1 << 20;

/// Path of the data file in a data dir.
const DB_IN_DATA_DIR: &str = "member/snap/db";

#[derive(Debug)]
pub(super) struct InputFile {
    path: PathBuf,
    pub(super) tx: ReadTx,
    file: Box<dyn File>,
    /// True if a hash follows the last page.
    pub(super) has_hash: bool,
}

/// Status of a snapshot or data file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotStatus {
    /// Revision, number of keys, size and hash of the contents.
    pub(crate) file: FileStatus,
    /// True if the file ends with a SHA-256, which is correct.
    pub(crate) has_hash: bool,
}

/// Reads a whole snapshot or data file and returns its status.
///
/// # Errors
/// The file cannot be read or is damaged, or the SHA-256 at its end is wrong.
pub(crate) fn snapshot_status(disk: &Arc<dyn Disk>, path: &Path) -> Result<SnapshotStatus, OfflineError> {
    let input = InputFile::open(disk, path)?;
    input.check_hash()?;
    Ok(SnapshotStatus { file: mvcc::file_status(&input.tx)?, has_hash: input.has_hash })
}

impl InputFile {
    /// Opens a snapshot, a data file, or the data file in a data dir.
    pub(super) fn open(disk: &Arc<dyn Disk>, path: &Path) -> Result<InputFile, OfflineError> {
        InputFile::open_with_scratch(disk, path, &std::env::temp_dir())
    }

    /// Opens an input as [`InputFile::open`] does. A compressed file or a pipe needs space in the directory `scratch`.
    pub(super) fn open_with_scratch(
        disk: &Arc<dyn Disk>,
        path: &Path,
        scratch: &Path,
    ) -> Result<InputFile, OfflineError> {
        let in_data_dir = path.join(DB_IN_DATA_DIR);
        let path = if disk.exists(&in_data_dir).unwrap_or(false) { &in_data_dir } else { path };
        let unpacked = unpack(&**disk, path, scratch)?;
        let path = input_name(path);
        let failed = |action| move |source| OfflineError::Io { path: path.to_owned(), action, source };
        let (file, for_mapping) = match unpacked {
            Some(Unpacked { for_reads, for_mapping }) => (for_reads, Some(for_mapping)),
            None => (disk.open(path, OpenMode::Read).map_err(failed("open"))?, None),
        };
        let bytes = file.len().map_err(failed("read the length of"))?;
        let has_hash = snapshot_hash::is_present(bytes);
        if !has_hash && bytes % PAGE_MULTIPLE_BYTES != 0 {
            return Err(OfflineError::OddLength { path: path.to_owned(), bytes });
        }
        let tx = match for_mapping {
            Some(file) => Db::map_read_only(file, path)?,
            None => Db::open_read_only(disk, path)?,
        };
        Ok(InputFile { path: path.to_owned(), tx, file, has_hash })
    }

    /// Returns the path of the file, also if the caller named its data dir.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Verifies the hash at the end of the file. Succeeds if there is none.
    pub(super) fn check_hash(&self) -> Result<(), OfflineError> {
        let failed = |source| OfflineError::Io { path: self.path.clone(), action: "read", source };
        match snapshot_hash::read(&*self.file).map_err(failed)? {
            Some(Hashes { expected, found }) if found != expected => {
                Err(OfflineError::WrongHash { path: self.path.clone(), expected: hex(&expected), found: hex(&found) })
            }
            _ => Ok(()),
        }
    }

    /// Copies the data file to `file`, up to the last used page and without the hash.
    pub(super) fn copy_to(&self, file: &dyn File, to: &Path, progress: &dyn Fn(u64, u64)) -> Result<(), OfflineError> {
        let failed = |source| OfflineError::Io { path: to.to_owned(), action: "write", source };
        let mut chunk = vec![0; CHUNK_BYTES];
        let mut at = 0;
        loop {
            let length = self.tx.read_snapshot(at, &mut chunk)?;
            if length == 0 {
                return file.sync_all().map_err(failed);
            }
            file.write_all_at(&chunk[..length], at).map_err(failed)?;
            at += length as u64;
            progress(at, self.tx.snapshot_bytes());
        }
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
