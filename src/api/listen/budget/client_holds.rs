//! The grants whose duration is up to a client: requests that are still arriving, and responses that are not read yet.
//!
//! Such a grant stays in its budget while no request waits, so that a burst of quick clients takes more time instead of
//! more memory. Once a request waits, the grants of slow clients move to the memory of their own connections. Only if
//! the account lacks that memory are connections closed.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use crate::{
    api::listen::control::{ConnectionControl, Transfer},
    base::memory::{MemoryAccount, TRANSFERS_BYTES_MAX, Use},
};

/// A quick client returns its memory within this time.
const QUICK_TIME_MAX: Duration = Duration::from_millis(50);
/// A client is slow if it takes longer than this to send or read as many bytes as it holds.
const SLOW_TIME: Duration = Duration::from_secs(1);
/// A client has stalled if it sends or reads next to nothing in this time.
const STALL_TIME: Duration = Duration::from_secs(2);
/// Bytes that a client may hold for each byte that it sends or reads within [`STALL_TIME`]. A request holds four times
/// its size, so a client must send the request within half a minute.
const HELD_BYTES_PER_PROGRESS: u64 = 60;

/// The consequence for a client that holds a grant for too long, if the grant cannot move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Penalty {
    Close,
    /// The grant also lasts while the client waits for the member.
    None,
}

/// The grants that clients hold, by their numbers, which rise with time.
#[derive(Debug, Default)]
pub(super) struct ClientHolds {
    in_budget: BTreeMap<u64, ClientHold>,
    moved: BTreeMap<u64, (ClientHold, Transfer)>,
    last_number: u64,
}

#[derive(Debug)]
struct ClientHold {
    bytes: u64,
    penalty: Penalty,
    connection: ConnectionControl,
    began: Instant,
    /// The start of the period in which the client's progress is measured, and the traffic up to then, in bytes.
    period: (Instant, u64),
}

impl ClientHold {
    /// Returns true if the client has sent and read at most `bytes` in a period of at least `time`. A period with more
    /// progress ends, and the next one begins.
    fn lacks_progress(&mut self, bytes: u64, time: Duration, now: Instant) -> bool {
        let (began, earlier_bytes) = self.period;
        if self.penalty == Penalty::None || now.saturating_duration_since(began) < time {
            return false;
        }
        let traffic_bytes = self.connection.traffic_bytes();
        let is_lacking = traffic_bytes - earlier_bytes <= bytes;
        if !is_lacking {
            self.period = (now, traffic_bytes);
        }
        is_lacking
    }

    fn is_slow(&mut self, now: Instant) -> bool {
        self.lacks_progress(self.bytes, SLOW_TIME, now)
    }

    fn is_stalled(&mut self, now: Instant) -> bool {
        self.lacks_progress(self.bytes / HELD_BYTES_PER_PROGRESS, STALL_TIME, now)
    }
}

impl ClientHolds {
    /// Returns the number of the new hold.
    pub(super) fn begin(&mut self, bytes: u64, penalty: Penalty, connection: ConnectionControl, now: Instant) -> u64 {
        self.last_number += 1;
        let period = (now, connection.traffic_bytes());
        self.in_budget.insert(self.last_number, ClientHold { bytes, penalty, connection, began: now, period });
        self.last_number
    }

    /// Ends a hold. Returns the bytes that had moved to its connection, and that the budget must count again.
    pub(super) fn end(&mut self, number: u64) -> u64 {
        self.in_budget.remove(&number);
        self.moved.remove(&number).map_or(0, |(hold, _)| hold.bytes)
    }

    /// Moves the oldest holds to their connections, until they cover `missing_bytes`. Returns the moved bytes.
    pub(super) fn move_out(&mut self, missing_bytes: u64, account: &MemoryAccount, now: Instant) -> u64 {
        let mut moved_bytes = 0;
        while moved_bytes < missing_bytes
            && let Some(oldest) = self.in_budget.first_entry()
            && now.saturating_duration_since(oldest.get().began) >= QUICK_TIME_MAX
            && has_memory_for_transfer(account, oldest.get().bytes)
            && let Some(transfer) = oldest.get().connection.begin_transfer(oldest.get().bytes)
        {
            let (number, hold) = oldest.remove_entry();
            moved_bytes += hold.bytes;
            self.moved.insert(number, (hold, transfer));
        }
        moved_bytes
    }

    /// Closes connections until their holds cover `missing_bytes`: first stalled ones, then the newest slow ones. The
    /// oldest hold, and those within `spared_bytes`, may be slow, so that some slow clients always finish.
    pub(super) fn close_slow(&mut self, missing_bytes: u64, spared_bytes: u64, now: Instant) {
        let moved = self.moved.values().map(|(hold, _)| hold);
        let closed = moved.chain(self.in_budget.values()).filter(|hold| hold.connection.is_closed());
        let mut freed_bytes: u64 = closed.map(|hold| hold.bytes).sum();
        let mut close_if = |hold: &mut ClientHold, is_due: fn(&mut ClientHold, Instant) -> bool| {
            if freed_bytes < missing_bytes && is_due(hold, now) && !hold.connection.is_closed() {
                hold.connection.reclaim(hold.bytes);
                freed_bytes += hold.bytes;
            }
        };

        let mut older_bytes = 0;
        let mut unspared = Vec::new();
        for (position, hold) in self.in_budget.values_mut().enumerate() {
            older_bytes += hold.bytes;
            if position > 0 && older_bytes > spared_bytes {
                unspared.push(hold);
            } else {
                close_if(hold, ClientHold::is_stalled);
            }
        }
        // The memory of a moved hold lets another hold move.
        self.moved.values_mut().for_each(|(hold, _)| close_if(hold, ClientHold::is_stalled));
        unspared.into_iter().rev().for_each(|hold| close_if(hold, ClientHold::is_slow));
    }
}

/// Returns true if the transfers, with `bytes` more, leave as much memory to other clients as they take.
fn has_memory_for_transfer(account: &MemoryAccount, bytes: u64) -> bool {
    let bytes_max = account.available_to_transfers().saturating_sub(bytes).min(TRANSFERS_BYTES_MAX);
    account.used(Use::Transfers) + bytes <= bytes_max && !account.is_near_limit()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::api::listen::connection_memory::ConnectionMemory;

    const MIB: u64 = 1 << 20;

    fn connections(count: usize, account: &Arc<MemoryAccount>) -> Vec<ConnectionControl> {
        let never = CancellationToken::new();
        let connect = |_| ConnectionControl::with_member(&never, &never, ConnectionMemory::new(account, false));
        (0..count).map(connect).collect()
    }

    fn holds_of(clients: &[ConnectionControl], penalty: Penalty, now: Instant) -> ClientHolds {
        let mut holds = ClientHolds::default();
        clients.iter().for_each(|client| _ = holds.begin(MIB, penalty, client.clone(), now));
        holds
    }

    fn closed(clients: &[ConnectionControl]) -> Vec<usize> {
        (0..clients.len()).filter(|number| clients[*number].is_closed()).collect()
    }

    #[test]
    fn only_the_needed_holds_of_slow_clients_move_to_their_connections() {
        let (account, now) = (MemoryAccount::new(1_024 * MIB), Instant::now());
        let clients = connections(3, &account);
        let (mut holds, idle_bytes) = (holds_of(&clients, Penalty::Close, now), clients[0].memory_bytes());
        assert_eq!(holds.move_out(2 * MIB, &account, now), 0);
        assert_eq!(holds.move_out(2 * MIB, &account, now + QUICK_TIME_MAX), 2 * MIB);
        assert_eq!(Vec::from_iter(clients.iter().map(|client| client.memory_bytes() - idle_bytes)), [MIB, MIB, 0]);
        assert_eq!([1, 2, 3].map(|number| holds.end(number)), [MIB, MIB, 0]);
        assert_eq!(account.used(Use::Transfers), 0);
    }

    #[test]
    fn transfers_leave_memory_to_other_clients() {
        let (account, now) = (MemoryAccount::new(128 * MIB), Instant::now());
        let mut holds = holds_of(&connections(200, &account), Penalty::Close, now);
        let available_bytes = account.available_to_transfers();
        let moved_bytes = holds.move_out(u64::MAX, &account, now + QUICK_TIME_MAX);
        assert_eq!(moved_bytes / MIB, available_bytes / 2 / MIB);
        account.set_anonymous(64 * MIB);
        assert!(account.available_to_streams() >= moved_bytes, "even beside a large heap");
    }

    #[test]
    fn closes_only_as_many_slow_clients_as_needed_and_spares_the_oldest() {
        let (clients, now) = (connections(6, &MemoryAccount::new(128 * MIB)), Instant::now());
        let mut holds = holds_of(&clients, Penalty::Close, now);
        holds.close_slow(2 * MIB, 2 * MIB, now + SLOW_TIME / 2);
        assert!(closed(&clients).is_empty());
        clients.iter().for_each(|client| client.add_traffic(100 << 10));
        clients[5].add_traffic(MIB as usize);
        // The second search counts the connections that are still closing.
        (0..2).for_each(|_| holds.close_slow(2 * MIB, 2 * MIB, now + SLOW_TIME));
        assert_eq!(closed(&clients), [3, 4]);
        clients[5].add_traffic(2 * MIB as usize);
        holds.close_slow(u64::MAX, 2 * MIB, now + STALL_TIME);
        assert_eq!(closed(&clients), [2, 3, 4]);
        holds.close_slow(u64::MAX, 2 * MIB, now + 2 * STALL_TIME);
        assert_eq!(closed(&clients).len(), 6);
    }

    #[test]
    fn a_client_that_may_wait_for_the_member_keeps_its_connection() {
        let (clients, now) = (connections(3, &MemoryAccount::new(128 * MIB)), Instant::now());
        holds_of(&clients, Penalty::None, now).close_slow(u64::MAX, 0, now + STALL_TIME);
        assert!(closed(&clients).is_empty());
    }
}
