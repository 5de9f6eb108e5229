//! Scenarios about a resync on a disk that is too full for it.

use super::script::FAILOVER_US;
use crate::choice::{make, write};
use crate::clock::SECOND;
use crate::world::World;
use bytes::Bytes;
use holdfast_replicator::node::disk_health::FULL_PATIENCE_MS;
use holdfast_replicator::resync::ResyncError;
use holdfast_storage::open::kept::Kept;
use holdfast_storage::store::identity::Identity;
use holdfast_storage::types::Ino;

/// A node that has no room waits longer than this only if the resync cannot finish.
const BEYOND_PATIENCE_US: u64 = 1000 * FULL_PATIENCE_MS + 15 * SECOND;

/// Returns true if a copy of the node's disk has the state from before its resync.
fn has_kept_state(world: &World, id: u64) -> bool {
    let machine = &world.machines[id as usize - 1];
    let (disk, meta) = (machine.disk.fork(), machine.meta.fork());
    let identity = Identity::read(&disk).expect("it reads").expect("it is formatted");
    Kept::open(disk, meta, identity).is_ok_and(|kept| kept.is_some())
}

/// Stops the clients, and adds a file that a node that is away must fetch.
fn add_file(world: &mut World) {
    let active = world.expect_service(FAILOVER_US);
    world.clients.quiet = true;
    let name = (Ino::ROOT, Bytes::from_static(b"recording"));
    world.perform(active, make(name.clone(), None, false));
    world.run_for(SECOND);
    let files = world.machines[active as usize - 1].sequenced.as_ref();
    let ino = files.expect("the node is active").names[&name];
    for number in 0..8 {
        world.perform(active, write(ino, number << 16, 1 << 16, number + 1));
        world.run_for(SECOND / 4);
    }
}

/// A standby falls behind the log, and the data no longer fits on its disk. It waits with its state. Once it has room
/// the resync begins, and the disk fills again, for a moment or for long. The state from before survives that too.
pub fn a_full_node_keeps_its_state_until_the_resync_can_finish(world: &mut World) {
    let active = world.expect_recovery();
    let (full, _) = world.others(active);
    let at = full as usize - 1;
    world.cut_power(full);
    world.outrun(world.timeline(active).order.last());
    add_file(world);

    let too_little = world.machines[at].geometry.total_bytes() / 3;
    world.machines[at].disk.leave_free(too_little);
    world.boot(full);
    let is_resyncing = |world: &World| world.machines[at].is_copying();
    let has_begun = world.run_until(world.now_us + BEYOND_PATIENCE_US, is_resyncing);
    assert!(!has_begun, "n{full} begins a resync that cannot finish");
    let refusal = &world.machines[at].memory.refusal;
    assert!(matches!(refusal, Some(ResyncError::DiskFull { .. })), "{refusal:?}");

    world.machines[at].disk.clear_faults();
    world.expect_within(FAILOVER_US, "the resync begins", is_resyncing);
    world.machines[at].disk.leave_free(too_little);
    let full_us = world.random.one_of(&[3 * SECOND, BEYOND_PATIENCE_US]);
    world.run_for(full_us);
    assert!(has_kept_state(world, full), "a full disk has ended the kept state");

    world.machines[at].disk.clear_faults();
    world.clients.quiet = false;
    world.expect_recovery();
}
