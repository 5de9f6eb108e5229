//! Describes differences and repairs to the operator.

use holdfast_cluster::node::local::LocalNode;
use holdfast_replicator::NodeId;
use holdfast_replicator::integrity::IntegrityError;
use holdfast_replicator::integrity::check::{Outcome, Subject};
use holdfast_storage::meta::key;
use holdfast_storage::store::identity::hex;
use holdfast_storage::types::{BLOCK, Ino};
use holdfast_system::escape;
use std::sync::atomic::{AtomicU64, Ordering};

/// The length of the part of a metadata key before a name: one byte for its kind, and eight for the inode number.
const KEY_HEAD_BYTES: usize = 9;

/// Returns a description of the difference, and the inode to which it belongs.
pub(super) fn describe_subject(local: &LocalNode, subject: &Subject) -> (String, Option<Ino>) {
    match subject {
        Subject::Digest => ("the digest of all metadata and checksums".into(), None),
        Subject::Key(key) => describe_key(key),
        Subject::Blocks { first, count, corrupt } => {
            let (ino, first_block) = *first;
            let mut what = format!(
                "data of inode {} at {}, {} bytes",
                ino,
                first_block * BLOCK,
                count * BLOCK
            );
            for node in local.names_of(corrupt) {
                what += &format!("; {node}: checksum mismatch");
            }
            (what, Some(ino))
        }
        Subject::UnreadableKeys(from, errors) => {
            (format!("metadata keys from 0x{}; {}", hex(from), list(errors)), None)
        }
        Subject::UnreadableData(ino, offset, error) => {
            (format!("data of inode {ino} at {offset}; {error}"), Some(*ino))
        }
    }
}

/// Describes a key of the metadata database, and returns the inode to which it belongs. The table in
/// `holdfast_storage::meta::key` explains the first byte of each key.
fn describe_key(key: &[u8]) -> (String, Option<Ino>) {
    let ino = key::owner(key);
    let number = ino.map_or_else(String::new, |ino| ino.to_string());
    let tail = key.get(KEY_HEAD_BYTES..).unwrap_or_default();
    let what = match key.first() {
        Some(b'i') => format!("attributes (size, owner, mode, times) of inode {number}"),
        Some(b'd') => format!("the name {} in directory {number}", escape::quoted(tail)),
        Some(b'c') => format!(
            "position {} in the listing of directory {number}",
            key::tail_number(key).unwrap_or(0)
        ),
        Some(b'x') => format!("extended attributes of inode {number}"),
        Some(b'o') => format!("whether inode {number} is unlinked"),
        Some(b'p') => format!("the class of directory {}", key::tail_number(key).unwrap_or(0)),
        _ => format!("the internal key {}", escape::quoted(key)),
    };
    (what, ino)
}

fn list(errors: &[IntegrityError]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

/// Describes the result of a repair. The text is empty if no repair was attempted.
pub(super) fn describe_outcome(local: &LocalNode, outcome: &Outcome) -> String {
    let names = |nodes: &[NodeId]| local.names_of(nodes).join(" and ");
    match outcome {
        Outcome::NotAttempted => String::new(),
        Outcome::Repaired(wrong, _) if wrong.is_empty() => "repaired".into(),
        Outcome::Repaired(wrong, right) => format!("repaired {} from {}", names(wrong), names(right)),
        Outcome::NotRepaired(obstacles) if obstacles.is_empty() => {
            "not repaired: the data changed during the repair, or a node stopped answering".into()
        }
        Outcome::NotRepaired(obstacles) => format!("not repaired: {}", list(obstacles)),
        Outcome::NeedsResync => {
            "not repaired: it still differs after the repair; see \"Resync a node\" in operations.md".into()
        }
    }
}

/// The maximum number of directory entries that one check reads to find paths. After that, differences are reported by
/// inode number.
const READ_MAX: u64 = 10_000_000;

/// Finds the paths of inodes for one check.
#[derive(Default)]
pub(super) struct Paths {
    /// The number of directory entries that have been read so far.
    read: AtomicU64,
}

impl Paths {
    /// Returns a path to the inode, found through its parent directories.
    pub(super) fn find(&self, local: &LocalNode, ino: Ino) -> Option<String> {
        let may_go_on = |entries| self.read.fetch_add(entries as u64, Ordering::Relaxed) <= READ_MAX;
        let path = holdfast_cluster::server::paths::path_while(local.handle.store(), ino, &may_go_on).ok()?;
        Some(format!("/{path}"))
    }
}
