//! A fake Docker engine for tests. It speaks the part of the Engine API that Holdfast uses, over a Unix socket. By a seed
//! it delays, fails, loses events and restarts. Its containers run nothing, and its clock is the caller's.
//!
//! The test `the_fake_engine_answers_like_a_real_one` keeps it from drifting. None of this is a released interface.

#![doc(hidden)]

mod api;
mod server;
mod state;

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::watch;

pub use state::{Container, Image, Refusal, State};

/// Milliseconds since 1970.
pub type Clock = watch::Receiver<u64>;

pub async fn sleep_until(mut clock: Clock, time: u64) {
    if clock.wait_for(|now| *now >= time).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// How badly the engine behaves. Each level includes the ones before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Faults {
    #[default]
    None,
    /// It delays requests and answers, pauses for a few seconds, and ends streams of events.
    Delays,
    /// It also fails requests, drops single events, and restarts.
    Failures,
}

pub struct Docker {
    state: Mutex<State>,
    clock: Clock,
}

impl Docker {
    pub fn new(clock: Clock, seed: u64) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::new(State::new(clock.clone(), StdRng::seed_from_u64(seed))),
            clock,
        })
    }

    /// Gives access without any delay or fault, as the kernel has it.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub async fn sleep(&self, ms: u64) {
        let until = *self.clock.borrow() + ms;
        sleep_until(self.clock.clone(), until).await;
    }

    /// Waits while the engine is paused, and fails while it is down.
    pub async fn ready(&self) -> Result<(), Refusal> {
        while self.state().is_paused() {
            self.sleep(1).await;
        }
        if self.state().is_down() {
            Err(Refusal::Failed)
        } else {
            Ok(())
        }
    }

    /// Does the same for a request that needs containerd.
    pub async fn containerd_ready(&self) -> Result<(), Refusal> {
        while self.state().is_containerd_paused() {
            self.sleep(1).await;
        }
        self.ready().await
    }

    /// Plays the worst moment for a pause of containerd: it has delivered the stop signal, but has yet to confirm that.
    async fn signal_during_pause(&self, name: &str) -> Result<(), Refusal> {
        {
            let mut state = self.state();
            let container = state.container(name)?;
            container.has_processes &= container.outlasts_stop_signal();
            container.is_being_signalled = true;
        }
        let ready = self.containerd_ready().await;
        self.state().container(name)?.is_being_signalled = false;
        ready
    }

    /// Sends the stop signal, and kills a container that is frozen or ignores it for the whole grace period.
    pub async fn stop(&self, name: &str, grace_ms: u64) -> Result<(), Refusal> {
        if self.state().is_containerd_paused() {
            self.signal_during_pause(name).await?;
        }
        let (id, deadline) = (
            self.state().signal(name, 15).map_err(|it| {
                if it == Refusal::Conflict {
                    Refusal::Unchanged
                } else {
                    it
                }
            })?,
            *self.clock.borrow() + grace_ms,
        );
        let takes_ms = self.state().random.random_range(0..800);
        self.sleep(takes_ms).await;
        while self.state().container(&id)?.outlasts_stop_signal() && *self.clock.borrow() < deadline {
            self.sleep(1).await;
        }
        // The processes end even if the engine is too slow to notice.
        self.state().container(&id)?.has_processes = false;
        self.containerd_ready().await?;
        let mut state = self.state();
        // Docker reports these two in either order.
        if state.random.random() {
            state.exit(&id, 0);
        }
        state.emit(&id, "stop", &[]);
        state.exit(&id, 0);
        Ok(())
    }

    /// Lets the engine notice the processes that have ended, and draws the faults that no request causes. Call this about
    /// twenty times in each second of its clock.
    pub fn tick(&self) {
        let (mut state, now) = (self.state(), *self.clock.borrow());
        if state.is_paused() || state.is_containerd_paused() || state.is_down() {
            return;
        }
        for container in state
            .containers
            .clone()
            .iter()
            .filter(|container| container.is_running && !container.has_processes && !container.is_being_signalled)
        {
            state.exit(&container.id, 137);
        }
        if state.draws(Faults::Delays, 150) {
            state.end_streams();
        } else if state.draws(Faults::Delays, 300) {
            state.paused_until = now + 3500;
        } else if state.draws(Faults::Failures, 600) {
            state.restart(2000);
        }
    }
}
