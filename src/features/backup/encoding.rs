//! The outer layers of every object: zstd with a checksum and, around it, age.

use std::{
    io::{self, BufReader, Read, Write},
    sync::Arc,
};

use age::{DecryptError, Decryptor, stream::StreamWriter};

use super::{
    error::BackupError,
    keys::{Identities, Recipients},
    names::Object,
};
use crate::base::{proto::backup::StateDigest, sync::Mutex};

/// The fastest regular level, because members compress while they serve.
const COMPRESSION_LEVEL: i32 = 1;

/// Header of a skippable frame of zstd with 24 bytes.
const DIGEST_FRAME: u64 = 24 << 32 | 0x184D_2A50;

/// Encodes an object in steps.
pub(super) struct Encoder {
    compressor: zstd::Encoder<'static, Sink>,
    output: Output,
}

/// The encoded bytes. They are shared, because the writer of age gives no access to its output.
#[derive(Clone, Default)]
struct Output(Arc<Mutex<Vec<u8>>>);

enum Sink {
    Plain(Output),
    Encrypted(StreamWriter<Output>),
}

impl Encoder {
    pub(super) fn new(recipients: &Recipients) -> io::Result<Encoder> {
        let output = Output::default();
        let sink = match recipients.encryptor().map_err(io::Error::other)? {
            Some(encryptor) => Sink::Encrypted(encryptor.wrap_output(output.clone())?),
            None => Sink::Plain(output.clone()),
        };
        let mut compressor = zstd::Encoder::new(sink, COMPRESSION_LEVEL)?;
        compressor.include_checksum(true)?;
        Ok(Encoder { compressor, output })
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.compressor.write_all(bytes)
    }

    /// Takes exactly `bytes` of the output, if it has so many. Some servers require parts of equal size.
    pub(super) fn take_part(&self, bytes: usize) -> Option<Vec<u8>> {
        let mut output = self.output.0.lock();
        let rest = (output.len() >= bytes).then(|| output.split_off(bytes))?;
        Some(std::mem::replace(&mut *output, rest))
    }

    /// Returns the rest of the output. A digest follows the content, in a frame that other tools skip.
    pub(super) fn finish(self, digest: Option<StateDigest>) -> io::Result<Vec<u8>> {
        let mut sink = self.compressor.finish()?;
        if let Some(StateDigest { keys, tables }) = digest {
            sink.write_all([DIGEST_FRAME, keys, tables, keys ^ tables].map(u64::to_le_bytes).as_flattened())?;
        }
        if let Sink::Encrypted(writer) = sink {
            writer.finish()?;
        }
        Ok(std::mem::take(&mut *self.output.0.lock()))
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Sink::Plain(output) => output.write(bytes),
            Sink::Encrypted(writer) => writer.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns a reader for the content of an object. `url` names the object in errors.
pub(super) fn decoder<'a>(
    stored: impl Read + 'a,
    (object, url): (&Object, &str),
    identities: &Identities,
) -> Result<zstd::Decoder<'static, BufReader<Box<dyn Read + 'a>>>, BackupError> {
    let plain: Box<dyn Read + 'a> = if object.recipients == 0 {
        Box::new(stored)
    } else {
        let has_identity = identities.iter().len() > 0;
        Box::new(Decryptor::new(stored).and_then(|file| file.decrypt(identities.iter())).map_err(
            |error| match error {
                DecryptError::NoMatchingKeys => BackupError::Encrypted { url: url.into(), has_identity },
                error => damaged(url, error),
            },
        )?)
    };
    zstd::Decoder::new(plain).map_err(|error| damaged(url, error))
}

/// Reads what follows the compressed content: a digest, or nothing.
pub(super) fn read_digest(rest: impl Read) -> io::Result<Option<StateDigest>> {
    let mut frame = Vec::new();
    rest.take(size_of::<[u64; 5]>() as u64).read_to_end(&mut frame)?;
    let (words, odd) = frame.as_chunks();
    match (&Vec::from_iter(words.iter().copied().map(u64::from_le_bytes))[..], odd) {
        ([], []) => Ok(None),
        (&[DIGEST_FRAME, keys, tables, sum], []) if sum == keys ^ tables => Ok(Some(StateDigest { keys, tables })),
        _ => Err(io::Error::other("unknown data follows its content")),
    }
}

pub(super) fn damaged(url: &str, reason: impl std::fmt::Display) -> BackupError {
    BackupError::Damaged { url: url.into(), what: format!("is damaged: {reason}") }
}
