//! A model of which recorded changes are durable at a given point, and which ones a power cut may lose.
//!
//! Changes are durable after a sync. A sync of a file covers its data and size, a sync of a directory the names in it.
//!
//! A power cut may keep or lose any of the other changes. A write can also be kept in part, in sectors of 512 bytes, or
//! without the growth of the file. After a failed sync, the changes before it stay uncertain: the kernel considers them
//! written, so no later sync writes them again.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use super::recording::{FileId, Op, Recording};

/// Size of a sector in bytes. A disk writes a sector completely or not at all.
const SECTOR_BYTES: usize = 512;

/// The effect of a power cut on a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    Dropped,
    Kept,
    /// The data of a write is kept, but only up to the old length of the file.
    KeptWithoutGrowth,
    /// Some sectors of a write are kept. The number determines which ones.
    Torn(u64),
}

/// The state of the disk at one point of a recording.
#[derive(Debug)]
pub(super) struct DiskState {
    inodes: BTreeMap<FileId, Inode>,
    /// The durable names.
    names: BTreeMap<PathBuf, Node>,
    /// The names as the engine sees them.
    live: BTreeMap<PathBuf, Node>,
    pending_names: Vec<(usize, NameOp)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Node {
    Dir,
    File(FileId),
}

/// A change of a directory that is not synced yet: one name is removed, one is added, or both.
#[derive(Debug)]
struct NameOp {
    dir: PathBuf,
    removed: Option<PathBuf>,
    added: Option<(PathBuf, Node)>,
}

#[derive(Debug, Default)]
struct Inode {
    content: Vec<u8>,
    /// Hash of the calls that produced `content`.
    tag: u64,
    /// Calls that are not applied to `content` yet, in order.
    ops: Vec<(usize, DataOp, Durability)>,
}

#[derive(Clone, Debug)]
enum DataOp {
    Write { offset: usize, bytes: Arc<[u8]> },
    Allocate { end: usize },
    SetLen { len: usize },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Durability {
    Pending,
    Durable,
    /// A sync failed, so the change may or may not be on the disk.
    Uncertain,
}

/// A call that a power cut may undo.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PendingCall {
    /// Index of the call in the recording.
    pub(super) op: usize,
    pub(super) is_write: bool,
}

/// The content of a directory after a power cut.
#[derive(Debug)]
pub(super) struct DiskImage {
    pub(super) dirs: BTreeSet<PathBuf>,
    pub(super) files: BTreeMap<PathBuf, Vec<u8>>,
}

impl DiskState {
    /// Returns the state at the beginning of a recording.
    pub(super) fn begin(recording: &Recording) -> DiskState {
        let mut names: BTreeMap<PathBuf, Node> =
            recording.base_dirs.iter().map(|dir| (dir.clone(), Node::Dir)).collect();
        let mut inodes = BTreeMap::new();
        for (path, file, content) in &recording.base_files {
            names.insert(path.clone(), Node::File(*file));
            inodes.insert(*file, Inode { content: content.to_vec(), ..Inode::default() });
        }
        DiskState { inodes, live: names.clone(), names, pending_names: Vec::new() }
    }

    /// Advances to the state after the next call.
    pub(super) fn advance(&mut self, number: usize, op: &Op) {
        match op {
            Op::CreateDir { path } => self.name(number, None, Some((path.clone(), Node::Dir))),
            Op::Create { path, file } => {
                self.inodes.insert(*file, Inode::default());
                self.name(number, None, Some((path.clone(), Node::File(*file))));
            }
            Op::Rename { from, to } => {
                let node = self.live[from];
                self.name(number, Some(from.clone()), Some((to.clone(), node)));
            }
            Op::Remove { path } => self.name(number, Some(path.clone()), None),
            Op::SyncDir { path } => {
                let (synced, open) =
                    std::mem::take(&mut self.pending_names).into_iter().partition(|(_, op)| op.dir == *path);
                self.pending_names = open;
                let synced: Vec<(usize, NameOp)> = synced;
                synced.iter().for_each(|(_, op)| op.apply(&mut self.names));
            }
            Op::Write { file, offset, bytes } => {
                self.data(number, *file, DataOp::Write { offset: *offset as usize, bytes: Arc::clone(bytes) });
            }
            Op::Allocate { file, end } => self.data(number, *file, DataOp::Allocate { end: *end as usize }),
            Op::SetLen { file, len } => self.data(number, *file, DataOp::SetLen { len: *len as usize }),
            Op::Sync { file } => self.inode(*file).sync(Durability::Durable),
            Op::FailedSync { file } => self.inode(*file).sync(Durability::Uncertain),
            Op::Mark(_) => {}
        }
    }

    fn name(&mut self, number: usize, removed: Option<PathBuf>, added: Option<(PathBuf, Node)>) {
        let path = removed.as_ref().or(added.as_ref().map(|(path, _)| path)).expect("something changes");
        let op = NameOp { dir: path.parent().unwrap_or(Path::new("")).to_owned(), removed, added };
        op.apply(&mut self.live);
        self.pending_names.push((number, op));
    }

    fn inode(&mut self, file: FileId) -> &mut Inode {
        self.inodes.get_mut(&file).expect("a file that was created or there from the beginning")
    }

    fn data(&mut self, number: usize, file: FileId, op: DataOp) {
        self.inode(file).ops.push((number, op, Durability::Pending));
    }

    /// Returns the files that have a name, or may have one after a power cut.
    fn nameable(&self) -> BTreeSet<FileId> {
        let open = self.pending_names.iter().filter_map(|(_, op)| op.added.as_ref().map(|(_, node)| node));
        let nodes = self.names.values().chain(open);
        nodes.filter_map(|node| if let Node::File(file) = node { Some(*file) } else { None }).collect()
    }

    /// Returns the calls that a power cut at this point may undo.
    pub(super) fn pending_calls(&self) -> Vec<PendingCall> {
        let mut pending_calls: Vec<PendingCall> =
            self.pending_names.iter().map(|(op, _)| PendingCall { op: *op, is_write: false }).collect();
        for file in self.nameable() {
            let open = self.inodes[&file].ops.iter().filter(|(.., durability)| *durability != Durability::Durable);
            pending_calls.extend(
                open.map(|(op, data, _)| PendingCall { op: *op, is_write: matches!(data, DataOp::Write { .. }) }),
            );
        }
        pending_calls
    }

    /// Returns the names after a power cut with the given choices, and a hash of the state.
    fn names_with(&self, choices: &BTreeMap<usize, Choice>) -> (BTreeMap<PathBuf, Node>, u64) {
        let mut names = self.names.clone();
        for (number, op) in &self.pending_names {
            if choices[number] == Choice::Kept {
                op.apply(&mut names);
            }
        }
        let reachable = |path: &PathBuf| {
            let mut above = path.ancestors().skip(1).filter(|dir| !dir.as_os_str().is_empty());
            above.all(|dir| names.get(dir) == Some(&Node::Dir))
        };
        let names: BTreeMap<PathBuf, Node> =
            names.iter().filter(|(path, _)| reachable(path)).map(|(path, node)| (path.clone(), *node)).collect();
        let mut tag = 0;
        for (path, node) in &names {
            path.to_string_lossy().bytes().for_each(|byte| tag = mix(tag, u64::from(byte)));
            if let Node::File(file) = node {
                tag = mix(tag, self.inodes[file].tag_with(choices));
            }
        }
        (names, tag)
    }

    /// Returns a hash that identifies the state after a power cut with the given choices.
    pub(super) fn tag(&self, choices: &BTreeMap<usize, Choice>) -> u64 {
        self.names_with(choices).1
    }

    /// Returns the state after a power cut with the given choices.
    pub(super) fn image(&self, choices: &BTreeMap<usize, Choice>) -> DiskImage {
        let mut image = DiskImage { dirs: BTreeSet::new(), files: BTreeMap::new() };
        for (path, node) in self.names_with(choices).0 {
            match node {
                Node::Dir => drop(image.dirs.insert(path)),
                Node::File(file) => drop(image.files.insert(path, self.inodes[&file].content_with(choices))),
            }
        }
        image
    }
}

impl NameOp {
    fn apply(&self, names: &mut BTreeMap<PathBuf, Node>) {
        if let Some(removed) = &self.removed {
            names.remove(removed);
        }
        if let Some((path, node)) = &self.added {
            names.insert(path.clone(), *node);
        }
    }
}

impl Inode {
    /// Applies a successful or failed sync.
    fn sync(&mut self, outcome: Durability) {
        for (_, op, durability) in &mut self.ops {
            match (*durability, &op) {
                (Durability::Pending, _) => *durability = outcome,
                // Lengths are not part of the data pages, so the next sync writes the current length.
                (Durability::Uncertain, DataOp::Allocate { .. } | DataOp::SetLen { .. }) => *durability = outcome,
                _ => {}
            }
        }
        let certain = self.ops.iter().take_while(|(.., durability)| *durability == Durability::Durable).count();
        for (number, op, _) in self.ops.drain(..certain) {
            op.apply(Choice::Kept, &mut self.content);
            self.tag = mix(mix(self.tag, number as u64), 1);
        }
    }

    fn data_with<'a>(
        &'a self,
        choices: &'a BTreeMap<usize, Choice>,
    ) -> impl Iterator<Item = (usize, &'a DataOp, Choice)> {
        self.ops.iter().map(|(number, op, durability)| match durability {
            Durability::Durable => (*number, op, Choice::Kept),
            _ => (*number, op, choices[number]),
        })
    }

    fn tag_with(&self, choices: &BTreeMap<usize, Choice>) -> u64 {
        self.data_with(choices).fold(self.tag, |tag, (number, _, choice)| match choice {
            Choice::Dropped => tag,
            Choice::Kept => mix(mix(tag, number as u64), 1),
            Choice::KeptWithoutGrowth => mix(mix(tag, number as u64), 2),
            Choice::Torn(sectors) => mix(mix(tag, number as u64), sectors | 4),
        })
    }

    fn content_with(&self, choices: &BTreeMap<usize, Choice>) -> Vec<u8> {
        let mut content = self.content.clone();
        self.data_with(choices).for_each(|(_, op, choice)| op.apply(choice, &mut content));
        content
    }
}

impl DataOp {
    fn apply(&self, choice: Choice, content: &mut Vec<u8>) {
        match self {
            _ if choice == Choice::Dropped => {}
            DataOp::Allocate { end } => content.resize(content.len().max(*end), 0),
            DataOp::SetLen { len } => content.resize(*len, 0),
            DataOp::Write { offset, bytes } => {
                let grows = match choice {
                    Choice::Torn(sectors) => sectors & 1 == 1,
                    choice => choice == Choice::Kept,
                };
                if grows {
                    content.resize(content.len().max(offset + bytes.len()), 0);
                }
                let mut at = *offset;
                let end = (offset + bytes.len()).min(content.len());
                while at < end {
                    let sector_end = ((at / SECTOR_BYTES + 1) * SECTOR_BYTES).min(end);
                    let is_there = match choice {
                        Choice::Torn(sectors) => mix(sectors, (at / SECTOR_BYTES) as u64) & 1 == 1,
                        _ => true,
                    };
                    if is_there {
                        content[at..sector_end].copy_from_slice(&bytes[at - offset..sector_end - offset]);
                    }
                    at = sector_end;
                }
            }
        }
    }
}

/// Mixes a number into a hash (splitmix64).
pub(super) fn mix(tag: u64, number: u64) -> u64 {
    let mut z = (tag.rotate_left(17) ^ number).wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
