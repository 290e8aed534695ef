//! Encoding of the commands of a log entry.

use prost::{Message as _, encoding::bytes};

use super::revgatepb::CommandBatch;

/// Number of the field `CommandBatch.commands`.
const COMMANDS_FIELD: u32 = 1;
/// Size of the `EntryTime` that follows a batch, in bytes.
const TIME_BYTES: usize = 40;

impl CommandBatch {
    /// Encodes a batch of encoded commands. Unlike the generated encoder, this allocates no memory per command.
    pub(crate) fn encode_parts(commands: &[Vec<u8>], id: u64) -> Vec<u8> {
        let rest = CommandBatch { commands: Vec::new(), id };
        let mut out =
            Vec::with_capacity(bytes::encoded_len_repeated(COMMANDS_FIELD, commands) + rest.encoded_len() + TIME_BYTES);
        bytes::encode_repeated(COMMANDS_FIELD, commands, &mut out);
        rest.encode_raw(&mut out);
        out
    }
}
