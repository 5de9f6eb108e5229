//! Redo can't tell a block that had rotted from one that the crash has torn, and gives both a checksum that fits. If this node alone differs from
//! the two others afterwards, these blocks are compared with theirs, and those that differ get what the others have.

use super::Healer;
use super::healer::AT_ONCE;
use holdfast_replicator::roles::Role;
use std::sync::Arc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// A block that was just being changed, or a third node that was away, may have been in the way. After that it is less and less likely in these
/// blocks that the difference is.
const RETRY: Duration = Duration::from_secs(30);
const RETRY_MAX: Duration = Duration::from_secs(3600);

pub(super) async fn follow(healer: Arc<Healer>) {
    let mut retry = RETRY;
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        if !is_to_be_compared(&healer) {
            retry = RETRY;
            continue;
        }
        let doubted = healer.shared().handle.store().doubted();
        if doubted.is_empty() {
            continue;
        }
        tracing::info!(
            blocks = doubted.len(),
            "this node alone differs: what redo found torn is compared with the others"
        );
        for blocks in doubted.chunks(AT_ONCE) {
            if !is_to_be_compared(&healer) {
                break;
            }
            if let Err(why) = healer.examine(blocks, true).await {
                tracing::warn!(why, "the comparison is tried again later");
                break;
            }
        }
        // Whether that was it, the next comparison of all replicas says.
        tokio::time::sleep(retry).await;
        retry = (retry * 2).min(RETRY_MAX);
    }
}

/// What the kernel and the PBX have seen of a node with a role isn't changed under them.
fn is_to_be_compared(healer: &Healer) -> bool {
    let shared = healer.shared();
    shared.odd_one_out().as_deref() == Some(healer.name()) && shared.view().role == Role::None
}
