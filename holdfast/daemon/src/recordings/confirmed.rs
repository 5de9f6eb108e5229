//! Keeps the confirmed `DeletionRules` in the register. Only the active node writes them.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use holdfast_config::recordings::Recordings as Settings;
use holdfast_recordings::internal::DeletionRules;
use holdfast_status::internal::Key;

use crate::live::Live;
use crate::orders::Register;
use crate::sync::lock;

/// The daemon looks at its file once a second, so a confirmation may arrive before the rules that it confirms.
const RELOAD_ATTEMPTS: u32 = 50;
const RELOAD_PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct Confirmed {
    live: Arc<Live>,
    register: Arc<Register>,
    /// This is held from reading the rules until they are written.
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
        DeletionRules::of(&self.live.now().config.recordings)
    }

    /// A new or upgraded cluster has no record, and the rules in its file are in force.
    fn rules(&self) -> DeletionRules {
        let stored = self.register.value(Key::DeletionRules).unwrap_or_default();
        DeletionRules::parse(&stored).unwrap_or_else(|| self.in_file())
    }

    /// Returns the settings that are in effect.
    pub(crate) fn settings(&self) -> Settings {
        self.rules().restrict(self.live.now().config.recordings.clone())
    }

    /// Names the keys of the file that wait for a confirmation.
    pub(super) fn waiting_keys(&self) -> Option<String> {
        self.rules().exceeded_by(&self.in_file())
    }

    /// Records the rules that are in force. Once the file has deleted less, going back needs a confirmation again.
    /// An edit that waits for its confirmation can still be undone.
    pub(super) fn follow_file(&self) {
        let _writing = lock(&self.writing);
        let wanted = self.in_file();
        if self.rules().exceeded_by(&wanted).is_none() {
            self.register.set_value(Key::DeletionRules, wanted.text());
        }
    }

    pub(super) async fn confirm(&self, text: &str) -> Result<()> {
        let shown = DeletionRules::parse(text).context("the rules are those of another release")?;
        for _ in 0..RELOAD_ATTEMPTS {
            if shown == self.in_file() {
                let _writing = lock(&self.writing);
                self.register.set_value(Key::DeletionRules, shown.text());
                return Ok(());
            }
            tokio::time::sleep(RELOAD_PAUSE).await;
        }
        bail!("the active node's file has other rules; run `holdfast config apply`")
    }
}
