//! The daemon's side of reloading units: it asks vip-agent to read the configuration file again, and tracks which units
//! the agent then uses.

use std::collections::HashMap;
use std::time::Duration;

use holdfast_config::{Config, summary};
use holdfast_proto::control::UnitsConfig;
use holdfast_system::clock::unix_ms;
use tokio::sync::watch;

/// The daemon's last request to reload the units, and the agent's last answer.
#[derive(Default)]
pub(crate) struct Reload {
    /// Each new value asks the agent to reload its units. It is 0 until the first request. The agent
    /// receives it as `LeaseFacts.config_revision`.
    pub(super) revision: watch::Sender<u64>,
    /// The units that the agent reported last. They are kept while the agent restarts.
    pub(super) units: watch::Sender<Option<UnitsConfig>>,
}

impl super::AgentLink {
    /// Makes vip-agent reload its units. The reload is over when the agent reports the returned revision in
    /// `UnitsConfig.config_revision`. Units whose commands changed are stopped before that, up to their stop timeouts.
    pub(crate) fn request_reload(&self) -> u64 {
        // The clock keeps a restarted daemon from repeating a revision that the agent has already seen.
        let raise = |revision: &mut u64| *revision = unix_ms().max(*revision + 1);
        self.reload.revision.send_modify(raise);
        *self.reload.revision.borrow()
    }

    /// Returns the units that vip-agent uses, or `None` if no agent has reported them, in which case `config.units`
    /// applies.
    pub(crate) fn units_config(&self) -> Option<UnitsConfig> {
        self.reload.units.borrow().clone()
    }

    /// Returns the settings in effect that must be equal on all nodes, by their name. Status compares them with those
    /// of the peers.
    pub(crate) fn settings(&self) -> HashMap<String, String> {
        // A reload changes some of the settings with which the daemon has started.
        let current = self.local.live.current();
        let recordings = &current.config.recordings;
        let mut settings = summary::settings(&Config {
            classes: current.config.classes.clone(),
            priorities: current.config.priorities,
            ..Config::clone(&self.local.running())
        });
        let keep_for = recordings.archive.as_ref().and_then(|archive| archive.keep_for);
        let keep_for = keep_for.map_or("none".to_owned(), |period| format!("{} s", period.as_secs()));
        settings.insert("archive.keep_for".to_owned(), keep_for);
        settings.insert(
            "recordings.write_behind".to_owned(),
            recordings.write_behind.to_string(),
        );
        settings.extend(current.fingerprints.clone());
        settings.extend(self.units_config().map(|units| ("unit".to_owned(), units.summary)));
        settings
    }

    /// Returns how long the units may take to stop, one after the other.
    pub(crate) fn units_stop_timeout(&self) -> Duration {
        match self.units_config() {
            Some(units) => Duration::from_millis(units.stop_timeout_ms),
            None => crate::options::units_stop(&self.local.running()),
        }
    }
}
