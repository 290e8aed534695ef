//! Splits a byte stream into JSON values, however the transport divides the stream into pieces.
//!
//! The splitter only finds the end of each value: the last closing bracket outside a string, or the end of a scalar.
//! Readers check whether the value is well-formed. Each byte is examined once, and the size of a value is limited.

use crate::base::error::ApiError;

/// An unfinished stream of values.
#[derive(Debug)]
pub(crate) struct Splitter {
    buffer: Vec<u8>,
    /// Start of the current value. Everything before it was returned already.
    start: usize,
    /// Position of the next byte to examine.
    next: usize,
    depth: usize,
    in_string: bool,
    escaped: bool,
    /// True while the rest of a value that is too large is discarded.
    is_skipping: bool,
    value_bytes_max: usize,
}

impl Splitter {
    /// Refuses values longer than `value_bytes_max` bytes.
    pub(crate) fn new(value_bytes_max: usize) -> Self {
        Self {
            buffer: Vec::new(),
            start: 0,
            next: 0,
            depth: 0,
            in_string: false,
            escaped: false,
            is_skipping: false,
            value_bytes_max,
        }
    }

    /// Splits a message, which can contain several values.
    pub(crate) fn of_message(text: &[u8], value_bytes_max: usize) -> Self {
        let mut splitter = Splitter::new(value_bytes_max);
        splitter.push(text);
        splitter
    }

    /// Adds bytes to the stream.
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.buffer.drain(..self.start);
        self.next -= self.start;
        self.start = 0;
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next value if it is complete. If `ended` is set, no more bytes will follow, so the remaining bytes
    /// form the last value. A value that is too large causes one error, and is then skipped.
    pub(crate) fn next_value(&mut self, ended: bool) -> Result<Option<&[u8]>, ApiError> {
        let mut end = self.find_end(ended);
        if self.is_skipping {
            self.skip(end);
            if self.is_skipping {
                return Ok(None);
            }
            end = self.find_end(ended);
        }
        if end.unwrap_or(self.next) - self.start > self.value_bytes_max {
            let received = u64::try_from(end.unwrap_or(self.next) - self.start).unwrap_or(u64::MAX);
            let max = u64::try_from(self.value_bytes_max).unwrap_or(u64::MAX);
            self.skip(end);
            return Err(ApiError::MessageTooLarge { received, max });
        }
        let Some(end) = end else { return Ok(None) };
        let value = self.start..end;
        self.skip(Some(end));
        Ok(self.buffer.get(value))
    }

    /// Discards the current value up to its `end`, or as far as it has arrived.
    fn skip(&mut self, end: Option<usize>) {
        self.is_skipping = end.is_none();
        // One byte of an unfinished value stays, because `start == next` means that no value has begun.
        self.start = end.unwrap_or(self.next.saturating_sub(1));
        if end.is_some() {
            (self.depth, self.in_string, self.escaped) = (0, false, false);
        }
    }

    /// Returns the end of the current value if it has arrived.
    fn find_end(&mut self, ended: bool) -> Option<usize> {
        let mut end = None;
        while let Some(byte) = self.buffer.get(self.next).copied() {
            if self.starts_anew(byte) {
                end = Some(self.next);
                break;
            }
            self.next += 1;
            if self.closes(byte) {
                end = Some(self.next);
                break;
            }
        }
        if end.is_none() && ended && self.start < self.next {
            end = Some(self.next);
        }
        end
    }

    /// Returns true if `byte` ends the current scalar and is not part of it. Also skips white space before a value.
    fn starts_anew(&mut self, byte: u8) -> bool {
        if self.depth > 0 || self.in_string {
            return false;
        }
        let space = matches!(byte, b' ' | b'\t' | b'\n' | b'\r');
        if self.start == self.next {
            self.start += usize::from(space);
            return false;
        }
        space || matches!(byte, b'{' | b'[' | b'"')
    }

    /// Updates the nesting depth. True if `byte` ends the value.
    fn closes(&mut self, byte: u8) -> bool {
        if self.start == self.next {
            return false;
        }
        if self.in_string {
            match byte {
                _ if self.escaped => self.escaped = false,
                b'\\' => self.escaped = true,
                b'"' => self.in_string = false,
                _ => {}
            }
            return !self.in_string && self.depth == 0;
        }
        match byte {
            b'"' => self.in_string = true,
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => {
                self.depth = self.depth.saturating_sub(1);
                return self.depth == 0;
            }
            _ => {}
        }
        false
    }
}
