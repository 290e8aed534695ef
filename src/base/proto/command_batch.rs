//! Encoding of the commands of a log entry.

use prost::{Message as _, encoding::bytes};

use super::{peerpb::EntryTime, revgatepb::CommandBatch};

/// Number of the field `CommandBatch.commands`.
const COMMANDS_FIELD: u32 = 1;

impl CommandBatch {
    /// Encodes a batch of encoded commands, and its time. Unlike the generated encoder, this allocates no memory per
    /// command.
    pub(crate) fn encode_parts(commands: &[Vec<u8>], id: u64, time: &EntryTime) -> Vec<u8> {
        let rest = CommandBatch { commands: Vec::new(), id };
        let mut out = Vec::with_capacity(
            bytes::encoded_len_repeated(COMMANDS_FIELD, commands) + rest.encoded_len() + time.encoded_len(),
        );
        bytes::encode_repeated(COMMANDS_FIELD, commands, &mut out);
        rest.encode_raw(&mut out);
        time.encode_raw(&mut out);
        out
    }
}
