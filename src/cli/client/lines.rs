//! Splits a streamed response into lines.

use hyper::{Response, body::Incoming};

use super::{connection::next_data, error::ClientError};

/// The lines of a response.
#[derive(Debug)]
pub(in crate::cli) struct Lines {
    body: Incoming,
    /// Received data that has not been returned yet.
    buffer: Vec<u8>,
    /// Number of bytes at the beginning of the buffer that contain no newline.
    searched: usize,
}

impl Lines {
    pub(in crate::cli) fn of(response: Response<Incoming>) -> Lines {
        Lines { body: response.into_body(), buffer: Vec::new(), searched: 0 }
    }

    /// Waits for the next line that is not empty. Returns `None` at the end. Can be canceled without losing data.
    pub(in crate::cli) async fn next(&mut self) -> Result<Option<Vec<u8>>, ClientError> {
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.buffer[self.searched..]) {
                let line: Vec<u8> = self.buffer.drain(..=self.searched + end).collect();
                self.searched = 0;
                if !line.trim_ascii().is_empty() {
                    return Ok(Some(line));
                }
            } else {
                self.searched = self.buffer.len();
                let Some(data) = next_data(&mut self.body).await? else { return Ok(None) };
                self.buffer.extend_from_slice(&data);
            }
        }
    }
}
