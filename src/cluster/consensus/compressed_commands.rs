//! Large commands in the log, which are compressed from feature level 10 on.
//!
//! The thread of a request compresses its command, so the work spreads over all processors. The log, the links between
//! members and the cache of entries hold that form. A compressed command is a frame of zstd in the place of the encoded
//! command. Its first byte gives field 5 the wrong type, so an earlier release fails on it instead of skipping it.

use std::{fmt, io};

use bytes::Bytes;
use prost::Message as _;

use crate::base::{
    compression::{self, COMPRESSOR_BYTES, Compressor, Decompressor},
    memory::BATCH_BYTES_MAX,
    proto::revgatepb::CommandBatch,
    sync::Mutex,
};

/// Smaller commands stay as they are, in bytes.
const COMMAND_BYTES_MIN: usize = 2 << 10;
/// Maximum plain size of the compressed commands in one entry, in bytes. A larger command stays as it is.
const PLAIN_BYTES_MAX: usize = 16 << 20;
/// Maximum number of compressors that are kept for later commands.
const IDLE_COMPRESSORS_MAX: usize = 8;

const _: () = assert!(BATCH_BYTES_MAX <= PLAIN_BYTES_MAX, "every batch must be readable");

/// The compressors that no thread uses at the moment.
#[derive(Default)]
pub(super) struct CompressorPool(Mutex<Vec<Compressor>>);

impl fmt::Debug for CompressorPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CompressorPool").finish_non_exhaustive()
    }
}

impl CompressorPool {
    /// Returns the form in which the log stores an encoded command.
    pub(super) fn compress(&self, command: Vec<u8>) -> Vec<u8> {
        if !(COMMAND_BYTES_MIN..=PLAIN_BYTES_MAX).contains(&command.len()) || !compression::may_shrink(&command) {
            return command;
        }
        let mut compressor = self.0.lock().pop().unwrap_or_default();
        let frame = compressor.compress(&command);
        let mut idle = self.0.lock();
        if idle.len() < IDLE_COMPRESSORS_MAX {
            idle.push(compressor);
        }
        frame.unwrap_or(command)
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.0.lock().len() as u64 * COMPRESSOR_BYTES
    }
}

/// Returns the bytes that the compression of these commands has saved. Fails if they exceed the bound.
pub(super) fn saved_bytes(commands: &[impl AsRef<[u8]>]) -> io::Result<usize> {
    let (mut plain_bytes, mut stored_bytes) = (0, 0);
    for frame in commands.iter().map(AsRef::as_ref).filter(|command| compression::is_frame(command)) {
        plain_bytes += compression::plain_bytes(frame, PLAIN_BYTES_MAX - plain_bytes)?;
        stored_bytes += frame.len();
    }
    Ok(plain_bytes.saturating_sub(stored_bytes))
}

/// Replaces each compressed command by its plain form.
pub(super) fn decompress(mut commands: Vec<Bytes>) -> io::Result<Vec<Bytes>> {
    let (mut decompressor, mut left_bytes) = (Decompressor::default(), PLAIN_BYTES_MAX);
    for command in commands.iter_mut().filter(|command| compression::is_frame(command)) {
        *command = decompressor.decompress(command, left_bytes)?.into();
        left_bytes -= command.len();
    }
    Ok(commands)
}

/// Returns the plain commands of an encoded batch.
pub(crate) fn plain_commands(batch: Bytes) -> io::Result<Vec<Bytes>> {
    decompress(CommandBatch::decode(batch)?.commands)
}

/// Returns the size that an encoded batch would have without compression, in bytes.
pub(crate) fn plain_batch_bytes(batch: &Bytes) -> io::Result<usize> {
    Ok(batch.len() + saved_bytes(&CommandBatch::decode(batch.clone())?.commands)?)
}

/// Reads any bytes as a batch. The commands must stay within the bound, and keep their content when they are compressed.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz(data: &[u8]) {
    let batch = Bytes::copy_from_slice(data);
    if let Ok(commands) = plain_commands(batch.clone()) {
        let declared_bytes = plain_batch_bytes(&batch).expect("a readable batch has a size");
        assert!(commands.iter().map(Bytes::len).sum::<usize>() <= declared_bytes.min(data.len() + PLAIN_BYTES_MAX));
    }
    // An encoded command never begins like a frame.
    let command = [&[0x22], data].concat().repeat(COMMAND_BYTES_MIN / (1 + data.len()) + 1);
    let stored = CompressorPool::default().compress(command.clone());
    assert_eq!(decompress(vec![stored.into()]).ok(), Some(vec![command.into()]));
}
