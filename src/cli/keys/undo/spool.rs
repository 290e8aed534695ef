//! A temporary file for the steps of a large plan. It has no name, so it ends with the process.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader, BufWriter, Read as _, Seek as _, Write as _},
};

use bytes::Bytes;

use super::step::{Action, Step};

#[derive(Debug)]
pub(super) struct SpoolWriter(BufWriter<File>);

#[derive(Debug)]
pub(super) struct Spool(BufReader<File>);

impl SpoolWriter {
    pub(super) fn create(steps: &[Step]) -> io::Result<SpoolWriter> {
        let file = tempfile::tempfile()?;
        steps.iter().try_fold(SpoolWriter(BufWriter::new(file)), SpoolWriter::with)
    }

    /// Appends a step.
    pub(super) fn with(mut self, step: &Step) -> io::Result<SpoolWriter> {
        self.0.write_all(&[step.action as u8, step.has_ended_lease.into(), step.frees_space.into()])?;
        self.0.write_all(&step.lease.to_le_bytes())?;
        self.0.write_all(&step.previous_lease.to_le_bytes())?;
        self.0.write_all(&step.revision.to_le_bytes())?;
        for part in [&step.key, &step.value] {
            self.0.write_all(&part.len().to_le_bytes())?;
            self.0.write_all(part)?;
        }
        Ok(self)
    }

    pub(super) fn finish(self) -> io::Result<Spool> {
        let mut spool = Spool(BufReader::new(self.0.into_inner()?));
        spool.rewind()?;
        Ok(spool)
    }
}

impl Spool {
    pub(super) fn rewind(&mut self) -> io::Result<()> {
        self.0.rewind()
    }

    pub(super) fn next(&mut self) -> io::Result<Option<Step>> {
        if self.0.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let [action, has_ended_lease, frees_space] = self.read_array()?;
        let action = Action::ALL.get(usize::from(action)).ok_or(io::ErrorKind::InvalidData)?;
        Ok(Some(Step {
            action: *action,
            has_ended_lease: has_ended_lease != 0,
            in_use: None,
            frees_space: frees_space != 0,
            lease: i64::from_le_bytes(self.read_array()?),
            previous_lease: i64::from_le_bytes(self.read_array()?),
            revision: i64::from_le_bytes(self.read_array()?),
            key: self.read_bytes()?,
            value: self.read_bytes()?,
        }))
    }

    fn read_array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.0.read_exact(&mut bytes).map(|()| bytes)
    }

    fn read_bytes(&mut self) -> io::Result<Bytes> {
        let mut bytes = vec![0; usize::from_le_bytes(self.read_array()?)];
        self.0.read_exact(&mut bytes).map(|()| bytes.into())
    }
}
