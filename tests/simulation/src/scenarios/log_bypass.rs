//! Scenarios about the log bypass, which writes the whole blocks of large appends straight to their data files.

use super::script::FAILOVER_US;
use crate::choice::{make, write};
use crate::clock::SECOND;
use crate::world::World;
use bytes::Bytes;
use holdfast_storage::data;
use holdfast_storage::disk::{Disk, DiskFile, OpenHow};
use holdfast_storage::types::{BLOCK, Ino};

/// With every seed, appends bypass the log once this many bytes have been appended to the file.
const FIRST_APPEND: u64 = 5 * BLOCK;

/// Returns the length of an inode's data file, or 0 if there is none, as for an empty file.
fn data_file_len(world: &World, id: u64, ino: Ino) -> u64 {
    let disk = &world.machines[id as usize - 1].disk;
    let file = disk.open(&data::path(ino), OpenHow::default());
    file.map_or(0, |file| file.len().expect("the disk works"))
}

/// Stops the clients and creates a file whose appends can bypass the log.
fn create_stream(world: &mut World, active: u64) -> Ino {
    world.clients.quiet = true;
    let name = (Ino::ROOT, Bytes::from_static(b"stream"));
    world.perform(active, make(name.clone(), None, false));
    world.run_for(SECOND);
    let files = world.machines[active as usize - 1].sequenced.as_ref();
    let ino = files.expect("the node is active").names[&name];
    // Nothing bypasses the log before the first checkpoint.
    world.run_for(FAILOVER_US);
    ino
}

/// A standby misses an append that bypasses the log. Part of the appended data is then overwritten. The standby's peers
/// restart, so they no longer have the original data in memory.
pub fn a_standby_catches_up_on_bypassed_blocks_that_have_changed(world: &mut World) {
    let active = world.expect_recovery();
    let ino = create_stream(world, active);
    let ((lagging, other), resyncs) = (world.others(active), world.figures.copies);
    world.cut_off(lagging);
    world.perform(active, write(ino, 0, FIRST_APPEND as usize, 1));
    world.perform(active, write(ino, FIRST_APPEND, 2 * BLOCK as usize, 2));
    let is_bypassed = |world: &World| world.replica(active).store.placements.bytes() > 0;
    world.expect_within(SECOND, "the append bypasses the log", is_bypassed);
    world.perform(active, write(ino, FIRST_APPEND, 100, 3));
    world.run_for(2 * SECOND);
    world.cut_power(active);
    world.cut_power(other);
    world.restore_everything();
    world.run_for(2 * FAILOVER_US);
    world.clients.quiet = false;
    world.expect_recovery();
    assert_eq!(world.figures.copies, resyncs, "the standby was resynced");
}

/// The active node is cut off, and then writes an append that bypasses the log. No standby receives that append.
pub fn the_blocks_of_a_discarded_append_are_removed(world: &mut World) {
    let old = world.expect_recovery();
    let ino = create_stream(world, old);

    world.cut_off(old);
    world.perform(old, write(ino, 0, FIRST_APPEND as usize, 1));
    world.perform(old, write(ino, FIRST_APPEND, 2 * BLOCK as usize, 2));
    let is_bypassed = |world: &World| data_file_len(world, old, ino) > FIRST_APPEND;
    world.expect_within(SECOND, "the append bypasses the log", is_bypassed);
    let new = world.expect_successor(old);
    world.restore_everything();
    world.expect_within(FAILOVER_US, "the bypassed blocks are removed", |world| {
        !is_bypassed(world)
    });

    // This leaves a hole where the discarded blocks were.
    world.perform(new, write(ino, FIRST_APPEND + BLOCK + 100, 100, 3));
    world.run_for(SECOND);
    world.clients.quiet = false;
}
