//! The table that divides the memory limit, and the sizes of the buffers that follow from it.

const MIB: u64 = 1 << 20;

/// Lowest limit that holds some keys, and one request of the default size.
pub(crate) const LIMIT_BYTES_MIN: u64 = 64 * MIB;
/// Largest share of the keys, in percent of the limit.
pub(crate) const KEY_MEMORY_PERCENT: u64 = 75;
/// Part of the limit that no share has, in percent. The account tolerates an excess of this size.
const MARGIN_PERCENT: u64 = 1;

/// A part of the memory limit that is always available for its purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Share {
    /// The program, its threads, the connections of peers, and the page cache that writes need.
    Reserve,
    /// Writes on their way through the log into the data file.
    Writes,
    /// Requests, until their response begins.
    Requests,
    /// The later parts of long responses. This share is separate, because a request that waits for it still holds
    /// memory for the first part. With one share, such requests could wait for each other.
    Responses,
    /// Connections, and everything that stays open on them.
    Clients,
    /// Keys, leases and users. The other shares borrow what these do not use.
    Keys,
}

/// Each share in percent of the limit, and its minimum. The keys get the rest.
const TABLE: [(Share, u64, u64); 5] = [
    (Share::Reserve, 3, 16 * MIB),
    (Share::Writes, 8, 12 * MIB),
    (Share::Requests, 5, 5 * MIB),
    (Share::Responses, 3, 3 * MIB),
    (Share::Clients, 5, 4 * MIB),
];

/// The division of one memory limit. All sizes are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shares {
    limit: u64,
}

impl Shares {
    pub(crate) fn of(limit: u64) -> Shares {
        Shares { limit }
    }

    /// Returns the shares of the lowest limit whose keys may need `key_bytes`.
    pub(crate) fn holding(key_bytes: u64) -> Shares {
        let mut shares = Shares::of((key_bytes / KEY_MEMORY_PERCENT * 100).max(LIMIT_BYTES_MIN) / MIB * MIB);
        while shares.bytes(Share::Keys) < key_bytes {
            shares.limit += MIB;
        }
        shares
    }

    pub(crate) fn limit(self) -> u64 {
        self.limit
    }

    /// Returns the size of a share.
    #[inline]
    pub(crate) fn bytes(self, share: Share) -> u64 {
        let row_bytes = |&(_, percent, bytes_min): &(Share, u64, u64)| (self.limit / 100 * percent).max(bytes_min);
        if let Some(row) = TABLE.iter().find(|row| row.0 == share) {
            return row_bytes(row);
        }
        let rest = self.limit.saturating_sub(TABLE.iter().map(row_bytes).sum::<u64>() + self.margin());
        // Below the lowest limit, a member still accepts some keys.
        rest.max(self.limit / 3).min(self.limit / 100 * KEY_MEMORY_PERCENT)
    }

    pub(super) fn margin(self) -> u64 {
        self.limit / 100 * MARGIN_PERCENT
    }

    /// Returns `1 / divisor` of the limit.
    fn fraction(self, divisor: u64) -> u64 {
        self.limit.max(LIMIT_BYTES_MIN) / divisor
    }

    /// Returns true if the limit is so low that small buffers matter more than speed.
    pub(crate) fn is_scarce(self) -> bool {
        self.limit <= 4 * LIMIT_BYTES_MIN
    }

    // Keys

    /// Returns the share of the keys while the process takes `process_bytes`, as the kernel counts it.
    ///
    /// Gaps in the heap can make the process larger than the account. Once it outgrows the keys, the clients and the
    /// reserve together, the share falls steadily. An eighth is left when only half of the reserve is free.
    pub(super) fn keys_beside(self, process_bytes: u64) -> u64 {
        let (keys, reserve) = (self.bytes(Share::Keys), self.bytes(Share::Reserve));
        let start = keys + self.bytes(Share::Clients) + reserve;
        let end = self.limit.saturating_sub(reserve / 2);
        if process_bytes <= start || end <= start {
            return keys;
        }
        let left_permille = end.saturating_sub(process_bytes) / (end - start).div_ceil(1_000);
        (keys / 1_000 * left_permille).max(keys / 8)
    }

    /// Returns the size that the keys may reach while a compaction lags behind that of another member. History takes
    /// less memory in a running member than at a start.
    pub(crate) fn tolerated_keys(self) -> u64 {
        let keys = self.bytes(Share::Keys);
        keys + keys.max(40 * MIB) / 4
    }

    /// Returns the most that the keys keep free for their deletion, instead of lending it.
    pub(super) fn kept_for_deletes(self) -> u64 {
        self.fraction(8)
    }

    /// Returns the size by which the writes in progress may exceed the share of the keys.
    pub(crate) fn keys_in_flight(self) -> u64 {
        self.fraction(16)
    }

    /// Returns the maximum size of the leases without their keys, so that their limit comes before the NOSPACE alarm.
    pub(crate) fn leases(self) -> u64 {
        self.bytes(Share::Keys) / 4 * 3
    }

    /// Returns the maximum size of the users and roles.
    pub(crate) fn users(self) -> u64 {
        self.bytes(Share::Keys) / 4
    }

    // Writes

    /// Returns the maximum size of the log entries in memory. Above it, the oldest ones are removed until half of it
    /// is free.
    pub(crate) fn log_cache(self) -> usize {
        (self.bytes(Share::Writes) / 6).min(super::CACHE_BYTES_MAX as u64) as usize
    }

    /// Returns the maximum size of the requests that a follower has not answered. The last request may exceed it.
    pub(crate) fn unanswered(self) -> usize {
        2 * self.log_cache()
    }

    /// Returns the size of the entries that wait for the disk or for apply at which a follower refuses more.
    pub(crate) fn backlog(self) -> usize {
        3 * self.log_cache()
    }

    /// Returns the size up to which a start also loads entries that are already applied.
    pub(crate) fn loaded_log(self) -> usize {
        4 * self.log_cache()
    }

    /// Returns the size of the changes that are not in the data file at which apply waits for a commit. The commit
    /// holds them a second time. The inbox of the watch hub refers to the same records, and has the same limit.
    pub(crate) fn unwritten(self) -> u64 {
        (self.bytes(Share::Writes) - 3 * MIB) / 5 * 2
    }

    /// Returns the size of the unwritten changes, or of the queued proposals, at which writes are refused.
    pub(crate) fn stalled_writes(self) -> u64 {
        self.fraction(8).min(256 * MIB)
    }

    /// Returns the maximum size of the changes that each member keeps for the backup.
    pub(crate) fn journal(self) -> usize {
        (self.bytes(Share::Writes) / 5 * 2).min(64 * MIB) as usize
    }

    // Requests and responses

    /// Returns the most that requests may hold, with borrowed memory.
    pub(crate) fn requests(self) -> u64 {
        self.fraction(8).min(super::REQUESTS_BYTES_MAX as u64)
    }

    /// Returns the most that the later parts of long responses may hold, with borrowed memory.
    pub(crate) fn responses(self) -> u64 {
        self.fraction(12).min(96 * MIB)
    }

    /// Returns the maximum size of the pairs in a response that is complete in memory before it is sent. Its text
    /// exists at the same time.
    pub(crate) fn whole_response(self) -> u64 {
        self.fraction(16)
    }

    /// Returns the maximum size of the values that a read keeps for sorting.
    pub(crate) fn sorted_values(self) -> usize {
        self.requests().min(super::SORTED_BYTES_MAX as u64) as usize
    }

    // Clients

    /// Returns the part of the keys' share that is lent only for large values, and not for new clients.
    pub(super) fn kept_for_large_blocks(self) -> u64 {
        self.fraction(4).min(48 * MIB)
    }

    /// Returns the size that the events of one revision may always have with their previous values.
    pub(crate) fn previous_values(self) -> u64 {
        self.fraction(32)
    }

    /// Returns the part of the clients' share that streams leave to requests that end at once.
    pub(crate) fn short_requests(self) -> u64 {
        (self.bytes(Share::Clients) / 2).min(16 * MIB)
    }

    /// Returns the flow-control window of an HTTP/2 stream: the part of a request that the client may send before the
    /// server reads it. The smaller one is the initial window of HTTP/2.
    pub(crate) fn stream_window(self) -> u32 {
        if self.is_scarce() { 65_535 } else { 256 << 10 }
    }

    /// Returns the maximum size of the tokens. Above it, the least recently used ones end.
    pub(crate) fn tokens(self) -> usize {
        (self.bytes(Share::Clients) / 5 * 2).min(64 * MIB) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::memory::{BATCH_BYTES_MAX, WAL_QUEUE_BYTES_MAX};

    fn limits() -> impl Iterator<Item = Shares> {
        (64..5_000).chain([1 << 20, u64::MAX >> 20]).map(|mib| Shares::of(mib * MIB))
    }

    #[test]
    fn the_shares_add_up_to_less_than_the_limit() {
        for shares in limits() {
            let others: u64 = TABLE.iter().map(|row| shares.bytes(row.0)).sum();
            assert!(others + shares.bytes(Share::Keys) < shares.limit, "{shares:?}");
        }
    }

    #[test]
    fn the_buffers_of_the_log_fit_together_under_every_limit() {
        for shares in limits() {
            assert!(2 * BATCH_BYTES_MAX <= shares.log_cache(), "the entries in flight must stay in the cache");
            assert!(shares.unanswered() < shares.backlog(), "a follower must accept all that its leader sends");
            assert!(shares.backlog() < WAL_QUEUE_BYTES_MAX, "a follower must refuse entries before an append blocks");
            assert!(shares.requests() <= shares.stalled_writes(), "large requests must wait, and not be refused");
        }
    }

    #[test]
    fn the_limit_of_the_chart_has_the_buffers_of_an_unlimited_member() {
        let sizes = |it: Shares| {
            let unwritten = it.unwritten().min(64 * MIB);
            (it.log_cache(), it.journal(), unwritten, it.stalled_writes(), it.requests(), it.responses())
        };
        assert_eq!(sizes(Shares::of(2 << 30)), sizes(Shares::of(u64::MAX)));
    }

    #[test]
    fn the_share_of_the_keys_falls_only_while_the_process_outgrows_the_account() {
        let keys_mib = |process_mib| Shares::of(128 * MIB).keys_beside(process_mib * MIB) / MIB;
        assert_eq!([0, 104, 108, 112, 120, 500].map(keys_mib), [82, 82, 63, 42, 10, 10]);
        for shares in limits() {
            let counted = shares.bytes(Share::Keys) + shares.bytes(Share::Clients) + shares.bytes(Share::Reserve);
            assert_eq!(shares.keys_beside(counted), shares.bytes(Share::Keys), "{shares:?}");
            assert_eq!(shares.keys_beside(shares.limit), shares.bytes(Share::Keys) / 8, "{shares:?}");
        }
    }

    #[test]
    fn the_named_minimum_is_the_lowest_limit_that_holds_the_keys() {
        for (limit_mib, key_mib) in [(32, 10), (64, 23), (128, 82), (256, 183), (512, 383), (2_048, 1_535)] {
            assert_eq!(Shares::of(limit_mib * MIB).bytes(Share::Keys) / MIB, key_mib);
        }
        for key_bytes in (25..2_000).map(|mib| mib * MIB) {
            let shares = Shares::holding(key_bytes);
            assert!(shares.bytes(Share::Keys) >= key_bytes, "{key_bytes}");
            assert!(Shares::of(shares.limit - MIB).bytes(Share::Keys) < key_bytes, "{key_bytes}");
        }
        assert_eq!(Shares::holding(0).limit, LIMIT_BYTES_MIN);
    }
}
