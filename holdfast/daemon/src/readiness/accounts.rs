//! Finds the users and groups that own the data, and looks up their names. Both steps may block, on the disk or on a
//! directory server.

use std::collections::{BTreeSet, VecDeque};

use holdfast_health::catalog::Problem;
use holdfast_health::status::requirements::differing_account;
use holdfast_proto::control::{Account, NodeStatus};
use holdfast_storage::RealStore;
use holdfast_storage::types::{Ino, LogIndex};
use holdfast_system::accounts;

/// The tree may have millions of files, so only its top is sampled, breadth first.
const INODES_MAX: usize = 500;
const PER_DIRECTORY: usize = 50;
const ACCOUNTS_MAX: usize = 64;

/// The owners of the sampled files as of a log index. Each owner is an id, with a flag that is true for a group.
#[derive(Default)]
pub(super) struct Owners(LogIndex, BTreeSet<(u32, bool)>);

impl Owners {
    /// Returns up to `ACCOUNTS_MAX` owners that have a name on this machine. The id 0 is left out.
    pub(super) fn named(&mut self, store: &RealStore) -> Vec<Account> {
        if self.0 != store.applied() {
            *self = Self(store.applied(), sample(store));
        }
        let account = |&(id, group): &(u32, bool)| {
            let name = accounts::Account::of(group).name(id).ok()??;
            Some(Account { group, id, name })
        };
        self.1
            .iter()
            .filter(|(id, _)| *id != 0)
            .take(ACCOUNTS_MAX)
            .filter_map(account)
            .collect()
    }
}

fn sample(store: &RealStore) -> BTreeSet<(u32, bool)> {
    let (mut owners, mut pending, mut left) = (BTreeSet::new(), VecDeque::from([Ino::ROOT]), INODES_MAX);
    while let Some(ino) = pending.pop_front() {
        // Errors are skipped: the file may have been deleted meanwhile, and the scrub reports unreadable inodes.
        let Ok(inode) = store.inode(ino) else { continue };
        owners.extend([(inode.uid, false), (inode.gid, true)]);
        if inode.is_dir()
            && left > 0
            && let Ok(entries) = store.readdir(ino, 0, left.min(PER_DIRECTORY))
        {
            left = left.saturating_sub(entries.len());
            pending.extend(entries.iter().map(|(_, child)| child.ino));
        }
    }
    owners
}

/// Returns a problem for each of the active node's accounts that differs on this machine. A failed lookup does not
/// count as a difference.
pub(super) fn differences(active: &NodeStatus) -> Vec<Problem> {
    let compare = |account: &Account| {
        let here = accounts::Account::of(account.group).id(&account.name).ok()?;
        differing_account(account, here, &active.name)
    };
    active.accounts.iter().filter_map(compare).collect()
}
