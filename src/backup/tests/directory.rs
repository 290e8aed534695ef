//! Uploads to a directory.

use std::{
    fs::{self, File},
    time::{Duration, SystemTime},
};

use crate::{
    backup::{Kind, Location, Object, Timeline},
    mvcc::Position,
};

#[tokio::test]
async fn syncs_the_parts_of_an_upload_and_removes_abandoned_uploads() {
    crate::clock::watchdog::arm();
    let dir = tempfile::Builder::new().prefix("a b#1").tempdir().unwrap();
    let (bucket, timeline) =
        (Location::Directory(dir.path().into()).open(false).unwrap(), Timeline { lineage: 1, branch: 1 });
    let to = Position { index: 1, revision: 1, millis: 1 };
    let object =
        Object { kind: Kind::Snapshot, to, from: to, created_millis: 1, bytes: 1, recipients: 0, stored_bytes: 0 };
    let folder = dir.path().join(format!("{timeline}/snapshots"));
    fs::create_dir_all(&folder).unwrap();
    let hours_ago = |hours: u64| SystemTime::now() - Duration::from_secs(hours * 3_600);
    let others = [("abandoned#1", 2), ("running#1", 0), ("finished", 2), ("notes#a", 2)];
    for (name, hours) in others {
        fs::write(folder.join(name), "other").unwrap();
        File::open(folder.join(name)).unwrap().set_modified(hours_ago(hours)).unwrap();
    }

    let mut upload = bucket.begin_parts(timeline, &object).await.unwrap();
    assert_eq!(others.map(|(name, _)| folder.join(name).exists()), [false, true, true, true]);
    for synced in [100, 200] {
        upload.put_part(vec![0_u8; 100].into()).await.unwrap();
        assert_eq!(bucket.sync_parts(timeline, &object, 100).await.unwrap(), Some(synced));
    }
    upload.complete().await.unwrap();
    assert_eq!(fs::read(folder.join(object.name())).unwrap().len(), 200);
}
