//! `revgate snapshot save`: saves the stream of `/v3/maintenance/snapshot` to a file or to standard output. A file only
//! appears when it is complete.

use std::{
    io::{self, IsTerminal as _, Write},
    path::{Path, PathBuf},
    process::ExitCode,
    time::Instant,
};

use clap::Args;
use thiserror::Error;

use super::compression::Encoder;
use crate::{
    base::{
        input::format_bytes,
        proto::etcdserverpb::{SnapshotRequest, SnapshotResponse},
        sha256::Sha256,
        task::block_on,
    },
    cli::{
        client::{Client, ClientError, ClientFlags, decode_line, encode},
        output::{self, EXIT_FAILED, progress::Bar},
    },
    server::snapshot_hash::{HASH_BYTES, PAGE_MULTIPLE_BYTES},
    store::disk::{Disk, File, OpenMode, RealDisk, durable_rename},
};

/// Maximum length of a line in the stream, in bytes. etcd and revgate send 32 KiB of the file per line, as base64.
const LINE_BYTES_MAX: usize = 16 << 20;
/// Suffix of the file name until the file is complete.
const UNFINISHED_SUFFIX: &str = ".part";
/// Name of standard output in messages.
const STANDARD_OUTPUT: &str = "standard output";

/// Flags of `revgate snapshot save`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct SaveFlags<const LAZY: bool = true> {
    /// File to create. It must not exist. A name that ends in .gz or .zst selects compression; - means standard
    /// output.
    file: PathBuf,

    #[command(flatten)]
    client: ClientFlags,
}

#[derive(Debug, Error)]
enum SaveError {
    #[error("{} already exists: choose another name, or delete it first", .0.display())]
    Exists(PathBuf),
    #[error("{} is being written by another process", .0.display())]
    InProgress(PathBuf),
    #[error("standard output is a terminal: redirect it, or name a file instead of -")]
    Terminal,
    #[error("cannot {action} {}: {source}", path.display())]
    Io { path: PathBuf, action: &'static str, source: io::Error },
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("the member canceled the snapshot: {0}")]
    Failed(String),
    #[error(
        "the snapshot is incomplete or damaged: received {bytes} bytes, and their SHA-256 does not match: save it again"
    )]
    Incomplete { bytes: u64 },
}

/// Returns a function that adds the action and the file to an I/O error.
fn failed(action: &'static str, path: &Path) -> impl Fn(io::Error) -> SaveError {
    move |source| SaveError::Io { path: path.to_owned(), action, source }
}

pub(super) fn run(flags: &SaveFlags) -> ExitCode {
    let began = Instant::now();
    let is_piped = flags.file.as_os_str() == "-";
    let saved = if is_piped {
        save_to_standard_output(flags)
    } else {
        std::path::absolute(&flags.file)
            .map_err(failed("resolve the path", &flags.file))
            .and_then(|path| save(&path, flags))
    };
    let summary = match saved {
        Ok(bytes) => format!("{} in {:.1} s, SHA-256 correct", format_bytes(bytes), began.elapsed().as_secs_f64()),
        Err(error) => return output::failed(error, EXIT_FAILED),
    };
    if is_piped {
        eprintln!("saved to {STANDARD_OUTPUT}: {summary}");
    } else {
        output::print(&format!("saved {}: {summary}\n", flags.file.display()));
    }
    ExitCode::SUCCESS
}

fn save_to_standard_output(flags: &SaveFlags) -> Result<u64, SaveError> {
    let mut out = io::stdout().lock();
    if out.is_terminal() {
        return Err(SaveError::Terminal);
    }
    download(flags, &mut out, Path::new(STANDARD_OUTPUT))
}

/// Writes the snapshot to `out`, whose name is `path`. Returns the length of the snapshot.
fn download(flags: &SaveFlags, out: &mut dyn Write, path: &Path) -> Result<u64, SaveError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(failed("download to", path))?;
    let mut writer = SnapshotWriter::new(out, path);
    block_on(&runtime, receive(flags, &mut writer))?;
    writer.finish()
}

/// Saves the snapshot to a new file. Returns the length of the file.
fn save(path: &Path, flags: &SaveFlags) -> Result<u64, SaveError> {
    let disk = RealDisk;
    check_does_not_exist(&disk, path)?;
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(UNFINISHED_SUFFIX);
    let unfinished = PathBuf::from(unfinished);

    let file = open_unfinished(&disk, &unfinished)?;
    let received = Encoder::new(&*file, path).map_err(failed("compress", path)).and_then(|mut encoder| {
        download(flags, encoder.writer(), &unfinished)?;
        encoder.finish().map_err(failed("write", path))
    });
    let renamed = received.and_then(|bytes| {
        check_does_not_exist(&disk, path)?;
        durable_rename(&disk, &unfinished, path).map_err(failed("rename the downloaded file to", path))?;
        Ok(bytes)
    });
    if renamed.is_err()
        && let Err(error) = disk.remove(&unfinished)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, path = %unfinished.display(), "failed to remove the incomplete snapshot");
    }
    renamed
}

fn check_does_not_exist(disk: &dyn Disk, path: &Path) -> Result<(), SaveError> {
    let exists = disk.exists(path).map_err(failed("check for", path))?;
    if exists { Err(SaveError::Exists(path.to_owned())) } else { Ok(()) }
}

/// Opens the file for the incomplete snapshot. Overwrites a file that an interrupted save has left, but fails if
/// another process is still writing to the file.
fn open_unfinished(disk: &dyn Disk, path: &Path) -> Result<Box<dyn File>, SaveError> {
    let file = match disk.open(path, OpenMode::CreateNew) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => disk.open(path, OpenMode::ReadWrite),
        opened => opened,
    };
    let file = file.map_err(failed("create", path))?;
    if !file.try_lock_exclusive().map_err(failed("lock", path))? {
        return Err(SaveError::InProgress(path.to_owned()));
    }
    file.set_len(0).map_err(failed("truncate", path))?;
    Ok(file)
}

async fn receive(flags: &SaveFlags, writer: &mut SnapshotWriter<'_>) -> Result<(), SaveError> {
    let client = Client::new(&flags.client).await?;
    let mut body = client.post("/v3/maintenance/snapshot", encode(&SnapshotRequest {})).await?.into_body();
    let (mut line, bar) = (Vec::new(), Bar::new("saving"));
    while let Some(chunk) = client.next_chunk(&mut body).await? {
        let mut start = 0;
        for end in memchr::memchr_iter(b'\n', &chunk).map(|newline| newline + 1).chain([chunk.len()]) {
            let piece = &chunk[std::mem::replace(&mut start, end)..end];
            line.extend_from_slice(piece);
            if line.len() > LINE_BYTES_MAX {
                return Err(
                    ClientError::InvalidResponse(format!("a line is longer than {LINE_BYTES_MAX} bytes")).into()
                );
            }
            if piece.ends_with(b"\n") {
                writer.take_line(&line)?;
                bar.show(writer.bytes, writer.bytes.saturating_add(writer.remaining_bytes));
                line.clear();
            }
        }
    }
    writer.take_line(&line)
}

/// Writes the snapshot and verifies its hash.
///
/// The stream ends with the hash of all bytes before it. The writer therefore holds back the newest bytes until more
/// data follows.
struct SnapshotWriter<'a> {
    out: &'a mut dyn Write,
    path: &'a Path,
    held_back: Vec<u8>,
    sha256: Sha256,
    bytes: u64,
    /// Bytes that the member has announced.
    remaining_bytes: u64,
}

impl<'a> SnapshotWriter<'a> {
    fn new(out: &'a mut dyn Write, path: &'a Path) -> SnapshotWriter<'a> {
        SnapshotWriter { out, path, held_back: Vec::new(), sha256: Sha256::new(), bytes: 0, remaining_bytes: 0 }
    }

    fn take_line(&mut self, line: &[u8]) -> Result<(), SaveError> {
        if line.trim_ascii().is_empty() {
            return Ok(());
        }
        match decode_line::<SnapshotResponse>(line)? {
            (_, Some(error)) => return Err(SaveError::Failed(error.message)),
            (Some(message), None) => {
                self.held_back.extend_from_slice(&message.blob);
                self.remaining_bytes = message.remaining_bytes;
            }
            (None, None) => return Err(ClientError::InvalidResponse("a line has no result".into()).into()),
        }
        let hashed = self.held_back.len().saturating_sub(HASH_BYTES as usize);
        let newest = self.held_back.split_off(hashed);
        let content = std::mem::replace(&mut self.held_back, newest);
        self.sha256.update(&content);
        self.write(&content)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), SaveError> {
        self.out.write_all(bytes).map_err(failed("write", self.path))?;
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    /// Verifies the hash and appends it. Returns the length of the snapshot.
    fn finish(mut self) -> Result<u64, SaveError> {
        let hash = std::mem::take(&mut self.held_back);
        let is_complete = self.bytes > 0 && self.bytes.is_multiple_of(PAGE_MULTIPLE_BYTES);
        if !is_complete || self.sha256.finish()[..] != hash {
            return Err(SaveError::Incomplete { bytes: self.bytes + hash.len() as u64 });
        }
        self.write(&hash)?;
        self.out.flush().map_err(failed("write", self.path))?;
        Ok(self.bytes)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails panics")]

    use super::*;

    /// Returns the file that a stream of lines produces.
    fn saved(lines: &[String]) -> Result<Vec<u8>, String> {
        let mut file = Vec::new();
        let mut writer = SnapshotWriter::new(&mut file, Path::new("s"));
        for line in lines {
            writer.take_line(line.as_bytes()).map_err(|error| error.to_string())?;
        }
        writer.finish().map_err(|error| error.to_string())?;
        Ok(file)
    }

    fn line(bytes: &[u8]) -> String {
        format!("{{\"result\":{{\"blob\":\"{}\"}}}}\n", base64_simd::STANDARD.encode_to_string(bytes))
    }

    #[test]
    fn accepts_only_a_stream_that_ends_with_its_hash() {
        let content = [7; 1024];
        let hash = <sha2::Sha256 as sha2::Digest>::digest(content).to_vec();
        let whole = [&content[..], &hash].concat();
        // The result does not depend on the length of the lines.
        for size in [1, 31, 32, 33, 500, 2000] {
            let lines: Vec<String> = whole.chunks(size).map(line).collect();
            assert_eq!(saved(&lines).unwrap(), whole);
        }
        for bad in [&whole[..1055], &whole[..1024], &whole[1..], &[], &hash] {
            assert!(saved(&[line(bad)]).unwrap_err().contains("incomplete"));
        }
        let failed = ["{\"error\":{\"code\":14,\"message\":\"stopped\"}}\n".to_owned()];
        assert!(saved(&[&[line(&content)][..], &failed[..]].concat()).unwrap_err().contains("stopped"));
        assert!(saved(&["{}".to_owned()]).unwrap_err().contains("no result"));
        assert!(saved(&["nonsense".to_owned()]).is_err());
    }
}
