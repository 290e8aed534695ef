//! Uploads to a directory.

use std::{
    fs::{self, File, Permissions},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::Path,
    time::{Duration, SystemTime},
};

use crate::{
    features::backup::{Kind, Location, Object, Retries, Timeline},
    store::mvcc::Position,
};

#[tokio::test]
async fn syncs_the_parts_of_an_upload() {
    crate::base::clock::watchdog::arm();
    let dir = tempfile::Builder::new().prefix("a b#1").tempdir().unwrap();
    let (bucket, timeline) =
        (Location::Directory(dir.path().into()).open(false, Retries::Few).unwrap(), Timeline { lineage: 1, branch: 1 });
    let to = Position { index: 1, revision: 1, millis: 1 };
    let object =
        Object { kind: Kind::Snapshot, to, from: to, created_millis: 1, bytes: 1, recipients: 0, stored_bytes: 0 };
    let folder = dir.path().join(format!("{timeline}/snapshots"));
    let mut upload = bucket.begin_parts(timeline, &object).await.unwrap();
    for synced in [100, 200] {
        upload.put_part(vec![0_u8; 100].into()).await.unwrap();
        assert_eq!(bucket.sync_parts(timeline, &object, 100).await.unwrap(), Some(synced));
    }
    upload.complete().await.unwrap();
    assert_eq!(fs::read(folder.join(object.name())).unwrap().len(), 200);
}

#[tokio::test]
async fn removes_the_abandoned_uploads_of_all_timelines() {
    crate::base::clock::watchdog::arm();
    let dir = tempfile::tempdir().unwrap();
    let bucket = Location::Directory(dir.path().into()).open(false, Retries::Few).unwrap();
    let files = [
        ("0000000000000001-1/snapshots/abandoned#1", 2, false),
        ("0000000000000002-1/changes/abandoned#2", 2, false),
        ("0000000000000001-1/snapshots/running#1", 0, true),
        ("0000000000000001-1/snapshots/finished", 2, true),
        ("0000000000000001-1/snapshots/notes#a", 2, true),
        ("photos/snapshots/holiday#1", 2, true),
    ];
    for (name, hours, _) in files {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        File::create(path).unwrap().set_modified(SystemTime::now() - Duration::from_secs(hours * 3_600)).unwrap();
    }
    bucket.remove_abandoned_uploads().await.unwrap();
    for (name, _, stays) in files {
        assert_eq!(dir.path().join(name).exists(), stays, "{name}");
    }
}

#[tokio::test]
async fn other_users_cannot_read_an_upload_at_any_time() {
    crate::base::clock::watchdog::arm();
    let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o777;
    for (root_mode, allowed) in [(0o755, 0o700), (0o2775, 0o770)] {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), Permissions::from_mode(root_mode)).unwrap();
        fs::create_dir(dir.path().join("usual")).unwrap();
        let expected = mode(&dir.path().join("usual")) & allowed;
        let bucket = Location::Directory(dir.path().into()).open(false, Retries::Few).unwrap();
        let (timeline, to) = (Timeline { lineage: 1, branch: 1 }, Position { index: 1, revision: 1, millis: 1 });
        let object =
            Object { kind: Kind::Snapshot, to, from: to, created_millis: 1, bytes: 1, recipients: 0, stored_bytes: 0 };
        let folder = dir.path().join(format!("{timeline}/snapshots"));
        let files = || Vec::from_iter(fs::read_dir(&folder).unwrap().map(|file| mode(&file.unwrap().path())));

        let mut upload = bucket.begin_parts(timeline, &object).await.unwrap();
        assert_eq!(files(), [expected & 0o666]);
        upload.abort().await.unwrap();
        assert!(files().is_empty());
        bucket.put(timeline, &object, b"keys".into()).await.unwrap();
        assert_eq!(files(), [expected & 0o666]);
        assert_eq!([mode(&folder), mode(folder.parent().unwrap())], [expected; 2]);
    }
}
