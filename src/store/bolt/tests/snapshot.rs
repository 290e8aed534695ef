//! Tests of snapshots.

use super::*;

fn number(n: u64) -> [u8; 8] {
    n.to_be_bytes()
}

/// Creates a file with all kinds of buckets and with free pages between them.
fn filled(file: &TestFile) -> Db {
    let db = file.open();
    let value = [7; 300];
    let keys: Vec<[u8; 8]> = (0..5_000).map(number).collect();
    put_same(&db, b"many", &keys, &value);
    put_all(&db, b"small", [(&b"a"[..], &b"1"[..])]);
    put_all(&db, b"empty", []);
    put_all(
        &db,
        b"large",
        (0..6_u8).map(|n| ([n], vec![n; 9_000])).collect::<Vec<_>>().iter().map(|(k, v)| (&k[..], &v[..])),
    );
    let mut tx = db.write().unwrap();
    for key in keys.iter().filter(|key| key[7] % 4 != 0) {
        tx.delete(b"many", key).unwrap();
    }
    tx.commit().unwrap();
    db
}

type Content = Vec<(Vec<u8>, Vec<(Vec<u8>, Vec<u8>)>)>;

fn content(tx: &ReadTx) -> Content {
    let mut buckets = Vec::new();
    let mut names = tx.root().cursor();
    let mut name = names.first().unwrap();
    while let Some((found, _)) = name {
        let mut pairs = Vec::new();
        let mut cursor = tx.bucket(found).unwrap().unwrap().cursor();
        let mut pair = cursor.first().unwrap();
        while let Some((key, value)) = pair {
            pairs.push((key.to_vec(), value.to_vec()));
            pair = cursor.next().unwrap();
        }
        buckets.push((found.to_vec(), pairs));
        name = names.next().unwrap();
    }
    buckets
}

#[test]
fn snapshots_are_complete_files() {
    let file = TestFile::new();
    let db = filled(&file);
    let view = db.read().unwrap();
    let before = content(&view);
    // The snapshot must not contain later commits.
    put_same(&db, b"many", &(0..900).map(number).collect::<Vec<_>>(), b"later");

    for step in [1_000_usize, 4_096, 32_768, 1 << 20] {
        let mut bytes = Vec::new();
        let mut part = vec![0; step];
        loop {
            let read = view.read_snapshot(bytes.len() as u64, &mut part).unwrap();
            bytes.extend_from_slice(&part[..read]);
            if read < step {
                break;
            }
        }
        assert_eq!(bytes.len() as u64, view.snapshot_bytes());
        let copy = TestFile::new();
        std::fs::write(&copy.path, &bytes).unwrap();
        let copied = copy.open();
        assert_valid(&copied);
        assert_eq!(copied.read().unwrap().meta().txid, view.meta().txid);
        assert!(content(&copied.read().unwrap()) == before);
        // The copy can also be written.
        put_all(&copied, b"small", [(&b"b"[..], &b"2"[..])]);
        assert_valid(&copied);
    }
}
