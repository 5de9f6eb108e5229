//! Finds out who has requested the start of a service that is waiting for its *permit*, the file without which systemd
//! skips the start (see `permit`). systemd does not report the requester, so it is inferred from the running
//! `systemctl` commands and the state of the machine.
//!
//! It matters when an operator has stopped the unit. `RoleState::refuses_start` then refuses an automatic start, as by
//! a boot or a package, and allows one that somebody has asked for.

use vip_agent_core::Requester;

use super::{OWN_JOBS, Systemd, signals, system_state};
use crate::pbx::units::packages::{self, Systemctl};

/// The arguments with which `systemctl` can start a service.
const VERBS: [&str; 8] = [
    "start",
    "restart",
    "try-restart",
    "condrestart",
    "reload-or-restart",
    "try-reload-or-restart",
    "force-reload",
    "--now",
];

/// What is known about the circumstances of a start.
#[derive(Default)]
struct Evidence {
    /// The `systemctl` commands that are starting or restarting this service.
    commands: Vec<Systemctl>,
    is_booting: bool,
    /// True if a target has just been started, packages are being changed, or the service has crashed.
    has_other_cause: bool,
    has_waiting_dependent: bool,
}

impl Evidence {
    fn requester(&self) -> Requester {
        // A command is automatic if a package's script runs it, or if a service runs it during the boot.
        let is_automatic = |command: &Systemctl| command.is_of_package || (self.is_booting && command.is_of_service);
        if !self.commands.iter().all(is_automatic) {
            Requester::ByName
        } else if !self.commands.is_empty() || self.is_booting || self.has_other_cause {
            Requester::Automatic
        } else if self.has_waiting_dependent {
            Requester::Dependent
        } else {
            // `systemctl --no-block` and other clients of D-Bus leave no trace.
            Requester::ByName
        }
    }
}

impl Systemd {
    /// Returns who has requested the waiting start. Returns `None` if no start waits, because the service runs already
    /// or the job was cancelled.
    pub(crate) async fn requester(&self) -> Option<Requester> {
        // Without systemd's answer, assume the requester with the fewest rights, which cannot end an operator's stop.
        let Ok(reading) = self.read().await else {
            return Some(Requester::Automatic);
        };
        // Without a job in systemd's queue, no start is waiting.
        if OWN_JOBS.lock().await.contains(&reading.job?) {
            return Some(Requester::Agent);
        }
        if reading.is_up() {
            return None;
        }
        let names = self.list("Names").await;
        let mut commands = packages::systemctl_commands().await;
        commands.retain(|command| command.has_any(&VERBS) && names.iter().any(|name| command.names(name)));
        let has_crashed = self.with_history(|history| history.is_recovering()).await == Some(true);
        let evidence = Evidence {
            commands,
            is_booting: matches!(system_state().await.as_str(), "initializing" | "starting"),
            has_other_cause: has_crashed || signals::is_target_changing() || packages::is_configuring().await,
            has_waiting_dependent: self.has_waiting_dependent().await,
        };
        Some(evidence.requester())
    }

    /// Returns true if another unit may have pulled this service in.
    async fn has_waiting_dependent(&self) -> bool {
        for relation in ["WantedBy", "RequiredBy", "BoundBy"] {
            for name in self.list(relation).await {
                if Self::new(&name).has_job().await.unwrap_or(false) {
                    return true;
                }
            }
        }
        // A socket or a timer has no job when it starts its service.
        for name in self.list("TriggeredBy").await {
            if Self::new(&name).runs().await.unwrap_or(false) {
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::Requester::*;
    use super::*;

    #[test]
    fn a_command_that_names_the_service_outranks_what_coincides_with_it() {
        for (facts, expected) in [
            ("", ByName),
            ("operator other booting dependent", ByName),
            ("operator package", ByName),
            ("service", ByName),
            ("service booting", Automatic),
            ("package", Automatic),
            ("booting", Automatic),
            ("other dependent", Automatic),
            ("dependent", Dependent),
        ] {
            let callers = ["operator", "package", "service"]
                .into_iter()
                .filter(|caller| facts.contains(caller));
            let evidence = Evidence {
                commands: Vec::from_iter(callers.map(|caller| Systemctl {
                    is_of_package: caller == "package",
                    is_of_service: caller == "service",
                    ..Systemctl::default()
                })),
                is_booting: facts.contains("booting"),
                has_other_cause: facts.contains("other"),
                has_waiting_dependent: facts.contains("dependent"),
            };
            assert_eq!(evidence.requester(), expected, "{facts}");
        }
    }
}
