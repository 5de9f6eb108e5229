//! Fuzzes the applying of entries from a peer. No entry may crash the process, and the digest must match the store's
//! contents afterwards.

use super::records::{effects, inode};
use super::{Input, SMALL, of_a_store};
use crate::apply::{Applier, Committed, Redo};
use crate::disk::sim::SimDisk;
use crate::log::effects::{self, Effect, Entry};
use crate::meta::key::is_own;
use crate::meta::sim::SimMeta;
use crate::meta::{digest, key};
use crate::open::{self, Opened};
use crate::store::Store;
use crate::types::{Ino, LogIndex, Term};
use bytes::Bytes;
use std::sync::Arc;

const TERM: Term = Term(1);
const WRITTEN_MAX: usize = 16 << 20;

/// Applies the input as a sequence of entries, each preceded by its length in two bytes.
pub fn apply(data: &[u8]) {
    let (store, mut applier) = with_a_file();
    let mut index = LogIndex(1);
    let mut input = Input(data);
    let (mut plain, mut written) = (true, 0);
    while !input.is_empty() {
        let len = usize::from(input.u8()) | usize::from(input.u8()) << 8;
        let data = Bytes::copy_from_slice(input.bytes(len));
        index = index.next();
        // Limit the bytes written: about twenty bytes of input can encode 1 MiB of zeros, and the simulated store keeps
        // them in memory.
        written += effects::written(&data);
        if written > WRITTEN_MAX {
            return;
        }
        if let Ok(entry) = Entry::decode(index, &data) {
            // Skip the digest check if an entry changes checksums or keys that are local to one replica. The planner
            // never produces such an entry.
            plain &= !entry.effects.iter().any(writes_own_keys);
        }
        let committed = Committed {
            index,
            term: TERM,
            data,
        };
        if applier.apply(&[committed]).is_err() {
            return;
        }
    }
    if plain {
        assert_eq!(digest::verify(&store.meta).expect("the simulated store reads"), None);
    }
}

fn writes_own_keys(effect: &Effect) -> bool {
    match effect {
        Effect::Put { key, .. } | Effect::Delete { key } => is_own(key),
        _ => false,
    }
}

/// Returns the effects that create a file with data, a hole and more data.
fn first() -> Vec<Effect> {
    let write = |offset, byte| Effect::Write {
        ino: Ino(2),
        offset,
        data: Bytes::from(vec![byte; 5000]),
    };
    let put = Effect::Put {
        key: key::inode(Ino(2)),
        value: inode().encode(),
    };
    vec![put, write(0, 1), write(20_000, 2)]
}

pub(super) fn with_a_file() -> (Arc<Store<SimDisk, SimMeta>>, Applier<SimDisk, SimMeta>) {
    let disk = SimDisk::new();
    open::format_as(&disk, &of_a_store(), SMALL).expect("formats");
    let Opened { store, .. } = open::open(disk, SimMeta::new(), of_a_store()).expect("opens");
    let mut applier = Applier::new(store.clone(), Redo::default()).expect("an empty store");
    let entry = Entry {
        term: TERM,
        effects: first(),
    };
    let committed = Committed {
        index: LogIndex(1),
        term: TERM,
        data: entry.encode(),
    };
    applier.apply(&[committed]).expect("what this software plans");
    (store, applier)
}

pub(super) fn seeds() -> Vec<(&'static str, Vec<u8>)> {
    let entry = |effects| {
        let data = Entry { term: TERM, effects }.encode();
        [&(data.len() as u16).to_le_bytes(), &data[..]].concat()
    };
    let each = effects().into_iter().map(|effect| entry(vec![effect]));
    vec![
        ("apply", entry(effects())),
        ("apply", each.collect::<Vec<_>>().concat()),
    ]
}
