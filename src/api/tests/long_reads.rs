//! Tests that long reads do not delay short ones.

use std::pin::pin;

use futures_util::poll;
use tokio::runtime::Builder;

use super::harness::Member;
use crate::{
    api::codec::mapping::read,
    service::{Caller, ClientKey},
};

/// Number of keys. A read of all of them counts as long.
const KEYS: usize = 1_024;
const KEYS_IN_TXN: usize = 128;

/// The fields `key` and `range_end` for a range of all keys.
const ALL: &str = r#""key":"AA==","range_end":"AA==""#;

fn puts(from: usize) -> String {
    let put = |n| format!(r#"{{"request_put":{{"key":"{:08}","value":"YQ=="}}}}"#, n);
    let puts: Vec<String> = (from..from + KEYS_IN_TXN).map(put).collect();
    format!(r#"{{"success":[{}]}}"#, puts.join(","))
}

/// While other requests hold all permits for long reads, long reads wait and short ones do not.
#[test]
fn long_reads_do_not_delay_short_ones() {
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let member = Member::start().await;
        for from in (0..KEYS).step_by(KEYS_IN_TXN) {
            assert_eq!(member.post("/v3/kv/txn", &puts(from)).await.status, 200);
        }
        // Create the key for page tokens. The first request for a page writes this key through the log.
        assert_eq!(member.post("/v3/kv/range", &format!(r#"{{{ALL},"limit":1}}"#)).await.status, 200);
        let (turns, turns_max) = member.server.api.services.kv.long_reads();
        let held: Vec<_> = (0..turns_max).map(|_| turns.try_acquire(ClientKey::default()).unwrap()).collect();

        let call = |method: &'static str, body: String| {
            let kv = &member.server.api.services.kv;
            Box::pin(async move {
                match method {
                    "Range" => kv.range(&Caller::default(), &read(body.as_bytes()).unwrap()).await.map(drop),
                    _ => kv.txn(&Caller::default(), read(body.as_bytes()).unwrap()).await.map(drop),
                }
            })
        };
        let long = [
            ("Range", format!("{{{ALL}}}")),
            ("Range", format!(r#"{{{ALL},"limit":1,"sort_target":"VALUE"}}"#)),
            ("Range", format!(r#"{{{ALL},"min_mod_revision":1000}}"#)),
            ("Txn", format!(r#"{{"success":[{{"request_range":{{{ALL}}}}}]}}"#)),
            ("Txn", format!(r#"{{"compare":[{{{ALL},"target":"VERSION","version":1}}]}}"#)),
        ];
        let mut waiting = Vec::new();
        for (method, body) in long {
            let mut answer = call(method, body.clone());
            assert!(poll!(&mut answer).is_pending(), "{body}");
            waiting.push(answer);
        }
        let short = [
            ("Range", r#"{"key":"00000001"}"#.to_owned()),
            ("Range", format!(r#"{{{ALL},"count_only":true}}"#)),
            ("Range", format!(r#"{{{ALL},"limit":1}}"#)),
            ("Range", format!(r#"{{{ALL},"limit":1,"sort_order":"DESCEND"}}"#)),
            ("Range", r#"{"key":"00000001","range_end":"00000100","sort_target":"VALUE"}"#.to_owned()),
            ("Txn", r#"{"success":[{"request_range":{"key":"00000001"}}]}"#.to_owned()),
        ];
        for (method, body) in short {
            let answer = pin!(call(method, body.clone()));
            assert!(poll!(answer).is_ready(), "{body}");
        }
        drop(held);
        for answer in waiting {
            answer.await.unwrap();
        }
        member.stop().await;
    });
}
