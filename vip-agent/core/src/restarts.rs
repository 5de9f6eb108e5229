//! The restart budget of one unit or service, and the back-off that follows when it is used up.
//!
//! The *budget* allows `limit` restarts within any period of the length `window`.

use std::collections::VecDeque;
use std::time::Duration;

use crate::clock::BootMs;

/// The delay of the first retry. It is long enough for a failover to begin, if one is possible.
const BACKOFF_FIRST: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, Default)]
pub(super) struct Restarts {
    limit: usize,
    window: Duration,
    /// The most recent restarts and retries, oldest first; at most `limit` of them.
    recent: VecDeque<BootMs>,
    /// How often the delay has been doubled.
    backoffs: u32,
}

impl Restarts {
    pub(super) fn new(limit: u32, window: Duration) -> Self {
        Self {
            limit: limit as usize,
            window,
            ..Self::default()
        }
    }

    pub(super) fn set_limit(&mut self, limit: u32, window: Duration) {
        self.limit = limit as usize;
        self.window = window;
    }

    /// Returns true if fewer than the allowed number of restarts fall within the window that ends at `now`.
    pub(super) fn has_budget(&self, now: BootMs) -> bool {
        let within = self.recent.iter().filter(|at| now.since(**at) < self.window);
        within.count() < self.limit
    }

    pub(super) fn record(&mut self, now: BootMs) {
        self.recent.push_back(now);
        if self.recent.len() > self.limit {
            self.recent.pop_front();
        }
    }

    /// Returns the time of the next retry. Each call doubles the delay.
    pub(super) fn back_off(&mut self, now: BootMs) -> BootMs {
        let delay = BACKOFF_FIRST.saturating_mul(1 << self.backoffs.min(16));
        self.backoffs = self.backoffs.saturating_add(1);
        now.plus(delay.min(BACKOFF_MAX))
    }

    pub(super) fn reset(&mut self) {
        self.recent.clear();
        self.backoffs = 0;
    }
}
