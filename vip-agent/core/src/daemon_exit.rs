//! Ends the role at once when the daemon's process has provably exited, and decides when to report that to the peers.
//! The report lets them elect a successor without waiting for the lease (docs/internals/adr/0033-a-crashed-daemon.md).

use super::Core;
use crate::clock::{BootMs, Now};
use crate::lease::{Facts, Role};

/// Tells the peers that one start of the daemon has exited, and that no node holds the VIP for this term or an earlier
/// one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExitNotice {
    /// The random number that identifies that start of the daemon.
    pub boot: u64,
    pub term: u64,
}

impl Core {
    /// Acts as if the daemon had reported the loss of its role. The mount has ended with the daemon, so a grace period
    /// would preserve nothing.
    pub(super) fn hear_daemon_exit(&mut self, now: Now, boot: u64) {
        let has_role = |facts: &Facts| !matches!(facts.role, Role::Standby | Role::Lost);
        let Some(last) = self.facts.clone().filter(has_role) else {
            return;
        };
        let term = last.term;
        let lost = Facts {
            role: Role::Lost,
            lease_until: None,
            writable: false,
            ..last
        };
        self.hear_facts(now, lost);
        // `hear_facts` resets both of these, so they are set after it.
        self.is_connection_unbroken = false;
        self.exit_notice = Some(ExitNotice { boot, term });
    }

    /// Returns the notice for the peers once it is safe to send, and only once.
    ///
    /// The successor adds the VIP without waiting. The VIP must therefore have been read back as gone here, and the
    /// holder before this node must have lost it too. The PBX may still be dying, but it has neither files nor the VIP.
    pub fn take_exit_notice(&mut self, now: BootMs) -> Option<ExitNotice> {
        self.exit_notice?;
        let is_gone_here = self.address_gone();
        let is_gone_elsewhere = self.facts.as_ref().is_some_and(|facts| now >= facts.vip_not_before);
        self.exit_notice.take_if(|_| is_gone_here && is_gone_elsewhere)
    }
}

#[cfg(test)]
mod tests {
    use super::super::world::World;
    use super::super::{Event, Verb};
    use super::*;

    #[test]
    fn only_an_exit_ends_the_role_at_once_and_it_is_reported_once() {
        let mut world = World::new(1).activated();
        world.take();
        world.step(Event::Disconnected);
        assert!(world.core.vip_held());
        assert_eq!(world.core.take_exit_notice(BootMs(world.now)), None);
        world.step(Event::DaemonExited { boot: 42 });
        assert!(!world.core.vip_held());
        assert_eq!(world.verbs(), [(0, Verb::Kill)]);
        let notice = ExitNotice { boot: 42, term: 7 };
        assert_eq!(world.core.take_exit_notice(BootMs(world.now)), Some(notice));
        assert_eq!(world.core.take_exit_notice(BootMs(world.now)), None);
    }

    #[test]
    fn a_new_daemon_cancels_a_notice_that_still_waits() {
        let mut world = World::new(0);
        let facts = Facts {
            vip_not_before: BootMs(world.now + 700),
            ..world.facts(Role::Active, 7, 900)
        };
        world.step(Event::Facts(facts));
        world.step(Event::DaemonExited { boot: 42 });
        world.pass(300);
        assert_eq!(world.core.take_exit_notice(BootMs(world.now)), None);
        world.hear(Role::Standby, 7, 0);
        world.pass(1000);
        assert_eq!(world.core.take_exit_notice(BootMs(world.now)), None);
    }
}
