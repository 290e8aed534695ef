//! Compares the log with a model that stores entries in a map, after random appends, truncations and reopenings.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Step {
    /// Consecutive entries that replace the last `back` ones.
    Entries {
        back: u64,
        sizes: Vec<usize>,
    },
    HardState(u8),
    Truncate {
        back: u64,
    },
    Purge {
        /// Index of the last purged entry, relative to the last entry of the log.
        beyond: i64,
    },
    Reopen {
        from_index: u64,
    },
}

#[derive(Default)]
struct Model {
    entries: BTreeMap<u64, LogEntry>,
    last: u64,
    purged: Option<(u64, u64)>,
    state: Option<Bytes>,
    clock: u64,
}

impl Model {
    fn purged_index(&self) -> u64 {
        self.purged.map_or(0, |(index, _)| index)
    }

    fn records(&mut self, step: &Step) -> Vec<LogRecord> {
        self.clock += 1;
        match step {
            Step::Entries { back, sizes } => {
                let mut index = self.last.saturating_sub(*back).max(self.purged_index());
                let clock = self.clock;
                let mut next = |size: &usize| {
                    index += 1;
                    LogEntry { index, term: clock, kind: (clock % 3) as u32, data: vec![clock as u8; *size].into() }
                };
                let entries: Vec<LogEntry> = sizes.iter().map(&mut next).collect();
                for entry in &entries {
                    self.entries.split_off(&entry.index);
                    self.entries.insert(entry.index, entry.clone());
                    self.last = entry.index;
                }
                entries.into_iter().map(LogRecord::Entry).collect()
            }
            Step::HardState(byte) => {
                let state = Bytes::from(vec![*byte; 1 + usize::from(*byte)]);
                self.state = Some(state.clone());
                vec![LogRecord::HardState(state)]
            }
            Step::Truncate { back } => {
                let last_index = self.last.saturating_sub(*back);
                self.entries.split_off(&(last_index + 1));
                self.last = last_index.max(self.purged_index());
                vec![LogRecord::Truncate { last_index }]
            }
            Step::Purge { beyond } => {
                let index = self.last.saturating_add_signed(*beyond);
                if index >= self.purged_index() {
                    self.purged = Some((index, self.clock));
                    self.entries = self.entries.split_off(&(index + 1));
                    self.last = self.last.max(index);
                }
                vec![LogRecord::Purge { index, term: self.clock }]
            }
            Step::Reopen { .. } => vec![],
        }
    }

    fn assert_recovered(&self, recovered: &Recovered, from_index: u64) {
        let expected: Vec<&LogEntry> = self.entries.range(from_index..).map(|(_, entry)| entry).collect();
        assert_eq!(recovered.entries.iter().collect::<Vec<_>>(), expected);
        assert_eq!((&recovered.hard_state, recovered.purged), (&self.state, self.purged));
        assert_eq!((&recovered.metadata[..], &recovered.repaired), (&b"metadata"[..], &None));
    }
}

/// Checks that the entries from `first` on can be read while the log is open. Entries before it were not read when the
/// log was opened.
fn assert_readable(wal: &Wal, model: &Model, first: u64) {
    let reader = wal.entry_reader();
    let expected: Vec<LogEntry> = model.entries.range(first..).map(|(_, entry)| entry.clone()).collect();
    let Some(begin) = expected.first().map(|entry| entry.index) else { return };
    assert_eq!(reader.read(begin..u64::MAX, usize::MAX).unwrap(), expected);
    // A limit ends the result early.
    let some = reader.read(begin..u64::MAX, 1000).unwrap();
    let bytes: usize = some.iter().map(|entry| entry.data.len()).sum();
    assert!(some.len() == 1 || bytes <= 1000);
    assert_eq!(some, expected[..some.len()]);
    let middle = begin + expected.len() as u64 / 2;
    assert_eq!(reader.read(middle..middle + 1, 0).unwrap(), expected[(middle - begin) as usize..][..1]);
}

fn step() -> impl Strategy<Value = Step> {
    let size = prop_oneof![4 => 0_usize..200, 2 => 400_usize..1500, 1 => 4000_usize..6000];
    prop_oneof![
        8 => (prop_oneof![3 => Just(0), 1 => 0_u64..8], proptest::collection::vec(size, 1..6))
            .prop_map(|(back, sizes)| Step::Entries { back, sizes }),
        2 => any::<u8>().prop_map(Step::HardState),
        1 => (0_u64..6).prop_map(|back| Step::Truncate { back }),
        1 => (-12_i64..4).prop_map(|beyond| Step::Purge { beyond }),
        1 => (0_u64..60).prop_map(|from_index| Step::Reopen { from_index }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn recovered_entries_match_the_model(
        steps in proptest::collection::vec(step(), 1..60),
        from_index in 0_u64..60,
        kept in 0_usize..3,
        is_reusing: bool,
    ) {
        let temp = TempDir::new().unwrap();
        let options = Options { purged_segments_kept: kept, ..SMALL };
        let open = if is_reusing { open_reusing } else { open_on };
        let reopen = |from_index| open(Arc::new(RealDisk), temp.path(), from_index, options.clone()).unwrap();
        let mut model = Model::default();
        let mut wal = reopen(1).0;
        let mut readable_from = 1;
        let (sender, outcomes) = mpsc::channel();
        let mut appended = 0;
        for step in &steps {
            if let Step::Reopen { from_index } = step {
                wal.close().unwrap();
                let (reopened, recovered) = reopen(*from_index);
                model.assert_recovered(&recovered, *from_index);
                wal = reopened;
                readable_from = *from_index;
                assert_readable(&wal, &model, readable_from);
            } else {
                let sender = sender.clone();
                let number = appended;
                appended += 1;
                let done = move |outcome: Result<WriteTimes, WalError>| sender.send((number, outcome.is_ok())).unwrap();
                wal.append(model.records(step), Box::new(done));
            }
        }
        append(&wal, Vec::new()).unwrap();
        assert_readable(&wal, &model, readable_from);
        wal.close().unwrap();
        drop(sender);
        let expected: Vec<_> = (0..appended).map(|number| (number, true)).collect();
        prop_assert_eq!(outcomes.iter().collect::<Vec<_>>(), expected);
        for from_index in [0, from_index] {
            let (wal, recovered) = reopen(from_index);
            model.assert_recovered(&recovered, from_index);
            wal.close().unwrap();
        }
    }
}
