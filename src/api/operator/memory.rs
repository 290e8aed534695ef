//! The account of memory in the report of a member. `revgate doctor` reads the same type.

use std::{cmp::Reverse, collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use crate::base::{input::format_bytes, memory::MemoryAccount, sort};

#[derive(Deserialize, Serialize)]
pub(crate) struct MemoryJson {
    limit_bytes: u64,
    /// Counted memory, by its use.
    used_bytes: BTreeMap<String, u64>,
    /// Memory that further connections, streams and watches may take.
    available_bytes: u64,
}

impl MemoryJson {
    pub(super) fn of(account: &MemoryAccount) -> MemoryJson {
        MemoryJson {
            limit_bytes: account.shares().limit(),
            used_bytes: account.uses().map(|(kind, bytes)| (kind.to_owned(), bytes)).collect(),
            available_bytes: account.available_to_streams(),
        }
    }
}

impl fmt::Display for MemoryJson {
    /// Lists the uses that hold memory, largest first.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut uses = Vec::from_iter(self.used_bytes.iter().filter(|(_, bytes)| **bytes > 0));
        sort::by_key(&mut uses, |(_, bytes)| Reverse(**bytes));
        let total = self.used_bytes.values().copied().fold(0, u64::saturating_add);
        let uses = Vec::from_iter(uses.iter().map(|(kind, bytes)| format!("{kind} {}", format_bytes(**bytes))));
        let [total, limit, available] = [total, self.limit_bytes, self.available_bytes].map(format_bytes);
        write!(f, "{total} of {limit} counted ({}); {available} left for clients", uses.join(", "))
    }
}
