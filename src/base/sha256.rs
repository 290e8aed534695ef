//! SHA-256 of snapshots, whose speed it limits.
//!
//! AWS-LC has assembly for processors without SHA instructions, where the crate `sha2` needs about 60 % more time.

use std::mem;

use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

/// A hash of bytes that arrive in parts.
pub(crate) struct Sha256(Context);

impl Sha256 {
    /// Length of a hash.
    pub(crate) const BYTES: usize = SHA256_OUTPUT_LEN;

    pub(crate) fn new() -> Sha256 {
        Sha256(Context::new(&SHA256))
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the hash of all bytes so far, and starts again.
    pub(crate) fn finish(&mut self) -> [u8; Sha256::BYTES] {
        let mut hash = [0; Sha256::BYTES];
        hash.copy_from_slice(mem::replace(self, Sha256::new()).0.finish().as_ref());
        hash
    }
}

#[cfg(test)]
mod tests {
    use sha2::Digest as _;

    use super::*;

    #[test]
    fn parts_have_the_hash_of_the_whole() {
        let (bytes, mut hash) = (Vec::from_iter((0..=255).cycle().take(1_000)), Sha256::new());
        for part_bytes in [1, 63, 64, 65, 1_000] {
            bytes.chunks(part_bytes).for_each(|part| hash.update(part));
            assert_eq!(hash.finish()[..], sha2::Sha256::digest(&bytes)[..]);
        }
    }
}
