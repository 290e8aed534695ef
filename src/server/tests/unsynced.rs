//! A member with `--unsafe-no-fsync`.

use serde_json::json;

use super::{life::call, *};
use crate::store::disk::sim::{Call, SimDisk};

#[tokio::test(flavor = "multi_thread")]
async fn a_member_skips_all_syncs_only_on_request() {
    for skips_syncs in [false, true] {
        let dir = temp_dir();
        let disk = SimDisk::recording(dir.path());
        let mut settings = config(&dir.path().join("data"));
        settings.skips_syncs = skips_syncs;
        let server = Server::start_on(Arc::new(disk.clone()), settings).await.expect("a member");
        assert_eq!(call(server.addresses()[0], "/v3/kv/put", json!({"key": "YQ=="})).await.0, 200);
        server.stop().await.expect("a clean stop");
        for sync in [Call::SyncData, Call::SyncAll, Call::SyncDir] {
            assert_eq!(disk.calls(sync) == 0, skips_syncs, "{sync:?}");
        }
    }
}
