//! `Disk::run` gives the same results with io_uring (a depth above one) as with plain system calls.

use holdfast_storage::disk::io::{DirectWrite, Io, pack};
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::disk::{Disk, DiskFile, OpenHow};
use std::sync::Arc;

const PIECE: usize = 768 << 10;

fn disk() -> (tempfile::TempDir, RealDisk) {
    let directory = tempfile::tempdir_in("/var/tmp").unwrap();
    let disk = RealDisk::open(directory.path()).unwrap();
    std::fs::write(directory.path().join("file"), "").unwrap();
    (directory, disk)
}

#[test]
fn writes_syncs_and_reads_complete_in_order_and_zeros_follow_the_end() {
    for depth in [1, 3, 1000] {
        let (_directory, disk) = disk();
        let file = Arc::new(disk.open("file", OpenHow::DIRECT).unwrap());
        let mut expected: Vec<u8> = (0..9 * PIECE).map(|at| (at % 251) as u8).collect();
        let writes = expected.chunks(PIECE).zip(0..).map(|(data, tag)| DirectWrite {
            file: file.clone(),
            offset: tag * PIECE as u64,
            data,
            tag,
        });
        let writes: Vec<_> = writes.collect();
        let tags = disk
            .run(depth, pack(&writes))
            .map(|(write, outcome)| outcome.map(|()| write.tag).unwrap());
        assert_eq!(
            tags.collect::<Vec<_>>(),
            [0, 2, 4, 6, 8],
            "adjacent writes share a request"
        );
        let syncs = disk.run(depth, (0..100).map(|tag| Io::sync(file.clone(), tag)));
        assert_eq!(syncs.filter(|(_, outcome)| outcome.is_ok()).count(), 100);
        for len in [8 * PIECE + 4096, 8 * PIECE + 512, 7 * PIECE + 77] {
            file.set_len(len as u64).unwrap();
            expected[len..].fill(0);
            let reads = (0..9).map(|at| Io::read(file.clone(), at * PIECE as u64, PIECE, at));
            let read = disk
                .run(depth, reads)
                .map(|(read, outcome)| outcome.map(|()| read.buffer.to_vec()).unwrap());
            assert!(
                read.collect::<Vec<_>>().concat() == expected,
                "depth {depth}, length {len}"
            );
        }
    }
}

#[test]
fn an_error_concerns_one_request_and_an_abandoned_queue_leaves_no_result_behind() {
    for depth in [1, 4] {
        let (_directory, disk) = disk();
        let file = Arc::new(disk.open("file", OpenHow::DIRECT).unwrap());
        file.set_len(1 << 20).unwrap();
        drop(disk.run(depth, (0..8).map(|tag| Io::read(file.clone(), 0, 4096, tag))));
        // The kernel treats the second offset as negative.
        let reads = [0, 1 << 63, 4096].map(|offset| Io::read(file.clone(), offset, 4096, offset));
        let errors = disk
            .run(depth, reads.into_iter())
            .map(|(_, outcome)| outcome.err().and_then(|error| error.raw_os_error()));
        assert_eq!(errors.collect::<Vec<_>>(), [None, Some(libc::EINVAL), None]);
    }
}
