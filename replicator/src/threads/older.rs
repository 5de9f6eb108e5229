//! Reads the part of the log that a start has left out, for peers that are far behind. This node's own catching up comes first.

use super::spawn;
use crate::error::ReplicaError;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::log::LogReader;

const NICE: i32 = 10;

/// The thread ends by itself, at the latest with the log's writer.
pub(crate) fn read(log: LogReader<RealDisk>) -> Result<(), ReplicaError> {
    let work = move || {
        let _ = rustix::process::nice(NICE);
        log.read_older(|| {});
    };
    spawn("hf-older", work).map(drop)
}
