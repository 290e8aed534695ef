//! Opens and creates files.
//!
//! A new file is written completely under a temporary name and then renamed, so a crash leaves either a complete file
//! or none.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    base::sync::Mutex,
    store::disk::{Disk, File, OpenMode, durable_rename, grow, sync_parent},
};

use super::{
    Db, FileState, Inner, Options, Writer, address_space,
    error::BoltError,
    freelist::{Freelist, RunCounts},
    meta::{META_PAGE_BYTES, Meta, NO_FREELIST, PAGE_BYTES_MIN},
    page::{self, FIRST_DATA_PAGE, HEADER_BYTES, Pages, Run},
    read::ReadTx,
    walk::{self, KnownLeaves},
};

/// Page size of new files.
const NEW_PAGE_BYTES: u32 = 4096;
const NEW_FREELIST_PAGE: u64 = 2;
const NEW_ROOT_PAGE: u64 = 3;
const NEW_PAGES: u64 = 4;
/// Number of times that the search for the second meta page doubles the page size, starting at 1 KiB.
const PROBE_DOUBLINGS_MAX: u32 = 14;

pub(super) fn open(disk: &dyn Disk, path: &Path, options: &Options, known: &KnownLeaves<'_>) -> Result<Db, BoltError> {
    let exists = disk.exists(path).map_err(BoltError::io(path, "checking if it exists"))?;
    let created = if exists { None } else { create(disk, path)? };
    let file = match created {
        Some(file) => file,
        None => {
            let file = disk.open(path, OpenMode::ReadWrite).map_err(BoltError::io(path, "opening"))?;
            lock(&*file, path)?;
            persist_last_commit(disk, &*file, path)?;
            file
        }
    };
    let mut inner = map_file(file, path, options.map_bytes_max)?;
    let meta = inner.state.get_mut().meta;
    let (freelist, freelist_run) = load_freelist(&inner.pages(&meta), &meta, known)?;
    inner.state.get_mut().free_pages = freelist.pages();
    let writer = inner.writer.get_mut();
    (writer.freelist, writer.freelist_run) = (freelist, freelist_run);
    Ok(Db { inner: Arc::new(inner) })
}

/// Opens the last commit without writing to the file. A shared lock keeps other processes from writing to it. The file
/// may have additional bytes after its last page, such as the hash at the end of a snapshot.
pub(super) fn open_read_only(disk: &dyn Disk, path: &Path) -> Result<ReadTx, BoltError> {
    let file = disk.open(path, OpenMode::Read).map_err(BoltError::io(path, "opening"))?;
    map_read_only(file, path)
}

pub(super) fn map_read_only(file: Box<dyn File>, path: &Path) -> Result<ReadTx, BoltError> {
    if !file.try_lock_shared().map_err(BoltError::io(path, "locking"))? {
        return Err(BoltError::Locked { path: path.to_owned() });
    }
    Ok(ReadTx::open(Arc::new(map_file(file, path, 0)?)))
}

/// Makes the last commit of an earlier process durable.
///
/// The name of the file may not be durable, if that process ended before it synced the directory. The commit may not be
/// durable either, if the sync of its meta page failed: the kernel then considers the page written, and no later sync
/// writes it again. So this function writes the meta pages again. The pages that they refer to were synced before.
///
/// Without this, new commits would build on a meta page that is not on the disk, and would overwrite pages that the
/// meta page on the disk still refers to.
fn persist_last_commit(disk: &dyn Disk, file: &dyn File, path: &Path) -> Result<(), BoltError> {
    let failed = |action| BoltError::io(path, action);
    let page_bytes = u64::from(read_meta(file, path)?.0.page_bytes);
    for offset in [0, page_bytes] {
        let mut bytes = [0; META_PAGE_BYTES];
        match file.read_exact_at(&mut bytes, offset) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => continue,
            outcome => outcome.map_err(failed("reading a meta page"))?,
        }
        file.write_all_at(&bytes, offset).map_err(failed("writing a meta page again"))?;
    }
    file.sync_all().map_err(failed("syncing the last commit"))?;
    sync_parent(disk, path).map_err(failed("syncing its directory"))
}

/// Maps a file into memory. The caller must have locked the file. The freelist is not loaded.
fn map_file(file: Box<dyn File>, path: &Path, wanted_map_bytes: u64) -> Result<Inner, BoltError> {
    let file_bytes = file.len().map_err(BoltError::io(path, "reading the length"))?;
    let (meta, slots) = read_meta(&*file, path)?;
    if file_bytes < meta.used_bytes() {
        return Err(BoltError::TooShort { path: path.to_owned(), file_bytes, needed_bytes: meta.used_bytes() });
    }
    let (map, map_bytes_max) = address_space::map(file.descriptor(), wanted_map_bytes, file_bytes)
        .map_err(BoltError::io(path, "mapping into memory"))?;
    // The high-water mark of a damaged meta page is unknown, so the file must not be truncated until that page is
    // rewritten.
    let all_pages = file_bytes.div_ceil(u64::from(meta.page_bytes));
    let slot_high_water = slots.map(|slot| slot.map_or(all_pages, |meta| meta.high_water));
    let state = FileState {
        meta,
        file_bytes,
        synced_bytes: file_bytes,
        free_runs: RunCounts::NONE,
        free_pages: 0,
        readers: Default::default(),
        poisoned: false,
    };
    let writer = Writer { freelist: Freelist::default(), freelist_run: None, slot_high_water };
    Ok(Inner {
        path: path.to_owned(),
        file,
        map,
        map_bytes_max,
        wanted_map_bytes,
        resizing: Default::default(),
        state: Mutex::new(state),
        writer: Mutex::new(writer),
    })
}

fn lock(file: &dyn File, path: &Path) -> Result<(), BoltError> {
    match file.try_lock_exclusive().map_err(BoltError::io(path, "locking"))? {
        true => Ok(()),
        false => Err(BoltError::Locked { path: path.to_owned() }),
    }
}

/// Creates and locks a new file. Returns `None` if another process has created it in the meantime.
fn create(disk: &dyn Disk, path: &Path) -> Result<Option<Box<dyn File>>, BoltError> {
    let failed = |action| BoltError::io(path, action);
    let temporary = temporary_path(path);
    // Reuse an existing temporary file, but do not truncate it before it is locked: another process may be writing it.
    let file = match disk.open(&temporary, OpenMode::CreateNew) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => disk.open(&temporary, OpenMode::ReadWrite),
        opened => opened,
    };
    let file = file.map_err(failed("creating it under a temporary name"))?;
    lock(&*file, path)?;
    if disk.exists(path).map_err(failed("checking if it exists"))? {
        drop(file);
        return match disk.remove(&temporary) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("removing a temporary file")(error)),
            _ => Ok(None),
        };
    }
    let content = new_file();
    file.set_len(0).map_err(failed("truncating a temporary file"))?;
    grow(&*file, 0, content.len() as u64).map_err(failed("allocating disk space"))?;
    file.write_all_at(&content, 0).map_err(failed("writing the first pages"))?;
    file.sync_all().map_err(failed("syncing the first pages"))?;
    durable_rename(disk, &temporary, path).map_err(failed("renaming a temporary file"))?;
    Ok(Some(file))
}

fn temporary_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    PathBuf::from(name)
}

/// Returns the content of a new file: two meta pages, an empty freelist and an empty root bucket.
fn new_file() -> Vec<u8> {
    let size = NEW_PAGE_BYTES as usize;
    let meta = |txid| Meta {
        page_bytes: NEW_PAGE_BYTES,
        root: NEW_ROOT_PAGE,
        sequence: 0,
        freelist_crc: 0,
        freelist: NEW_FREELIST_PAGE,
        high_water: NEW_PAGES,
        txid,
    };
    let mut content = [meta(0).encode(), meta(1).encode(), vec![0; 2 * size]].concat();
    page::put_header(&mut content[2 * size..], NEW_FREELIST_PAGE, page::FREELIST, 0, 0);
    page::put_header(&mut content[3 * size..], NEW_ROOT_PAGE, page::LEAF, 0, 0);
    content
}

/// Returns the current meta page, which is the valid one with the higher txid, and the content of both meta pages. The
/// content is `None` for a damaged page.
pub(super) fn read_meta(file: &dyn File, path: &Path) -> Result<(Meta, [Option<Meta>; 2]), BoltError> {
    let first = read_meta_at(file, path, 0)?;
    let second = match &first {
        Ok(meta) => {
            let offset = u64::from(meta.page_bytes);
            read_meta_at(file, path, offset)?.map_err(|reason| format!("at byte {offset}: {reason}"))
        }
        Err(_) => find_second_meta(file, path)?,
    };
    let slots = [first.as_ref().ok().copied(), second.as_ref().ok().copied()];
    match (first, second) {
        (Ok(first), Ok(second)) if second.page_bytes == first.page_bytes && second.txid > first.txid => {
            Ok((second, slots))
        }
        (Ok(first), _) => Ok((first, slots)),
        (Err(_), Ok(second)) => Ok((second, slots)),
        (Err(first), Err(second)) => Err(BoltError::DamagedMetaPages { path: path.to_owned(), first, second }),
    }
}

/// Searches for the second meta page if the first one is damaged. Its offset is the page size, which is unknown without
/// the first page, so all supported sizes are tried.
fn find_second_meta(file: &dyn File, path: &Path) -> Result<Result<Meta, String>, BoltError> {
    let mut problem = String::new();
    for doublings in 0..=PROBE_DOUBLINGS_MAX {
        let offset = u64::from(PAGE_BYTES_MIN) << doublings;
        match read_meta_at(file, path, offset)? {
            Ok(meta) if u64::from(meta.page_bytes) == offset => return Ok(Ok(meta)),
            Ok(meta) => problem = format!("at byte {offset}: page size is {} bytes", meta.page_bytes),
            Err(reason) if offset == u64::from(NEW_PAGE_BYTES) => problem = format!("at byte {offset}: {reason}"),
            Err(_) => {}
        }
    }
    Ok(Err(format!("{problem}; no valid meta page at any other page size")))
}

pub(super) fn read_meta_at(file: &dyn File, path: &Path, offset: u64) -> Result<Result<Meta, String>, BoltError> {
    let mut bytes = [0; META_PAGE_BYTES];
    match file.read_exact_at(&mut bytes, offset) {
        Ok(()) => Ok(Meta::decode(&bytes)),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(Err("the file ends before it".to_owned())),
        Err(error) => Err(BoltError::io(path, "reading a meta page")(error)),
    }
}

/// Returns the freelist, and the pages that store it, if any. If the file does not contain the freelist, because it was
/// not closed cleanly, the freelist is rebuilt by walking the tree. So is a freelist with a wrong checksum.
fn load_freelist(
    pages: &Pages<'_>,
    meta: &Meta,
    known: &KnownLeaves<'_>,
) -> Result<(Freelist, Option<Run>), BoltError> {
    let is_intact = || pages.raw(meta.freelist).is_ok_and(|bytes| crc32c::crc32c(bytes) == meta.freelist_crc);
    let is_damaged = meta.freelist != NO_FREELIST && meta.seal().is_some() && !is_intact();
    if is_damaged {
        tracing::warn!(path = %pages.path.display(), page = meta.freelist, "rebuilding the damaged list of free pages");
    }
    if meta.freelist == NO_FREELIST || is_damaged {
        let mut freelist = Freelist::default();
        for run in walk::reachable(pages, meta.root, known)?.gaps(FIRST_DATA_PAGE, meta.high_water) {
            freelist.free(run).map_err(|twice| pages.damaged(twice.0, "is free twice"))?;
        }
        return Ok((freelist, None));
    }
    let (ids, run) = read_freelist(pages, meta.freelist)?;
    let mut freelist = Freelist::default();
    for id in ids {
        let in_use = id == meta.root || (run.first..run.end()).contains(&id);
        if in_use || !(FIRST_DATA_PAGE..meta.high_water).contains(&id) {
            return Err(
                pages.damaged(meta.freelist, format!("lists page {id} as free, but it is in use or not a data page"))
            );
        }
        let twice = |_| pages.damaged(meta.freelist, format!("lists page {id} twice"));
        freelist.free(Run { first: id, count: 1 }).map_err(twice)?;
    }
    Ok((freelist, Some(run)))
}

/// Returns the page numbers in a stored freelist, and the pages that the freelist itself occupies.
pub(super) fn read_freelist<'a>(
    pages: &Pages<'a>,
    first: u64,
) -> Result<(impl Iterator<Item = u64> + use<'a>, Run), BoltError> {
    let bytes = pages.raw(first)?;
    if page::u16_at(bytes, 8) != page::FREELIST {
        return Err(pages.damaged(first, format!("has flags {:#x}, not a freelist", page::u16_at(bytes, 8))));
    }
    // A count of 0xFFFF means that the first number is the actual count.
    let (count, body) = match page::u16_at(bytes, 10) {
        u16::MAX => (page::u64_at(bytes, HEADER_BYTES), &bytes[HEADER_BYTES + 8..]),
        count => (u64::from(count), &bytes[HEADER_BYTES..]),
    };
    if count > body.len() as u64 / 8 {
        return Err(pages.damaged(first, format!("has a count of {count} free pages, more than fit in it")));
    }
    let ids = body.as_chunks::<8>().0.iter().take(count as usize).map(|id| page::u64_at(id, 0));
    let run = Run { first, count: 1 + u64::from(page::overflow_of(bytes)) };
    Ok((ids, run))
}
