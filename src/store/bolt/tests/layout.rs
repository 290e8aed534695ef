//! Tests that compare files byte by byte with expected content, which was derived from the format by hand.

use super::*;

fn u64s(values: &[u64]) -> Vec<u8> {
    values.iter().flat_map(|value| value.to_le_bytes()).collect()
}

fn u32s(values: &[u32]) -> Vec<u8> {
    values.iter().flat_map(|value| value.to_le_bytes()).collect()
}

fn header(id: u64, flags: u16, count: u16, overflow: u32) -> Vec<u8> {
    [id.to_le_bytes().to_vec(), flags.to_le_bytes().to_vec(), count.to_le_bytes().to_vec(), u32s(&[overflow])].concat()
}

fn meta_page(slot: u64, root: u64, freelist: u64, high_water: u64, txid: u64, checksum: u64) -> Vec<u8> {
    let mut page = header(slot, 4, 0, 0);
    page.extend(u32s(&[0xED0C_DAED, 2, 4096, 0]));
    page.extend(u64s(&[root, 0, freelist, high_water, txid, checksum]));
    page.resize(4096, 0);
    page
}

fn page(parts: &[&[u8]]) -> Vec<u8> {
    let mut page = parts.concat();
    page.resize(4096, 0);
    page
}

fn checksum(page: &[u8]) -> u64 {
    let fold = |hash: u64, &byte: &u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    page[16..72].iter().fold(0xcbf2_9ce4_8422_2325, fold)
}

fn summed(page: Vec<u8>) -> Vec<u8> {
    let sum = checksum(&page).to_le_bytes();
    [&page[..72], &sum, &page[80..]].concat()
}

#[test]
fn creates_an_empty_file() {
    let file = TestFile::new();
    drop(file.open());
    let expected = [
        summed(meta_page(0, 3, 2, 4, 0, 0)),
        summed(meta_page(1, 3, 2, 4, 1, 0)),
        page(&[&header(2, 0x10, 0, 0)]),
        page(&[&header(3, 2, 0, 0)]),
    ];
    assert_eq!(file.bytes(), expected.concat());
}

#[test]
fn stores_a_small_bucket_inline() {
    let file = TestFile::new();
    put_all(&file.open(), b"key", [(&b"foo"[..], &b"barbaz"[..])]);
    let bytes = file.bytes();
    // The root leaf has one element, a bucket, directly followed by its data.
    let inline = [header(0, 2, 1, 0), u32s(&[0, 16, 3, 6]), b"foobarbaz".to_vec()].concat();
    assert_eq!(inline.len(), 41);
    let root = page(&[&header(4, 2, 1, 0), &u32s(&[1, 16, 3, 16 + 41]), b"key", &u64s(&[0, 0]), &inline]);
    assert_eq!(bytes[4 * 4096..5 * 4096], root);
    assert_eq!(bytes[..4096], summed(meta_page(0, 4, u64::MAX, 5, 2, 0)));
    assert_eq!(bytes[4096..8192], summed(meta_page(1, 3, 2, 4, 1, 0)), "the commit before is as it was");
}

#[test]
fn stores_a_large_bucket_as_a_branch_and_leaves() {
    let file = TestFile::new();
    let value = [7; 1900];
    let last = [7; 5000];
    put_all(&file.open(), b"b", [(&b"k1"[..], &value[..]), (&b"k2"[..], &value[..]), (&b"k3"[..], &last[..])]);
    let bytes = file.bytes();
    // Two elements fill the first leaf, and the third needs a leaf of two pages.
    let leaf = &bytes[4 * 4096..];
    assert_eq!(leaf[..16], header(4, 2, 2, 0));
    assert_eq!(leaf[16..48], u32s(&[0, 32, 2, 1900, 0, 16 + 1902, 2, 1900]));
    assert_eq!(leaf[48..52], *b"k1\x07\x07");
    assert_eq!(bytes[5 * 4096..5 * 4096 + 16], header(5, 2, 1, 1));
    let branch = [header(7, 1, 2, 0), u32s(&[32, 2]), u64s(&[4]), u32s(&[18, 2]), u64s(&[5]), b"k1k3".to_vec()];
    assert_eq!(bytes[7 * 4096..8 * 4096], page(&[&branch.concat()]));
    assert_eq!(bytes[8 * 4096..9 * 4096], page(&[&header(8, 2, 1, 0), &u32s(&[1, 16, 1, 16]), b"b", &u64s(&[7, 0])]));
}

#[test]
fn stores_the_freelist_on_close() {
    let file = TestFile::new();
    let db = file.open();
    put_all(&db, b"b", [(&b"k"[..], &b"v"[..])]);
    db.close().unwrap();
    let bytes = file.bytes();
    // Page 4 is the root. The old freelist (page 2) and the old root (page 3) are free. The new freelist is stored in
    // page 2, so it lists only page 3.
    assert_eq!(bytes[4096..8192], summed(meta_page(1, 4, 2, 5, 3, 0)));
    assert_eq!(bytes[2 * 4096..3 * 4096], page(&[&header(2, 0x10, 1, 0), &u64s(&[3])]));
    let db = file.open();
    assert_valid(&db);
    assert_eq!(db.size_in_use_bytes(), 4 * 4096);
    put_all(&db, b"b", [(&b"k"[..], &b"w"[..])]);
    assert_valid(&db);
    let again = file.bytes();
    assert_eq!(again[..4096], summed(meta_page(0, 3, u64::MAX, 5, 4, 0)));
}

#[test]
fn rejects_an_impossible_freelist() {
    let file = TestFile::new();
    let db = file.open();
    put_all(&db, b"b", [(&b"k"[..], &b"v"[..])]);
    db.close().unwrap();
    let good = file.bytes();
    for (page, what) in [(4, "lists page 4 as free"), (2, "lists page 2 as free"), (1, "lists page 1"), (5, "page 5")] {
        let mut bad = good.clone();
        bad[2 * 4096 + 16] = page;
        std::fs::write(&file.path, &bad).unwrap();
        let error = file.try_open().unwrap_err().to_string();
        assert!(error.contains("page 2: ") && error.contains(what), "{error}");
    }
}

#[test]
fn keeps_nested_buckets_and_sequence_numbers() {
    // Page 3, the root, contains the bucket "a" (sequence 5, root page 4). Page 4 contains the inline bucket "n"
    // (sequence 6, with x = y) and the pair p = q.
    let inner = [header(0, 2, 1, 0), u32s(&[0, 16, 1, 1]), b"xy".to_vec()].concat();
    let nested = [u64s(&[0, 6]), inner].concat();
    let root = page(&[&header(3, 2, 1, 0), &u32s(&[1, 16, 1, 16]), b"a", &u64s(&[4, 5])]);
    let elements = u32s(&[1, 32, 1, nested.len() as u32, 0, 16 + 1 + nested.len() as u32, 1, 1]);
    let leaf = page(&[&header(4, 2, 2, 0), &elements, b"n", &nested, b"pq"]);
    let meta = |txid| summed(meta_page(txid, 3, u64::MAX, 5, txid, 0));
    let file = TestFile::new();
    std::fs::write(&file.path, [meta(0), meta(1), page(&[]), root, leaf].concat()).unwrap();
    let db = file.open();
    for value in [&b"q"[..], b"Q"] {
        assert_valid(&db);
        let read = db.read().unwrap();
        let outer = read.bucket(b"a").unwrap().unwrap();
        assert_eq!(outer.get(b"p").unwrap(), Some(value));
        assert_eq!(outer.get(b"n").unwrap(), None);
        assert_eq!(outer.bucket(b"n").unwrap().unwrap().get(b"x").unwrap(), Some(&b"y"[..]));
        assert_eq!(pairs(&read, b"a"), [(b"n".to_vec(), vec![]), (b"p".to_vec(), value.to_vec())]);
        put_all(&db, b"a", [(&b"p"[..], &b"Q"[..])]);
    }
    let (bytes, last) = (file.bytes(), db.inner.state.lock().meta.root as usize);
    assert_eq!(bytes[last * 4096 + 33 + 8..last * 4096 + 33 + 16], 5u64.to_le_bytes());
    assert!(bytes.windows(nested.len()).filter(|window| *window == nested).count() > 1, "copied as it was");

    // The nested bucket moves with the leaf that contains it.
    put_all(&db, b"a", [(&b"large"[..], &[0; 100 << 10][..])]);
    put_all(&db, b"a", [(&b"large"[..], &b""[..])]);
    let mut reclaim = Reclaim::new(ReclaimLimits::default());
    while db.reclaim_step(&mut reclaim).unwrap().progress == ReclaimProgress::More {}
    assert_valid(&db);
    let read = db.read().unwrap();
    let outer = read.bucket(b"a").unwrap().unwrap();
    assert_eq!(outer.get(b"p").unwrap(), Some(&b"Q"[..]));
    assert_eq!(outer.bucket(b"n").unwrap().unwrap().get(b"x").unwrap(), Some(&b"y"[..]));
}

#[test]
fn stores_a_freelist_with_more_pages_than_its_count_can_hold() {
    let file = TestFile::new();
    std::fs::write(&file.path, empty_file(1024)).unwrap();
    let db = file.open();
    let large = vec![1; 70 << 20];
    put_all(&db, b"b", [(&b"k"[..], &large[..])]);
    put_all(&db, b"b", [(&b"k"[..], &b"small"[..])]);
    let in_use = db.size_in_use_bytes();
    assert!(in_use < 10 * 1024, "{in_use}");
    db.close().unwrap();
    let db = file.open();
    assert_valid(&db);
    // At least 71,681 page numbers of 8 bytes each take 561 pages.
    assert_eq!(db.size_in_use_bytes(), in_use + 561 * 1024);
}
