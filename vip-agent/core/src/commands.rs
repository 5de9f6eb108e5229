//! Decides when the configured commands run that move the VIP through an API, such as a cloud's, and what follows from
//! their failure.
//!
//! `acquire` runs once this node has the VIP, and `release` once it must give the VIP up. Each cancels the other.
//! `reacquire` decides about `check`, and about repeating an `acquire` that has succeeded.

use holdfast_health::catalog::Kind;

use std::time::Duration;

use super::raised_faults::RaisedFaults;
use super::reacquire::Reacquire;
use super::{Duty, Want};
use crate::clock::{BootMs, Now};

/// The pause between two attempts.
pub const COMMAND_PAUSE: Duration = Duration::from_secs(1);
/// A node that has used up its attempts but stays active keeps trying to acquire the address at this interval.
const KEEP_TRYING_EVERY: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum VipCommand {
    Acquire,
    #[default]
    Release,
    Check,
}

impl VipCommand {
    pub fn name(self) -> &'static str {
        match self {
            Self::Acquire => "acquire",
            Self::Release => "release",
            Self::Check => "check",
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Progress {
    DueAt(BootMs),
    Running,
    #[default]
    Over,
}

#[derive(Default)]
pub(super) struct Commands {
    /// How often a command is tried. It is zero if no command is configured.
    attempts: u32,
    /// The command that the VIP's state calls for: `Acquire` or `Release`.
    command: VipCommand,
    progress: Progress,
    /// The id of the last command that was started. The results of earlier ones are ignored.
    job: u64,
    failures: u32,
    /// Why `acquire` used up its attempts here. A standby remembers it, because a command that fails on all nodes would
    /// otherwise cause failovers for ever.
    failure: Option<String>,
    /// What follows a successful `acquire`.
    pub reacquire: Reacquire,
}

impl Commands {
    pub(super) fn new(attempts: u32) -> Self {
        Self {
            attempts,
            ..Self::default()
        }
    }

    /// Appends the command that is due, if any. `is_held` is true if the kernel has the first VIP.
    pub(super) fn duties(
        &mut self,
        now: BootMs,
        want: Want,
        is_held: bool,
        faults: &mut RaisedFaults,
        duties: &mut Vec<Duty>,
    ) {
        let wanted = match want {
            Want::Hold | Want::Keep if is_held && self.attempts > 0 => VipCommand::Acquire,
            Want::Drop | Want::Soon => VipCommand::Release,
            Want::Hold | Want::Keep | Want::Lapse => self.command,
        };
        // Switch to the other command first, so that no attempt of the previous one can start below.
        if wanted != self.command {
            self.command = wanted;
            self.progress = Progress::DueAt(now);
            self.failures = 0;
            faults.clear((Kind::VipAcquireFailed, ""));
            faults.clear((Kind::VipReleaseFailed, ""));
            self.reacquire.reset(faults);
        }
        if want == Want::Hold
            && is_held
            && self.is_acquired()
            && let Some(command) = self.reacquire.next(now, faults)
        {
            self.job += 1;
            duties.push(Duty::VipCommand { job: self.job, command });
        }
        // Do not start `acquire` when the lease is about to end, because it could take the VIP from the next holder.
        let may_start = self.command == VipCommand::Release || want != Want::Lapse;
        if may_start && matches!(self.progress, Progress::DueAt(at) if now >= at) {
            self.progress = Progress::Running;
            self.job += 1;
            duties.push(Duty::VipCommand {
                job: self.job,
                command: self.command,
            });
        }
    }

    /// Applies the result of the command with this job id.
    pub(super) fn hear(&mut self, now: Now, job: u64, error: Option<String>, faults: &mut RaisedFaults) {
        if job != self.job {
            return;
        }
        if self.progress != Progress::Running {
            // This was a `check` or a repeated `acquire`.
            return self.reacquire.hear(now, error, faults);
        }
        let (id, advice) = match self.command {
            VipCommand::Acquire | VipCommand::Check => (
                Kind::VipAcquireFailed,
                "Phones may not reach the VIP. vip-agent retries, and after the last attempt the PBX fails over if a \
                 standby is ready.",
            ),
            VipCommand::Release => (
                Kind::VipReleaseFailed,
                "Check that the address has moved to the active node, then run `holdfast clear`.",
            ),
        };
        let Some(error) = error else {
            faults.clear((id, ""));
            self.failure.take_if(|_| self.command == VipCommand::Acquire);
            self.progress = Progress::Over;
            self.failures = 0;
            return;
        };
        self.failures = self.failures.saturating_add(1);
        let name = self.command.name();
        let attempt = self.failures.min(self.attempts);
        let what = format!(
            "the VIP's {name} command failed in attempt {attempt} of {}: {error}",
            self.attempts
        );
        faults.alarm(now, (id, ""), what).advise(advice);
        self.progress = match self.command {
            _ if self.failures < self.attempts => Progress::DueAt(now.boot.plus(COMMAND_PAUSE)),
            VipCommand::Acquire | VipCommand::Check => {
                self.failure = Some(error);
                Progress::DueAt(now.boot.plus(KEEP_TRYING_EVERY))
            }
            VipCommand::Release => Progress::Over,
        };
    }

    pub(super) fn is_pending(&self, command: VipCommand) -> bool {
        self.command == command && self.progress != Progress::Over
    }

    /// Returns true if `acquire` has succeeded, or if no command is configured.
    pub(super) fn is_acquired(&self) -> bool {
        self.attempts == 0 || (self.command, self.progress) == (VipCommand::Acquire, Progress::Over)
    }

    /// Returns true if `acquire` has used up its attempts. It is still retried.
    pub(super) fn has_given_up(&self) -> bool {
        self.is_pending(VipCommand::Acquire) && self.failures >= self.attempts
    }

    /// Returns why this node, as a standby, should take over only if no other can.
    pub(super) fn objection(&self) -> Option<String> {
        let why = self.failure.as_ref()?;
        Some(format!(
            "the VIP's acquire command failed here when this node was active ({why}); fix the cause, then run `holdfast \
             clear`"
        ))
    }

    pub(super) fn forget_failures(&mut self) {
        self.failure = None;
    }
}
