//! Listens for SIGUSR2, which systemd sends instead of SIGTERM when it restarts this agent.

use crate::error::{Error, Result};
use crate::pbx::units::Systemd;

use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tracing::info;
use vip_agent_core::Event;

/// The time within which `systemctl restart` queues the jobs for all its arguments. The agent keeps working meanwhile.
const JOBS_QUEUED_WITHIN: Duration = Duration::from_millis(300);

/// Sends the core `Event::Restart` or `Event::Shutdown` when the signal arrives. Must be called inside a runtime.
pub(crate) fn listen(events: mpsc::UnboundedSender<Event>) -> Result<()> {
    let mut restarts = signal(SignalKind::user_defined2()).map_err(Error::io("listening for SIGUSR2"))?;
    tokio::spawn(async move {
        restarts.recv().await;
        // The mount ends with the daemon, and no agent would be there to stop the PBX gracefully.
        let event = if is_daemon_restarted_too().await {
            info!("SIGUSR2: shutting down gracefully, because the daemon is being restarted too");
            Event::Shutdown
        } else {
            info!("SIGUSR2: exiting for a restart");
            Event::Restart
        };
        // Sending fails only when the agent is exiting.
        let _ = events.send(event);
    });
    Ok(())
}

async fn is_daemon_restarted_too() -> bool {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return false;
    }
    tokio::time::sleep(JOBS_QUEUED_WITHIN).await;
    Systemd::new("holdfast.service").has_job().await.unwrap_or(false)
}
