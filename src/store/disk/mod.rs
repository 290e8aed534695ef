//! All file operations of the storage engine, behind the traits [`Disk`] and [`File`].
//!
//! The log and the tree never use `std::fs` directly, so tests can record, fail and interrupt each call. Every [`File`]
//! has a real file descriptor, because the tree maps its file into memory. This module knows nothing of file formats
//! and repeats only a system call that was interrupted (`EINTR`). In particular, it never repeats a failed sync: the
//! kernel may have dropped the pages, so their content on the disk is unknown.
//!
//! A created, renamed or removed name is durable only after [`Disk::sync_dir`]. Use [`durable_rename`] to put a
//! finished file in place. An earlier process may have ended before it synced a name, so sync the name of an existing
//! file before relying on it.

mod file_system;
mod in_place;
mod paced;
mod real;
mod reservation;
#[cfg(test)]
pub(crate) mod sim;
mod unnamed;
mod unsynced;

pub(crate) use self::{
    file_system::{
        Disk, File, OpenMode, ZEROS_BYTES_MAX, create_dir_durably, durable_rename, grow, is_full, sync_parent,
        with_needed_bytes, write_zeros,
    },
    real::RealDisk,
};
pub(crate) use self::{
    file_system::{free_bytes_of, is_failed_read},
    in_place::{create_store_dir, is_copied_on_btrfs, write_in_place},
    paced::Pacer,
    reservation::reservation_limit,
    unnamed::UnnamedFile,
    unsynced::UnsyncedDisk,
};
