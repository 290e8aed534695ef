//! Tests of starts that follow an interrupted one, and of flags that do not allow a first start.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;

use super::*;
use crate::store::{space::SpaceAccount, wal::Wanted};

fn settings(dir: &Path, wal_dir: Option<&str>, errors: &[&str]) -> Settings {
    let mut settings = config(&dir.join("data"));
    settings.wal_dir = wal_dir.map(|name| dir.join(name));
    settings.first_start_errors = errors.iter().map(ToString::to_string).collect();
    settings
}

async fn run(settings: Settings) -> Result<(), String> {
    let server = Server::start_with(settings).await.map_err(|error| error.to_string())?;
    server.stop().await.map_err(|error| error.to_string())
}

#[tokio::test]
async fn errors_of_the_first_start_stop_only_a_member_without_data() {
    for wal_dir in [None, Some("wal")] {
        let dir = temp_dir();
        let (valid, invalid) =
            (settings(dir.path(), wal_dir, &[]), settings(dir.path(), wal_dir, &["--a: x", "--b: y"]));
        assert!(run(invalid.clone()).await.unwrap_err().ends_with("--a: x; --b: y"));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        assert!(!has_data(&valid.data_dir));

        // The first start ends before it creates the log, and then before it writes an entry.
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let (data_dir, state) = open_files(&RealHost(disk.clone()), &valid, &Metrics::new()).unwrap();
        let (log_dir, ids) = (data_dir.wal_dir(), [state.members.local_id(), state.members.cluster_id()]);
        state.hub.close();
        state.store.close().unwrap();
        drop((data_dir, state));
        assert!(run(invalid.clone()).await.unwrap_err().ends_with("--b: y"));
        let options =
            crate::store::wal::Options { segment_bytes: 1 << 20, queue_bytes_max: 1 << 20, purged_segments_kept: 1 };
        Wal::open(
            disk,
            &log_dir,
            &ids.map(u64::to_be_bytes).concat(),
            Wanted::all_from(1),
            options,
            SpaceAccount::new(&Metrics::new()),
            &Metrics::new(),
        )
        .unwrap();
        assert!(run(invalid.clone()).await.unwrap_err().ends_with("--b: y"));

        run(valid.clone()).await.unwrap();
        run(invalid).await.unwrap();
        assert!(has_data(&valid.data_dir));
    }
}

#[test]
fn two_new_members_cannot_share_the_directory_of_the_log() {
    let (dir, disk): (_, Arc<dyn Disk>) = (temp_dir(), Arc::new(RealDisk));
    let mut settings = settings(dir.path(), Some("wal"), &[]);
    let _first = DataDir::open(&disk, &settings).unwrap();
    settings.data_dir = dir.path().join("second");
    let error = DataDir::open(&disk, &settings).unwrap_err().to_string();
    assert!(error.contains("give each member its own directory") && !settings.data_dir.exists(), "{error}");
}

#[tokio::test]
async fn the_log_of_a_removed_member_is_set_aside_after_an_interruption() {
    let (dir, disk): (_, Arc<dyn Disk>) = (temp_dir(), Arc::new(RealDisk));
    let settings = settings(dir.path(), Some("wal"), &[]);
    run(settings.clone()).await.unwrap();
    fs::write(dir.path().join("wal/bootstrap"), "").unwrap();
    repair::kept::rename(&*disk, &settings.data_dir, &settings.data_dir.join("member.removed-ab")).unwrap();
    // An earlier start has moved only the segment.
    let (aside, segment) = (dir.path().join("wal/member.removed-ab/wal"), "0000000000000000-0000000000000000.wal");
    fs::create_dir_all(&aside).unwrap();
    fs::rename(dir.path().join("wal").join(segment), aside.join(segment)).unwrap();

    for _ in 0..2 {
        run(settings.clone()).await.unwrap();
    }
    assert_eq!(disk.list(&aside).unwrap(), [aside.join(segment), aside.join("bootstrap")]);
    assert!(dir.path().join("wal").join(segment).exists());
}
