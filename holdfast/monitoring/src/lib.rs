//! Monitoring of the cluster: the event history, alerts, metrics and the status page.
//!
//! This runs on threads of its own for as long as the daemon's process lives, so it continues during a resync. It holds
//! no reference to the store and opens no connection to a peer. The daemon pushes what it knows into the [`Monitor`].

pub mod alerts;
pub mod command_log;
pub mod commands;
mod duty;
pub mod events;
mod exchange;
pub mod history;
mod memory_pressure;
mod monitor;
pub mod onsets;
mod outages;
pub mod panics;
mod recorder;
pub mod role_events;
mod roles;
pub mod service;
pub mod space;
mod targets;
mod traffic;
mod web;

use std::sync::Arc;

use anyhow::Context as _;
use holdfast_config::Config;
pub use monitor::Monitor;
use panics::restarting;
use targets::Target;

/// Loads the history and starts the threads.
pub fn start(config: &Config) -> anyhow::Result<Arc<Monitor>> {
    let monitor = Arc::new(Monitor::open(config));
    let events = monitor.clone();
    let site = monitor.clone();
    let store = config.store.path.clone();
    spawn("hf-side-monitor", async move {
        let monitor = &*events;
        let alerts: Vec<_> = Target::all()
            .map(|target| restarting(move || alerts::run(monitor, target)))
            .collect();
        tokio::join!(
            restarting(|| events::file::persist(monitor.journal.clone(), store.clone(), monitor.stored.clone())),
            restarting(|| outages::file::persist(&monitor.service, store.clone())),
            restarting(|| recorder::run(monitor)),
            futures::future::join_all(alerts),
        );
    })?;
    spawn("hf-side-web", restarting(move || web::run(site.clone())))?;
    Ok(monitor)
}

/// Runs `work` on a new thread that has a runtime of its own. The name decides whether a panic on that thread aborts
/// the daemon (see `panics`).
fn spawn(name: &str, work: impl Future<Output = ()> + Send + 'static) -> anyhow::Result<()> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.thread_name(name).enable_all().build()?;
    let thread = std::thread::Builder::new().name(name.to_owned());
    let started = thread.spawn(move || runtime.block_on(work));
    started.map(drop).with_context(|| format!("starting the thread {name}"))
}
