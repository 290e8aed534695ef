//! Tests of the data dir, the member's identity and the listeners.

use super::*;
use crate::store::{members::Members, mvcc::buckets};

fn open(path: &Path) -> Result<DataDir, MemberError> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    DataDir::open(&disk, &config(path))
}

/// Opens the data file of a data dir and loads or creates the member's identity.
fn load_or_create(data_dir: &Path, in_log: Option<Identity>, config: &Settings) -> Result<Members, MemberError> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let data_dir = open(data_dir)?;
    let db = Db::open(disk, &data_dir.db_path(), &bolt::Options { map_bytes_max: 1 << 30 })?;
    identity::load_or_create(&db, in_log, config)
}

#[test]
fn errors_name_the_process_that_uses_the_data_dir() {
    let dir = temp_dir();
    let path = dir.path().join("a/b/data");
    let first = open(&path).expect("a fresh data dir");
    assert!(path.join("member/wal").is_dir() && path.join("member/snap").is_dir());
    let error = open(&path).expect_err("in use").to_string();
    let expected = format!("the data dir {} is in use by another process (pid {})", path.display(), std::process::id());
    assert!(error.starts_with(&expected) && error.contains("--data-dir"), "{error}");

    first.release().expect("given up");
    open(&path).expect("free again");
}

#[test]
fn refuses_a_file_as_data_dir() {
    let dir = temp_dir();
    let path = dir.path().join("data");
    std::fs::write(&path, "").expect("a file");
    let error = open(&path).expect_err("a file").to_string();
    assert!(error.starts_with(&format!("cannot create the data dir {}: ", path.display())), "{error}");
}

#[test]
fn a_member_does_not_start_after_an_interrupted_restore() {
    let dir = temp_dir();
    std::fs::create_dir_all(dir.path().join("member.part/snap")).expect("a directory");
    let error = open(dir.path()).expect_err("an interrupted restore").to_string();
    assert!(error.contains("a restore into it was interrupted"), "{error}");
    assert!(!dir.path().join("member").exists());
}

#[test]
fn the_first_start_determines_the_identity() {
    let dir = temp_dir();
    let mut config = config(dir.path());
    let fresh = load_or_create(dir.path(), None, &config).expect("a fresh data dir");
    // etcd logs these ids when it runs with its default flags.
    assert_eq!((fresh.local_id(), fresh.cluster_id()), (0x8e9e_05c5_2164_694d, 0xcdf8_1819_4e3a_8c32));
    assert_eq!(fresh.list().len(), 1);

    config.name = "renamed".into();
    config.initial_cluster = [("renamed".into(), vec!["http://elsewhere:1".into()])].into();
    let again = load_or_create(dir.path(), None, &config).expect("its data dir");
    assert_eq!((again.local_id(), again.cluster_id()), (fresh.local_id(), fresh.cluster_id()));
    assert_eq!(again.list(), fresh.list());
}

/// The data file can belong to another member, because a follower can get it from the leader.
#[test]
fn the_identity_in_the_log_takes_precedence() {
    let dir = temp_dir();
    let config = config(dir.path());
    load_or_create(dir.path(), None, &config).expect("a fresh data dir");
    let in_log = Identity { member_id: 7, cluster_id: 8 };
    let members = load_or_create(dir.path(), Some(in_log), &config).expect("its data dir");
    assert_eq!((members.local_id(), members.cluster_id()), (7, 8));
}

#[test]
fn keeps_the_member_of_a_file_written_by_etcd() {
    let dir = temp_dir();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let data_dir = open(dir.path()).expect("a data dir");
    let db = Db::open(disk, &data_dir.db_path(), &bolt::Options { map_bytes_max: 1 << 30 }).expect("a file");
    let add = |id: u64| {
        let mut txn = db.write().expect("a transaction");
        txn.create_bucket_if_missing(buckets::MEMBERS).expect("a bucket");
        let json = format!(r#"{{"id":{id},"peerURLs":["http://a:1"],"name":"a","clientURLs":["http://a:2"]}}"#);
        txn.put(buckets::MEMBERS, format!("{id:x}").as_bytes(), json.as_bytes()).expect("a member");
        txn.commit().expect("a commit");
    };
    let config = config(dir.path());
    let load_or_create = || identity::load_or_create(&db, None, &config);

    add(0x77);
    let members = load_or_create().expect("one member");
    assert_eq!((members.local_id(), members.cluster_id()), (0x77, crate::store::members::cluster_id(&[0x77])));

    add(0x78);
    assert!(matches!(load_or_create(), Err(MemberError::SeveralMembers { count: 2 })));
}

#[test]
fn advertises_the_bound_addresses_by_default() {
    let dir = temp_dir();
    let mut config = config(dir.path());
    let address = ListenAddress::Tcp("0.0.0.0:0".parse().expect("an address"));
    config.listen_client_urls.push(ListenUrl { address, url: "http://0.0.0.0:0".into() });
    let listeners = listen::bind(&config.listen_client_urls, "--listen-client-urls", &config).expect("free ports");
    let bound = listen::urls(&listeners).expect("URLs");
    let expected = [bound[0].clone(), bound[1].replace("0.0.0.0", "localhost")];
    assert_eq!(listen::advertised_urls(&config, &bound), expected);

    config.advertise_client_urls = vec!["http://name:1".into()];
    assert_eq!(listen::advertised_urls(&config, &bound), ["http://name:1"]);
}
