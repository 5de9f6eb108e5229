//! `vip-agent --config FILE` reads the node's configuration and runs the agent. SIGTERM and SIGINT stop it. SIGUSR2
//! ends it too, so that a new agent can take over the running PBX (see restart.rs).
//!
//! Two options do one task instead, and exit:
//!
//! * `--probe` runs the units' health probes once.
//! * `--before-start` is run by systemd before it starts a unit's service. It has the running agent decide about the
//!   service's *permit*, the file without which systemd skips the start (see pbx/units/systemd/permit.rs).

use std::time::Duration;

use anyhow::Context;
use clap::Parser;
use holdfast_config::agent_arguments::Arguments;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tracing::info;

fn main() -> anyhow::Result<()> {
    holdfast_config::version::init(holdfast_commit::commit!());
    let arguments = Arguments::try_parse().unwrap_or_else(|error| {
        let printable = Arguments::try_parse_from(holdfast_system::escape::printable_arguments()).err();
        printable.unwrap_or_else(|| clap::Error::new(error.kind())).exit()
    });
    let _log = holdfast_system::logging::init("info").context("starting the log")?;
    if let Some(service) = &arguments.before_start {
        let decision = vip_agent::before_start(service).context("withdrawing the service's permit")?;
        info!("{decision}");
        return Ok(());
    }
    // A reload reads the file again, after the change of directory below.
    let file = std::path::absolute(&arguments.config).context("resolving the path of the configuration file")?;
    // The TLS keys are not loaded here, because an expired certificate must not take the VIP down. To hold the VIP, the
    // agent talks only to its own machine. It needs the keys to tell the peers that the daemon has exited.
    let config = vip_agent::load_config(&file).inspect_err(|_| delay_restart())?;
    if arguments.probe {
        return probe(config, arguments.unit.as_deref());
    }
    // A supervisor must hold nothing open on the mount, its working directory included.
    std::env::set_current_dir("/").context("changing to /")?;
    vip_agent::lock_memory();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build();
    let runtime = runtime.context("starting a runtime")?;
    let served = runtime.block_on(serve(config));
    // A thread may be waiting for a disk that hangs.
    runtime.shutdown_timeout(Duration::from_secs(1));
    served
}

/// Runs the probes once. The error has one line, because `holdfast` quotes it.
fn probe(mut config: holdfast_config::Config, only: Option<&str>) -> anyhow::Result<()> {
    config.units.retain(|unit| only.is_none_or(|name| unit.name == name));
    let probed = tokio::runtime::Runtime::new()?.block_on(vip_agent::probe_units(&config));
    probed.map_err(|error| anyhow::anyhow!("{:#}", anyhow::Error::from(error)))
}

/// Waits before the agent exits with an invalid configuration, if systemd has started it.
///
/// systemd restarts the agent at once and without a limit, so that it is never missing for long. Without this delay, an
/// invalid file would fill the journal with the same lines.
#[expect(clippy::disallowed_methods, reason = "nothing happens here that could be waited for")]
fn delay_restart() {
    if std::env::var_os("NOTIFY_SOCKET").is_some() {
        std::thread::sleep(Duration::from_secs(5));
    }
}

async fn serve(config: holdfast_config::Config) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate()).context("listening for SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("listening for SIGINT")?;
    let (stop, stopped) = oneshot::channel();
    tokio::spawn(async move {
        tokio::select! {
            _ = terminate.recv() => info!("SIGTERM: shutting down gracefully"),
            _ = interrupt.recv() => info!("SIGINT: shutting down gracefully"),
        }
        // Sending fails if the agent has already exited.
        let _ = stop.send(());
    });
    vip_agent::run(config, stopped).await.context("running the agent")
}
