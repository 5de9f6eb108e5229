//! Keeps an edit of the configuration file from deleting more recordings until the operator has confirmed it.
//!
//! The confirmed `DeletionRules` are stored in the register, the key-value store that the nodes share outside the log.
//! Only the active node writes them.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use holdfast_cluster::node::live::Live;
use holdfast_cluster::node::orders::Register;
use holdfast_config::recordings::Recordings as Settings;
use holdfast_health::status::Key;
use parking_lot::Mutex;

use crate::DeletionRules;

/// The daemon checks its configuration file once a second, so a confirmation may arrive before the rules that it
/// confirms. `confirm` looks for them this many times.
const RELOAD_ATTEMPTS: u32 = 50;
const RELOAD_PAUSE: Duration = Duration::from_millis(100);

/// Combines the deletion rules in the configuration file with the confirmed ones.
pub(crate) struct Confirmed {
    live: Arc<Live>,
    register: Arc<Register>,
    /// This lock keeps `follow_file` from overwriting a confirmation that arrives between its read and its write.
    writing: Mutex<()>,
}

impl Confirmed {
    pub(crate) fn new(live: Arc<Live>, register: Arc<Register>) -> Self {
        Self {
            live,
            register,
            writing: Mutex::default(),
        }
    }

    fn in_file(&self) -> DeletionRules {
        DeletionRules::of(&self.live.current().config.recordings)
    }

    /// Returns the confirmed rules. A new or upgraded cluster has none in the register, so the rules in its file count.
    fn rules(&self) -> DeletionRules {
        let stored = self.register.value(Key::DeletionRules).unwrap_or_default();
        DeletionRules::parse(&stored).unwrap_or_else(|| self.in_file())
    }

    /// Returns the file's settings, restricted so that they delete no more than the confirmed rules.
    pub(crate) fn settings(&self) -> Settings {
        self.rules().restrict(self.live.current().config.recordings.clone())
    }

    /// Returns the names of the settings in the file that wait for a confirmation, if there are any.
    pub(crate) fn waiting_keys(&self) -> Option<String> {
        self.rules().exceeded_by(&self.in_file())
    }

    /// Stores the file's rules as confirmed if they delete no more than the confirmed ones. Going back to rules that
    /// delete more then needs a new confirmation.
    ///
    /// Rules that delete more are not stored, so an edit that waits for its confirmation can still be undone.
    pub(crate) fn follow_file(&self) {
        let _writing = self.writing.lock();
        let wanted = self.in_file();
        if self.rules().exceeded_by(&wanted).is_none() {
            self.register.set_value(Key::DeletionRules, wanted.text());
        }
    }

    /// Stores the rules that the operator was shown and has confirmed. It fails unless this node's file has the same
    /// rules.
    pub(crate) async fn confirm(&self, text: &str) -> Result<()> {
        let shown = DeletionRules::parse(text).context("the rules are those of another release")?;
        for _ in 0..RELOAD_ATTEMPTS {
            if shown == self.in_file() {
                let _writing = self.writing.lock();
                self.register.set_value(Key::DeletionRules, shown.text());
                return Ok(());
            }
            tokio::time::sleep(RELOAD_PAUSE).await;
        }
        bail!("the active node's file has other rules; run `holdfast config apply`")
    }
}
