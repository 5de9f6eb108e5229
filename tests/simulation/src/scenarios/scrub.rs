//! Scenarios about the scrub, which finds corruption in data that nothing reads.

use super::script::{FAILOVER_US, NODES};
use crate::choice::{make, write};
use crate::clock::SECOND;
use crate::world::World;
use bytes::Bytes;
use holdfast_storage::data;
use holdfast_storage::types::{BLOCK, Ino};

/// The blocks of the file that have data. The file begins with a hole and has another in its middle.
pub(super) const BLOCKS: [u64; 4] = [1, 2, 4, 5];

/// Stops the clients, and creates a file that has data in `BLOCKS`.
pub(super) fn create_sparse_file(world: &mut World, active: u64) -> Ino {
    world.clients.quiet = true;
    let name = (Ino::ROOT, Bytes::from_static(b"sparse"));
    world.perform(active, make(name.clone(), None, false));
    world.run_for(SECOND);
    let files = world.machines[active as usize - 1].sequenced.as_ref();
    let ino = files.expect("the node is active").names[&name];
    for number in BLOCKS {
        world.perform(active, write(ino, number * BLOCK, BLOCK as usize, number));
    }
    // Each node applies the writes and makes a checkpoint.
    world.run_for(FAILOVER_US);
    ino
}

/// Corrupts one byte of a block on a node's disk.
pub(super) fn corrupt_block(world: &mut World, id: u64, ino: Ino, number: u64) {
    let offset = number * BLOCK + world.random.between(0, BLOCK);
    let machine = &mut world.machines[id as usize - 1];
    assert!(
        machine.disk.corrupt(&data::path(ino), offset),
        "the block is not on disk"
    );
    machine.corruption.insert(ino);
}

/// Each block of a file is corrupted in turn, on any node. The next scrub names that block, and it is repaired.
pub fn a_scrub_finds_a_corrupt_block_anywhere_in_a_file(world: &mut World) {
    let active = world.expect_recovery();
    let ino = create_sparse_file(world, active);
    for number in BLOCKS {
        let id = world.random.one_of(&NODES);
        corrupt_block(world, id, ino, number);

        let expected = format!("n{id}: block {number} of inode {ino} is corrupt");
        assert!(world.scrub() == Err(expected), "the scrub overlooks block {number}");
        world.run_for(2 * SECOND);
        assert_eq!(world.scrub(), Ok(()), "the block was not repaired");
    }
    world.clients.quiet = false;
}
