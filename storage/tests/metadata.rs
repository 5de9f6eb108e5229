//! Measures how many bytes it takes to read an uncached key from a large metadata database.

use holdfast_storage::meta::rocks::Rocks;
use holdfast_storage::meta::{Change, Meta as _};

/// About the number of keys that 700,000 files have.
const KEYS: u64 = 2_000_000;
const READS: u64 = 2000;

fn key(number: u64) -> bytes::Bytes {
    bytes::Bytes::copy_from_slice(blake3::hash(&number.to_le_bytes()).as_bytes())
}

/// Returns the bytes that this thread has read through system calls, including those from the page cache.
fn bytes_read() -> u64 {
    let io = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    let line = io.lines().find_map(|line| line.strip_prefix("rchar: "));
    line.unwrap().parse().unwrap()
}

#[test]
fn a_key_among_many_is_found_by_reading_some_blocks_and_no_whole_index() {
    let directory = tempfile::tempdir().unwrap();
    let store = Rocks::create(directory.path()).unwrap();
    for from in (0..KEYS).step_by(1000) {
        let put = |number| Change::Put(key(number), bytes::Bytes::from(vec![number as u8; 40]));
        store.write((from..from + 1000).map(put).collect()).unwrap();
    }
    store.flush().unwrap();
    drop(store);
    let store = Rocks::open(directory.path()).unwrap();
    let before = bytes_read();
    for read in 0..READS {
        // The keys are hashes, so a fixed stride gives random access.
        let number = read * 7919 % KEYS;
        assert_eq!(store.get(&key(number)).unwrap().unwrap()[..], [number as u8; 40]);
    }
    let each = (bytes_read() - before) / READS;
    assert!(each < 32 << 10, "{each} bytes read for a key");
}
