//! Compression of a saved snapshot, selected by the extension of its file.

use std::{
    io::{self, Write},
    path::Path,
};

use flate2::{Compression, write::GzEncoder};

use crate::store::disk::{File, Pacer};

/// A writer that fills a file from its beginning.
pub(super) struct Appender<'a> {
    file: &'a dyn File,
    pacer: Pacer,
}

impl Write for Appender<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.pacer.append(self.file, bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A writer to a file, with or without compression.
pub(super) enum Encoder<'a> {
    Plain(Appender<'a>),
    Gzip(Box<GzEncoder<Appender<'a>>>),
    Zstd(zstd::Encoder<'static, Appender<'a>>),
}

impl<'a> Encoder<'a> {
    /// Creates the encoder for a file whose final name is `path`.
    pub(super) fn new(file: &'a dyn File, path: &Path) -> io::Result<Encoder<'a>> {
        let file = Appender { file, pacer: Pacer::default() };
        Ok(match path.extension().unwrap_or_default().to_ascii_lowercase().to_str() {
            Some("gz" | "gzip") => Encoder::Gzip(Box::new(GzEncoder::new(file, Compression::default()))),
            Some("zst" | "zstd") => {
                let mut encoder = zstd::Encoder::new(file, zstd::DEFAULT_COMPRESSION_LEVEL)?;
                encoder.include_checksum(true)?;
                Encoder::Zstd(encoder)
            }
            _ => Encoder::Plain(file),
        })
    }

    pub(super) fn writer(&mut self) -> &mut dyn Write {
        match self {
            Encoder::Plain(writer) => writer,
            Encoder::Gzip(writer) => writer,
            Encoder::Zstd(writer) => writer,
        }
    }

    /// Writes the end of the stream. Returns the length of the file.
    pub(super) fn finish(self) -> io::Result<u64> {
        let file = match self {
            Encoder::Plain(file) => file,
            Encoder::Gzip(encoder) => encoder.finish()?,
            Encoder::Zstd(encoder) => encoder.finish()?,
        };
        Ok(file.pacer.end)
    }
}
