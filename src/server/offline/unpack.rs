//! Copies a snapshot that is compressed, or comes from a pipe, to a temporary file that can be mapped.
//!
//! The first bytes select the format, not the name of the file. The temporary file is unlinked before it is written,
//! so no copy of the data remains if the process is killed.

use std::{
    fs,
    io::{self, IsTerminal as _, Read},
    os::unix::fs::FileTypeExt as _,
    path::Path,
};

use flate2::read::MultiGzDecoder;

use super::error::OfflineError;
use crate::store::disk::{Disk, File, OpenMode};

/// Path that stands for standard input.
const STANDARD_INPUT: &str = "-";
/// Number of bytes that identify a format. The signature of tar ends here.
const HEAD_BYTES: usize = 262;
/// Size of a write, in bytes.
const CHUNK_BYTES: usize = 1 << 20;
/// Logarithm of the largest window of `zstd --long`.
const ZSTD_WINDOW_LOG_MAX: u32 = 31;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Plain,
    Gzip,
    Zstd,
    /// A format that is only recognized, with its name.
    Unsupported(&'static str),
}

impl Format {
    /// Returns the format of a file that begins with `head`. A data file begins with eight zeros.
    fn of(head: &[u8]) -> Format {
        match head {
            [0x1f, 0x8b, ..] => Format::Gzip,
            // pzstd begins with a skippable frame.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Format::Zstd,
            [0xfd, b'7', b'z', b'X', b'Z', ..] => Format::Unsupported("xz"),
            [b'B', b'Z', b'h', ..] => Format::Unsupported("bzip2"),
            [b'P', b'K', 3, 4, ..] => Format::Unsupported("zip"),
            [0x04, 0x22, 0x4d, 0x18, ..] => Format::Unsupported("lz4"),
            [1..=255, ..] if head.get(HEAD_BYTES - 5..HEAD_BYTES) == Some(b"ustar") => Format::Unsupported("tar"),
            _ => Format::Plain,
        }
    }
}

/// Two handles of a temporary file with the unpacked bytes.
pub(super) struct Unpacked {
    pub(super) for_reads: Box<dyn File>,
    pub(super) for_mapping: Box<dyn File>,
}

/// Returns the name of an input for messages.
pub(crate) fn input_name(path: &Path) -> &Path {
    if path.as_os_str() == STANDARD_INPUT { Path::new("standard input") } else { path }
}

/// Unpacks the input into the directory `scratch`. Returns `None` for a file that can be read in place.
pub(super) fn unpack(disk: &dyn Disk, path: &Path, scratch: &Path) -> Result<Option<Unpacked>, OfflineError> {
    let name = input_name(path);
    let failed = |action| move |source| OfflineError::Io { path: name.to_owned(), action, source };
    let source: Box<dyn Read> = if path.as_os_str() == STANDARD_INPUT {
        if io::stdin().is_terminal() {
            return Err(OfflineError::Terminal);
        }
        Box::new(io::stdin().lock())
    } else if is_pipe(path) || file_format(disk, path).is_ok_and(|format| format != Format::Plain) {
        Box::new(fs::File::open(path).map_err(failed("open"))?)
    } else {
        return Ok(None);
    };
    let (outer, source) = detect(source).map_err(failed("read"))?;
    let (compression, source): (_, Box<dyn Read>) = match outer {
        Format::Gzip => (Some("gzip"), Box::new(MultiGzDecoder::new(source))),
        Format::Zstd => (Some("zstd"), Box::new(zstd_decoder(source).map_err(failed("decompress"))?)),
        Format::Plain | Format::Unsupported(_) => (None, source),
    };
    let read_failed = |source: io::Error| match compression {
        Some(format) if source.raw_os_error().is_none() => {
            OfflineError::DamagedCompression { path: name.to_owned(), format, source }
        }
        _ => failed("read")(source),
    };
    let (inner, mut source) = detect(source).map_err(read_failed)?;
    let unsupported = |format| Err(OfflineError::Packed { path: name.to_owned(), format });
    match inner {
        Format::Plain => {}
        Format::Gzip | Format::Zstd => return unsupported("two layers of compression"),
        Format::Unsupported(format) => return unsupported(format),
    }

    let write_failed = |source| OfflineError::Scratch { path: name.to_owned(), dir: scratch.to_owned(), source };
    let unpacked = temporary_file(disk, scratch).map_err(write_failed)?;
    let (mut chunk, mut at) = (Vec::with_capacity(CHUNK_BYTES), 0);
    while source.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk).map_err(read_failed)? > 0 {
        unpacked.for_reads.write_all_at(&chunk, at).map_err(write_failed)?;
        at += chunk.len() as u64;
        chunk.clear();
    }
    if at == 0 { Err(OfflineError::Empty { path: name.to_owned() }) } else { Ok(Some(unpacked)) }
}

/// Returns true for a named pipe, which is also what a shell passes for `<(command)`.
fn is_pipe(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| metadata.file_type().is_fifo())
}

fn file_format(disk: &dyn Disk, path: &Path) -> io::Result<Format> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut head = vec![0; file.len()?.min(HEAD_BYTES as u64) as usize];
    file.read_exact_at(&mut head, 0)?;
    Ok(Format::of(&head))
}

/// Returns the format of a stream, and the stream from its beginning.
fn detect(mut source: Box<dyn Read>) -> io::Result<(Format, Box<dyn Read>)> {
    let mut head = Vec::new();
    source.by_ref().take(HEAD_BYTES as u64).read_to_end(&mut head)?;
    Ok((Format::of(&head), Box::new(io::Cursor::new(head).chain(source))))
}

fn zstd_decoder(source: Box<dyn Read>) -> io::Result<impl Read> {
    let mut decoder = zstd::Decoder::new(source)?;
    decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
    Ok(decoder)
}

fn temporary_file(disk: &dyn Disk, dir: &Path) -> io::Result<Unpacked> {
    let path = dir.join(format!(".revgate-{:016x}", fastrand::u64(..)));
    let for_reads = disk.open(&path, OpenMode::CreateNew)?;
    let for_mapping = disk.open(&path, OpenMode::Read);
    disk.remove(&path)?;
    Ok(Unpacked { for_reads, for_mapping: for_mapping? })
}
