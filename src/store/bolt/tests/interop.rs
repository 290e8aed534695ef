//! Compatibility tests with bbolt: it accepts our files and reads the same pairs, and we accept its files.
//!
//! Needs the Go program of `tests/interop/bolt`, which is not built by cargo:
//! `(cd tests/interop/bolt && go build -o ../../../target/interop-bolt .)`, then
//! `REVGATE_INTEROP_BOLT=$PWD/target/interop-bolt cargo test --lib bolt::tests::interop -- --ignored`.

use std::process::Command;

use super::*;

fn bbolt(command: &str, path: &Path) -> String {
    let program = std::env::var_os("REVGATE_INTEROP_BOLT").expect("REVGATE_INTEROP_BOLT names the built Go program");
    let output = Command::new(program).arg(command).arg(path).output().unwrap();
    assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns the same lines as the `dump` command of the Go program.
fn dump(db: &Db) -> String {
    fn add(lines: &mut String, path: &str, bucket: Bucket<'_>) {
        let mut cursor = bucket.cursor();
        while let Some((key, value)) = cursor.next().unwrap() {
            if cursor.is_bucket() {
                let separator = if path.is_empty() { "" } else { "/" };
                let path = format!("{path}{separator}{}", hex(key));
                lines.push_str(&format!("{path}\n"));
                add(lines, &path, bucket.bucket(key).unwrap().unwrap());
            } else {
                lines.push_str(&format!("{path} {} {}\n", hex(key), hex(value)));
            }
        }
    }
    let mut lines = String::new();
    add(&mut lines, "", db.read().unwrap().root());
    lines
}

/// Closes the file, checks it with bbolt, and reopens it.
fn checked_by_bbolt(file: &TestFile, db: Db, cleanly: bool) -> Db {
    assert_valid(&db);
    let ours = dump(&db);
    if cleanly {
        db.close().unwrap()
    } else {
        drop(db)
    }
    bbolt("check", &file.path);
    assert!(bbolt("dump", &file.path) == ours, "bbolt sees the same pairs");
    let db = file.open();
    assert_valid(&db);
    db
}

fn churn(db: &Db, round: u64) {
    let mut tx = db.write().unwrap();
    for name in [&b"key"[..], b"small", b"empty"] {
        tx.create_bucket_if_missing(name).unwrap();
    }
    tx.set_fill_percent(b"key", 0.9).unwrap();
    for number in 0..2000 {
        let key = number_key(number * (round + 1) % 5000);
        match (number + round) % 5 {
            0 => tx.delete(b"key", &key).unwrap(),
            4 if number % 90 == 0 => tx.put(b"key", &key, &vec![number as u8; 100 << 10]).unwrap(),
            _ => tx.put(b"key", &key, &vec![round as u8; (number % 300) as usize]).unwrap(),
        }
    }
    tx.put(b"small", &number_key(round), b"inline").unwrap();
    tx.commit().unwrap();
}

#[test]
#[ignore = "needs the Go program of tests/interop/bolt"]
fn bbolt_accepts_our_files() {
    let file = TestFile::new();
    let mut db = file.open();
    db = checked_by_bbolt(&file, db, false);
    for round in 0..12 {
        churn(&db, round);
        churn(&db, round + 100);
        db = checked_by_bbolt(&file, db, round % 2 == 0);
        // Check the file with bbolt between the steps of reclaiming, too.
        let mut reclaim = Reclaim::new(ReclaimLimits { step_pages_max: 100, ..ReclaimLimits::default() });
        for step in 0.. {
            if db.reclaim_step(&mut reclaim).unwrap().progress != ReclaimProgress::More {
                break;
            }
            if step % 16 == round {
                db = checked_by_bbolt(&file, db, step % 2 == 0);
            }
        }
        db = checked_by_bbolt(&file, db, round % 3 == 0);
    }
    let mut tx = db.write().unwrap();
    for number in 100..5000 {
        tx.delete(b"key", &number_key(number)).unwrap();
    }
    tx.commit().unwrap();
    db = checked_by_bbolt(&file, db, true);
    let mut tx = db.write().unwrap();
    for number in 0..100 {
        tx.delete(b"key", &number_key(number)).unwrap();
    }
    tx.commit().unwrap();
    checked_by_bbolt(&file, db, false);
}

#[test]
#[ignore = "needs the Go program of tests/interop/bolt"]
fn bbolt_and_this_module_take_turns_on_one_file() {
    let file = TestFile::new();
    bbolt("make", &file.path);
    let mut db = file.open();
    assert_valid(&db);
    let nest = |db: &Db| dump(db).lines().filter(|line| line.starts_with(&hex(b"nest"))).count();
    assert_eq!(nest(&db), 1 + 1 + 1 + 1 + 500 + 1);
    for round in 0..6 {
        db = checked_by_bbolt(&file, db, round % 2 == 0);
        churn(&db, round);
        let mut tx = db.write().unwrap();
        tx.put(b"nest", b"plain", &number_key(round)).unwrap();
        assert!(matches!(tx.put(b"nest", b"paged", b""), Err(BoltError::IncompatibleValue { .. })));
        assert!(matches!(tx.delete(b"nest", b"inline"), Err(BoltError::IncompatibleValue { .. })));
        tx.commit().unwrap();
        db = checked_by_bbolt(&file, db, round % 3 == 0);
        drop(db);
        bbolt("touch", &file.path);
        db = file.open();
        assert_valid(&db);
        assert_eq!(nest(&db), 505);
    }
}
