//! Uploads to a directory, in files that other users cannot read. `object_store` would create them as the umask allows.
//!
//! As in that library, a file has the name `PATH#NUMBER` until it is complete and synced, so no list shows it.

use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use object_store::{MultipartUpload, PutPayload, PutResult, UploadPart};
use tokio::runtime::Handle;

use crate::base::task;

/// Bit of a directory whose files get its group, as on a volume with Kubernetes' `fsGroup`.
const SET_GROUP: u32 = 0o2000;

/// An upload of one object. Dropping it removes an unfinished file.
#[derive(Debug)]
pub(super) struct PrivateUpload {
    /// `None` after the upload has ended.
    staged: Option<Arc<Staged>>,
    offset: u64,
}

#[derive(Debug)]
struct Staged {
    file: File,
    path: PathBuf,
    target: PathBuf,
    is_published: bool,
}

/// Writes a whole object.
pub(super) async fn put(target: PathBuf, data: PutPayload) -> object_store::Result<()> {
    blocking(move || {
        let staged = Staged::create(target)?;
        staged.write(&data, 0)?;
        staged.publish()
    })
    .await
}

impl PrivateUpload {
    pub(super) async fn begin(target: PathBuf) -> object_store::Result<PrivateUpload> {
        Ok(PrivateUpload { staged: Some(Arc::new(blocking(|| Staged::create(target)).await?)), offset: 0 })
    }
}

#[async_trait]
impl MultipartUpload for PrivateUpload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        let (staged, offset) = (self.staged.clone(), self.offset);
        self.offset += data.content_length() as u64;
        Box::pin(blocking(move || staged.ok_or_else(out_of_order)?.write(&data, offset)))
    }

    async fn complete(&mut self) -> object_store::Result<PutResult> {
        let staged = self.staged.take();
        blocking(|| staged.and_then(Arc::into_inner).ok_or_else(out_of_order)?.publish()).await?;
        Ok(PutResult { e_tag: None, version: None, extensions: Default::default() })
    }

    async fn abort(&mut self) -> object_store::Result<()> {
        let staged = self.staged.take();
        blocking(|| {
            drop(staged);
            Ok(())
        })
        .await
    }
}

impl Drop for PrivateUpload {
    fn drop(&mut self) {
        // A call to a network file system may never return.
        if let Some(staged) = self.staged.take().filter(|_| Handle::try_current().is_ok()) {
            drop(task::spawn_blocking(|| drop(staged)));
        }
    }
}

impl Staged {
    fn create(target: PathBuf) -> io::Result<Staged> {
        let mut path = target.clone().into_os_string();
        path.push(format!("#{}", fastrand::u32(1..)));
        let path = PathBuf::from(path);
        loop {
            let mode = prepare(parent(&path)?)?;
            match File::options().write(true).create_new(true).mode(mode & 0o666).open(&path) {
                // A delete of the last object has just removed the folder.
                Err(error) if error.kind() == io::ErrorKind::NotFound && !parent(&path)?.exists() => {}
                file => return Ok(Staged { file: file.map_err(at(&path))?, path, target, is_published: false }),
            }
        }
    }

    fn write(&self, data: &PutPayload, mut offset: u64) -> io::Result<()> {
        for chunk in data {
            self.file.write_all_at(chunk, offset).map_err(at(&self.path))?;
            offset += chunk.len() as u64;
        }
        Ok(())
    }

    fn publish(mut self) -> io::Result<()> {
        self.file.sync_all().and_then(|()| fs::rename(&self.path, &self.target)).map_err(at(&self.path))?;
        self.is_published = true;
        sync_parent(&self.target)
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        if !self.is_published {
            // A file that stays is removed later, as an abandoned upload.
            drop(fs::remove_file(&self.path));
        }
    }
}

/// Creates a folder if it is missing. Returns the permissions for new entries in it, from which the umask is taken.
fn prepare(dir: &Path) -> io::Result<u32> {
    let found = match fs::metadata(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            match DirBuilder::new().mode(prepare(parent(dir)?)?).create(dir) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
                _ => sync_parent(dir).and_then(|()| fs::metadata(dir)),
            }
        }
        found => found,
    };
    Ok(if found.map_err(at(dir))?.mode() & SET_GROUP == 0 { 0o700 } else { 0o770 })
}

fn parent(path: &Path) -> io::Result<&Path> {
    path.parent().ok_or_else(|| io::ErrorKind::InvalidInput.into())
}

fn sync_parent(path: &Path) -> io::Result<()> {
    let dir = parent(path)?;
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(at(dir))
}

/// Adds the path to an error.
fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

fn out_of_order() -> io::Error {
    io::Error::other("the upload has ended, or a part is still being written")
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> object_store::Result<T> {
    let written = task::spawn_blocking(work).await?;
    written.map_err(|error| object_store::Error::Generic { store: "file system", source: error.into() })
}
