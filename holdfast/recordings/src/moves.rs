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
use holdfast_storage::meta::recordings::MOVES;
use prost::Message as _;

use crate::{Error, Result, Volume};

/// Returns the new path of `path`, or `None` if it is not below the renamed directory.
pub(crate) fn destination(rename: &DirectoryMove, path: &[u8]) -> Option<Bytes> {
    let rest = path.strip_prefix(&rename.from[..])?;
    rest.starts_with(b"/").then(|| [&rename.to, rest].concat().into())
}

/// The moves that have not been applied, oldest first, with their keys.
pub(crate) fn pending(volume: &impl Volume) -> Result<Vec<(Bytes, DirectoryMove)>> {
    let decode = |(key, value): (Bytes, Bytes)| {
        let rename = DirectoryMove::decode(value).map_err(|_| Error::Corrupt("the record of a renamed directory"))?;
        Ok((key, rename))
    };
    volume.scan(MOVES.into()).map(|found| decode(found?)).collect()
}
