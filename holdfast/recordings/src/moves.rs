//! The queue of renamed directories. Renaming a directory moves all archived copies and kept versions that are listed
//! below it, whether or not their files still exist (rule 1 in `lib.rs`).
//!
//! 1. The mount records the two paths, a *move*, in the log entry of the rename, so no crash loses it.
//! 2. `catalog::follow_directories` applies the moves in their order. It deletes each move only after applying it, so
//!    an interrupted one is repeated.
//! 3. The moves are applied before a copy is listed under a path or looked up by one. A new directory that reuses a
//!    name is therefore not confused with the old one.

use bytes::Bytes;
use holdfast_proto::recordings::DirectoryMove;
use prost::Message as _;

use crate::{Change, Error, Result, Volume};

/// The prefix of the moves' keys. A big-endian number follows.
pub const MOVES: &[u8] = b"mrec/move/";

/// Returns the records for one rename. `next` is the number for the first of them, and is advanced. It must be higher
/// than the number of every stored move.
pub fn records(rename: DirectoryMove, is_exchange: bool, next: &mut u64) -> Vec<Change> {
    let DirectoryMove { from, to, versions_end } = rename;
    let paths = if is_exchange {
        // An exchange of two directories becomes three moves through a temporary name.
        let aside = Bytes::from(format!(".holdfast-exchange-{next}"));
        vec![(to.clone(), aside.clone()), (from.clone(), to), (aside, from)]
    } else {
        vec![(from, to)]
    };
    let record = |(from, to)| {
        let key = [MOVES, &next.to_be_bytes()].concat().into();
        *next += 1;
        (
            key,
            Some(DirectoryMove { from, to, versions_end }.encode_to_vec().into()),
        )
    };
    paths.into_iter().filter(|(from, to)| from != to).map(record).collect()
}

/// Returns the new path of `path`, or `None` if it is not below the renamed directory.
pub fn destination(rename: &DirectoryMove, path: &[u8]) -> Option<Bytes> {
    let rest = path.strip_prefix(&rename.from[..])?;
    rest.starts_with(b"/").then(|| [&rename.to, rest].concat().into())
}

/// The moves that have not been applied, oldest first, with their keys.
pub fn pending(volume: &impl Volume) -> Result<Vec<(Bytes, DirectoryMove)>> {
    let decode = |(key, value): (Bytes, Bytes)| {
        let rename = DirectoryMove::decode(value).map_err(|_| Error::Corrupt("the record of a renamed directory"))?;
        Ok((key, rename))
    };
    volume.scan(MOVES.into()).map(|found| decode(found?)).collect()
}
