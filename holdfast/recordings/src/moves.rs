//! Renaming a directory moves everything that is listed below it, whether or not its file still exists (rule 1).
//!
//! 1. The mount records the two paths in the log entry of the rename, so no crash loses a move.
//! 2. The moves are applied in their order. Each is deleted last, and can be repeated until then.
//! 3. They are applied before a copy is listed under a path or looked up by one, so a reused name is not confused.

use bytes::Bytes;
use holdfast_proto::recordings::DirectoryMove;
use prost::Message as _;

use crate::{Change, Error, Result, Volume};

/// The prefix of the moves' keys. A big-endian number follows.
pub const MOVES: &[u8] = b"mrec/move/";

/// The records for one rename. `next` is higher than the number of every stored move, and is advanced.
pub fn records(rename: DirectoryMove, is_exchange: bool, next: &mut u64) -> Vec<Change> {
    let DirectoryMove { from, to, versions_end } = rename;
    let paths = if is_exchange {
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

/// The new path of something below the renamed directory.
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
