//! A recording of all changes that the engine makes to the disk, in order.

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::store::disk::OpenMode;

/// The id of a file, independent of its name. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct FileId(pub(super) usize);

/// A call that changed the disk. Paths are relative to the root of the recording.
#[derive(Clone, Debug)]
pub(crate) enum Op {
    CreateDir {
        path: PathBuf,
    },
    Create {
        path: PathBuf,
        file: FileId,
    },
    Rename {
        from: PathBuf,
        to: PathBuf,
    },
    Remove {
        path: PathBuf,
    },
    SyncDir {
        path: PathBuf,
    },
    Write {
        file: FileId,
        offset: u64,
        bytes: Arc<[u8]>,
    },
    /// The file now has a length of at least `end` bytes.
    Allocate {
        file: FileId,
        end: u64,
    },
    SetLen {
        file: FileId,
        len: u64,
    },
    /// A successful `fdatasync` or `fsync`. Both make data and size durable.
    Sync {
        file: FileId,
    },
    FailedSync {
        file: FileId,
    },
    Mark(Mark),
}

/// A note that a test adds to the recording. A workload consists of numbered steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    /// A new process has started, and the previous one has ended.
    Started,
    /// The test has requested a step from the engine. From now on the engine may contain it.
    Begun(u64),
    /// The engine has confirmed that this step and all steps before it are durable.
    Done(u64),
    /// The engine has restarted and contains this many steps. They count as confirmed.
    Restarted(usize),
}

/// A recording: the initial files, and all changes since then.
#[derive(Clone, Debug)]
pub(crate) struct Recording {
    root: PathBuf,
    pub(super) base_dirs: Vec<PathBuf>,
    pub(super) base_files: Vec<(PathBuf, FileId, Arc<[u8]>)>,
    pub(super) ops: Vec<Op>,
    names: HashMap<PathBuf, FileId>,
    files: usize,
}

impl Recording {
    pub(super) fn begin(root: &Path) -> Recording {
        let mut recording = Recording {
            root: root.to_owned(),
            base_dirs: Vec::new(),
            base_files: Vec::new(),
            ops: Vec::new(),
            names: HashMap::new(),
            files: 0,
        };
        recording.add_existing_files(root);
        recording
    }

    fn add_existing_files(&mut self, dir: &Path) {
        let mut paths: Vec<PathBuf> = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        for path in paths {
            let below = self.below(&path).expect("it was found below the root");
            if path.is_dir() {
                self.base_dirs.push(below);
                self.add_existing_files(&path);
            } else {
                let file = self.next_file(&below);
                self.base_files.push((below, file, std::fs::read(&path).unwrap().into()));
            }
        }
    }

    /// Returns all calls so far.
    pub(crate) fn ops(&self) -> &[Op] {
        &self.ops
    }

    /// Returns the recording without some of the calls, to simulate a faulty engine or a disk that ignores syncs.
    pub(crate) fn without(&self, mut is_omitted: impl FnMut(&Op) -> bool) -> Recording {
        let ops = self.ops.iter().filter(|op| !is_omitted(op)).cloned().collect();
        Recording { ops, ..self.clone() }
    }

    /// Returns true if a process has written or synced a file after a failed sync of that file.
    pub(crate) fn writes_after_a_failed_sync(&self) -> bool {
        let mut failed = Vec::new();
        self.ops.iter().any(|op| match op {
            Op::FailedSync { file } => {
                let again = failed.contains(file);
                failed.push(*file);
                again
            }
            Op::Sync { file } | Op::Write { file, .. } => failed.contains(file),
            Op::Mark(Mark::Started) => {
                failed.clear();
                false
            }
            _ => false,
        })
    }

    pub(super) fn push(&mut self, op: Op) {
        self.ops.push(op);
    }

    fn below(&self, path: &Path) -> Option<PathBuf> {
        path.strip_prefix(&self.root).ok().map(Path::to_owned)
    }

    fn next_file(&mut self, path: &Path) -> FileId {
        let file = FileId(self.files);
        self.files += 1;
        self.names.insert(path.to_owned(), file);
        file
    }

    pub(super) fn opened(&mut self, path: &Path, existed: bool, mode: OpenMode) -> Option<FileId> {
        let path = self.below(path)?;
        if !existed {
            let file = self.next_file(&path);
            self.push(Op::Create { path, file });
            return Some(file);
        }
        let file = *self.names.get(&path)?;
        if mode == OpenMode::CreateOrTruncate {
            self.push(Op::SetLen { file, len: 0 });
        }
        Some(file)
    }

    pub(super) fn created_dir(&mut self, path: &Path) {
        if let Some(path) = self.below(path) {
            self.push(Op::CreateDir { path });
        }
    }

    pub(super) fn renamed(&mut self, from: &Path, to: &Path) {
        if let (Some(from), Some(to)) = (self.below(from), self.below(to)) {
            if let Some(file) = self.names.remove(&from) {
                self.names.insert(to.clone(), file);
            }
            self.push(Op::Rename { from, to });
        }
    }

    pub(super) fn removed(&mut self, path: &Path) {
        if let Some(path) = self.below(path) {
            self.names.remove(&path);
            self.push(Op::Remove { path });
        }
    }

    pub(super) fn synced_dir(&mut self, path: &Path) {
        if let Some(path) = self.below(path) {
            self.push(Op::SyncDir { path });
        }
    }
}
