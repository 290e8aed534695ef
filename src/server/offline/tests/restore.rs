//! Tests of members restored from a snapshot or a data file.

use super::*;
use crate::store::members;

fn options(file: &Path, data_dir: &Path) -> RestoreOptions {
    RestoreOptions {
        file: file.to_owned(),
        data_dir: data_dir.to_owned(),
        name: "restored".into(),
        members: [("restored".into(), vec!["http://b:1".into()])].into(),
        cluster_token: "token".into(),
        jump: crate::store::mvcc::JumpPlan::Keep,
        skip_hash_check: false,
        wal_dir: None,
        source_wal_dir: None,
        skip_log_check: false,
    }
}

fn hash(store: &Store) -> u32 {
    store.hash_keys(0).unwrap().hash
}

#[test]
fn keeps_keys_leases_and_users_but_not_the_old_identity() {
    let dir = temp_dir();
    let path = sample(dir.path(), true);
    let (store, before) = open(&path).unwrap();
    let member_id = members::member_id(&["http://b:1".into()], "token");
    let own_alarm = crate::base::proto::etcdserverpb::AlarmMember { member_id, alarm: 1 }.encode_to_vec();
    store.stage(vec![write(buckets::ALARM, own_alarm, "")]);
    store.end_entry(LogPosition { term: 1, index: 4 });
    flush(&store).unwrap();
    let (expected_hash, revision) = (hash(&store), store.revision());
    let kept: Vec<_> = [buckets::LEASE, buckets::AUTH, buckets::AUTH_USERS, buckets::AUTH_ROLES, buckets::ALARM]
        .map(|bucket| store.bucket_pairs(bucket).unwrap())
        .into();
    // The new cluster does not have the member of this alarm.
    store.stage(vec![write(buckets::ALARM, alarm_key(), "")]);
    store.end_entry(LogPosition { term: 1, index: 5 });
    store.close().unwrap();

    // Restore from a data file and from a snapshot.
    let snapshot = dir.path().join("snapshot");
    std::fs::write(&snapshot, with_hash(&path)).unwrap();
    for (number, (file, has_hash)) in [(&path, false), (&snapshot, true)].into_iter().enumerate() {
        let data_dir = dir.path().join(format!("new/{number}"));
        let report = restore_file(&disk(), &options(file, &data_dir), &|_, _| ()).unwrap();
        assert_eq!((report.has_hash, report.alarms), (has_hash, 1));
        assert_eq!((report.revisions.before, report.revisions.after), (revision, revision));
        assert_eq!((report.member_id, report.cluster_id), (member_id, members::cluster_id(&[member_id])));

        let db = data_dir.join("member/snap/db");
        assert_eq!(check_file(&disk(), &db).unwrap().findings, []);
        assert!(!data_dir.join("member.part").exists() && data_dir.join("member/wal").is_dir());
        let (store, restored) = open(&db).unwrap();
        assert_eq!((hash(&store), store.revision()), (expected_hash, revision));
        assert_eq!(restored.position, LogPosition::RESTORED);
        assert_eq!(restored.lease_attachments, before.lease_attachments);
        let now: Vec<_> = [buckets::LEASE, buckets::AUTH, buckets::AUTH_USERS, buckets::AUTH_ROLES, buckets::ALARM]
            .map(|bucket| store.bucket_pairs(bucket).unwrap())
            .into();
        assert_eq!(now, kept);
        let members = Members::new(0, 0, Vec::new());
        members.restore(&store.bucket_pairs(buckets::MEMBERS).unwrap()).unwrap();
        assert_eq!(members.list().iter().map(|member| member.id).collect::<Vec<_>>(), [member_id]);
        assert_eq!(store.bucket_pairs(buckets::MEMBERS_REMOVED).unwrap(), []);
        let meta = store.bucket_pairs(buckets::META).unwrap();
        let voters =
            meta.iter().find(|(name, _)| name == "confState").map(|(_, voters)| String::from_utf8_lossy(voters));
        assert!(voters.is_some_and(|voters| voters.contains(&format!(r#""voters":[{member_id}]"#))));
        let error = restore_file(&disk(), &options(file, &data_dir), &|_, _| ()).unwrap_err();
        assert!(matches!(error, OfflineError::NotEmpty { .. }), "{error}");
    }
}

#[test]
fn a_bump_raises_the_revision_and_compacts_the_history() {
    let dir = temp_dir();
    let path = sample(dir.path(), true);
    let revision = snapshot_status(&disk(), &path).unwrap().file.revision;
    let data_dir = dir.path().join("data");
    let options = RestoreOptions { jump: crate::store::mvcc::JumpPlan::Bump(1000), ..options(&path, &data_dir) };
    let report = restore_file(&disk(), &options, &|_, _| ()).unwrap();
    assert_eq!(report.revisions.after, revision + 1000);
    let db = data_dir.join("member/snap/db");
    assert_eq!(check_file(&disk(), &db).unwrap().findings, []);
    let (store, _) = open(&db).unwrap();
    assert_eq!((store.revision(), store.compact_revision()), (revision + 1000, revision + 1000));
    assert!(store.changes_since(revision, 1, 1).is_err());
    assert_eq!(put(&store, key(1), Bytes::from_static(b"next"), 0), revision + 1001);
    store.end_entry(LogPosition { term: 1, index: 1 });
    flush(&store).unwrap();
    // The file of a restored member can be restored again, with another bump.
    store.close().unwrap();
    let again = RestoreOptions { file: db, data_dir: dir.path().join("again"), ..options };
    assert_eq!(restore_file(&disk(), &again, &|_, _| ()).unwrap().revisions.after, revision + 2001);
}

#[test]
fn refuses_a_bump_that_leaves_too_few_revisions() {
    let dir = temp_dir();
    let path = sample(dir.path(), true);
    let data_dir = dir.path().join("data");
    for revisions in [i64::MAX, i64::MAX - 10_000, i64::MAX / 2, 0, -1] {
        let options =
            RestoreOptions { jump: crate::store::mvcc::JumpPlan::Bump(revisions), ..options(&path, &data_dir) };
        let error = restore_file(&disk(), &options, &|_, _| ()).unwrap_err().to_string();
        assert!(error.contains(&format!("cannot jump ahead by {revisions}: choose a number from 1 to ")), "{error}");
        assert!(!data_dir.exists(), "no file was created");
    }
}

/// The hash and the pages of the snapshot are valid, but it was taken from a file with damaged records.
#[test]
fn refuses_a_snapshot_with_which_no_member_can_start() {
    for (bucket, key, value) in [
        (buckets::AUTH_ROLES, &b"r"[..], &b"no role"[..]),
        (buckets::LEASE, b"no id", b"no lease"),
        (buckets::CLUSTER, b"downgrade", b"no downgrade"),
        (buckets::KEY, b"no revision", b""),
    ] {
        let dir = temp_dir();
        let path = sample(dir.path(), true);
        let db = Db::open(disk(), &path, &bolt::Options { map_bytes_max: 1 << 30 }).unwrap();
        let mut tx = db.write().unwrap();
        tx.put(bucket, key, value).unwrap();
        tx.commit().unwrap();
        drop(db);
        std::fs::write(&path, with_hash(&path)).unwrap();
        let error = restore_file(&disk(), &options(&path, &dir.path().join("data")), &|_, _| ()).unwrap_err();
        assert!(!dir.path().join("data/member").exists(), "{}: {error}", bucket.escape_ascii());
    }
}

#[test]
fn refuses_a_damaged_file_unless_the_check_is_skipped() {
    let dir = temp_dir();
    let path = sample(dir.path(), true);
    let mut bytes = with_hash(&path);
    let last = bytes.len() - 1;
    bytes[last] ^= 1;
    let snapshot = dir.path().join("snapshot");
    std::fs::write(&snapshot, &bytes).unwrap();
    let data_dir = dir.path().join("data");
    let refused = restore_file(&disk(), &options(&snapshot, &data_dir), &|_, _| ()).unwrap_err();
    assert!(matches!(refused, OfflineError::WrongHash { .. }), "{refused}");
    assert!(!data_dir.exists(), "no file was created");
    let insisting = RestoreOptions { skip_hash_check: true, ..options(&snapshot, &data_dir) };
    restore_file(&disk(), &insisting, &|_, _| ()).unwrap();

    // A file without a hash must have a valid structure.
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[4096 + 20] ^= 1;
    std::fs::write(&path, &bytes).unwrap();
    let refused = restore_file(&disk(), &options(&path, &dir.path().join("other")), &|_, _| ()).unwrap_err();
    assert!(matches!(refused, OfflineError::DamagedContents { findings: 1, .. }), "{refused}");
    assert!(refused.to_string().contains("page 1:") && refused.to_string().contains("--skip-hash-check"), "{refused}");
}
