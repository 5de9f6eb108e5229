//! Scenarios about large appends, whose blocks the log writes directly to their files.

use super::script::FAILOVER_US;
use crate::simulation::choice::{make, write};
use crate::simulation::clock::SECOND;
use crate::simulation::world::World;
use bytes::Bytes;
use holdfast_storage::data;
use holdfast_storage::disk::{Disk, DiskFile, OpenHow};
use holdfast_storage::types::{BLOCK, Ino};

/// Appends qualify for placement after this many bytes in every seed.
const FIRST_APPEND: u64 = 5 * BLOCK;

/// An empty file has no data file.
fn data_file_len(world: &World, id: u64, ino: Ino) -> u64 {
    let disk = &world.machines[id as usize - 1].disk;
    let file = disk.open(&data::path(ino), OpenHow::default());
    file.map_or(0, |file| file.len().expect("the disk works"))
}

/// The active node is cut off and then places an append that no standby receives.
pub fn the_blocks_of_a_discarded_append_are_removed(world: &mut World) {
    let old = world.expect_recovery();
    world.clients.quiet = true;
    let name = (Ino::ROOT, Bytes::from_static(b"stream"));
    world.perform(old, make(name.clone(), None, false));
    world.run_for(SECOND);
    let files = world.machines[old as usize - 1].sequenced.as_ref();
    let ino = files.expect("the node is active").names[&name];
    // Nothing is placed before the first checkpoint.
    world.run_for(FAILOVER_US);

    world.cut_off(old);
    world.perform(old, write(ino, 0, FIRST_APPEND as usize, 1));
    world.perform(old, write(ino, FIRST_APPEND, 2 * BLOCK as usize, 2));
    let is_placed = |world: &World| data_file_len(world, old, ino) > FIRST_APPEND;
    world.expect_within(SECOND, "the append is placed", is_placed);
    let new = world.expect_successor(old);
    world.restore_everything();
    world.expect_within(FAILOVER_US, "the placed blocks are removed", |world| !is_placed(world));

    // This leaves a hole where the discarded blocks were.
    world.perform(new, write(ino, FIRST_APPEND + BLOCK + 100, 100, 3));
    world.run_for(SECOND);
    world.clients.quiet = false;
}
