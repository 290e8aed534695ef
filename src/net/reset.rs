//! Abortive close of a client connection.
//!
//! After a normal close, the end of the stream waits behind the unsent data. If the client does not read that data, the
//! kernel discards the socket without sending anything, and the client still sees an open connection. A reset reaches
//! the client at once, and frees the unsent data.

/// A connection that can end with a reset.
pub(crate) trait Reset {
    /// Makes the close of the socket discard unsent data and send a reset.
    fn reset_on_close(&self);
}
