//! Makes one replica differ from the others in a way that no checksum reveals.

use super::clock::SECOND;
use super::machine::Machine;
use super::random::Random;
use super::replica::Replica;
use super::world::{What, Whom, World};
use bytes::Bytes;
use holdfast_replicator::integrity::Write;
use holdfast_storage::data::sums;
use holdfast_storage::integrity::repair::Block;
use holdfast_storage::meta::record::Inode;
use holdfast_storage::meta::{Change, Meta as _, key};
use holdfast_storage::types::{BLOCK, Ino};

#[derive(Clone, Copy, Debug)]
pub enum Divergence {
    /// A file gets another creation time. The digest is stale until a scrub verifies it.
    Value,
    /// The metadata gets a key that no entry wrote or will overwrite. The digest is stale here too.
    StrayKey,
    /// A block gets wrong data with a matching checksum and digest, as can happen when redo meets a corrupt block.
    Block,
}

impl Divergence {
    pub const ALL: [Self; 3] = [Self::Value, Self::StrayKey, Self::Block];
}

impl Machine {
    fn tamper(&mut self, key: Bytes, value: Bytes) {
        let written = self.meta.write(vec![Change::Put(key, value)]);
        let flushed = written.and_then(|()| self.meta.flush());
        flushed.expect("the simulated metadata store does not fail");
        self.is_tampered = true;
    }
}

impl World {
    /// Makes a replica diverge. Does nothing and returns false if that replica has not finished redo, if another
    /// replica is not intact, or if no suitable file exists.
    pub(super) fn diverge(&mut self, id: u64, how: Divergence, dice: &mut Random) -> bool {
        let is_redone = self.machines[id as usize - 1].replica().is_some_and(Replica::is_redone);
        if !is_redone || !self.others_are_sound(id) {
            return false;
        }
        let Some((ino, offset)) = self.to_be_damaged(id, dice) else {
            return false;
        };
        let machine = &mut self.machines[id as usize - 1];
        let Ok(Some(stored)) = machine.meta.get(&key::inode(ino)) else {
            return false;
        };
        let mut inode = Inode::decode(&stored).expect("the planner wrote it");
        let whom = Whom::Daemon(id, machine.start);
        match how {
            Divergence::Value => {
                inode.btime.secs += 1;
                machine.tamper(key::inode(ino), inode.encode());
            }
            Divergence::StrayKey => machine.tamper(key::own("stray"), Bytes::from_static(b"value")),
            Divergence::Block => self.falsify_block(id, (ino, offset / BLOCK), inode.size),
        }
        self.schedule(dice.between(1000, 3 * SECOND), whom, What::VerifyDigest);
        self.tell(&format!("n{id} diverges: {how:?}, inode {ino}"));
        true
    }

    /// Overwrites a block with wrong data. The apply worker writes it, so that the checksums and the digest that the
    /// worker keeps in memory match the new data.
    fn falsify_block(&mut self, id: u64, (ino, number): (Ino, u64), size: u64) {
        let mut data = vec![0xa5; size.saturating_sub(number * BLOCK).min(BLOCK) as usize];
        data.resize(BLOCK as usize, 0);
        let block = Block {
            ino,
            number,
            is: sums::of(&data),
            data: data.into(),
            by_one: false,
        };
        let corruption = &mut self.machines[id as usize - 1].corruption;
        corruption.insert(ino);
        corruption.mark_unverified(ino);
        let applied = self.replica(id).store.applied();
        let write = Write::Corrupt(Some(applied), vec![block]);
        self.daemon(id, write.into_command(Box::new(drop)).into());
    }
}
