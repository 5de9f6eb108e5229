//! Reads what a start has left out: which files were changed last, and the older part of the log, for peers that are far behind. This node's own catching up comes first.

use super::spawn;
use crate::error::ReplicaError;
use crate::last_changed::BeforeCrash;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::log::LogReader;
use std::sync::Arc;

const NICE: i32 = 10;

/// The thread ends by itself, at the latest with the log's writer.
pub(crate) fn read(log: LogReader<RealDisk>, before_crash: Arc<BeforeCrash<RealDisk>>) -> Result<(), ReplicaError> {
    let work = move || {
        // Others may come to wait for these.
        before_crash.files();
        let _ = rustix::process::nice(NICE);
        log.read_older(|| {});
    };
    spawn("hf-older", work).map(drop)
}
