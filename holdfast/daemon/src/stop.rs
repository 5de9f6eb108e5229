//! Listens for SIGTERM and SIGINT. A dedicated thread waits for the first of these signals, so a signal is not lost
//! while the daemon switches between serving and a resync.

use anyhow::Context as _;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{oneshot, watch};

/// A shared flag that becomes true at the first SIGTERM or SIGINT.
#[derive(Clone)]
pub(crate) struct Stop(watch::Receiver<bool>);

impl Stop {
    pub(crate) fn listen() -> anyhow::Result<Self> {
        let (flag_sender, flag) = watch::channel(false);
        let (ready, is_listening) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        let listen = async move {
            let signals = [SignalKind::terminate(), SignalKind::interrupt()].map(signal);
            let [Ok(mut terminate), Ok(mut interrupt)] = signals else {
                return;
            };
            let _ = ready.send(());
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            flag_sender.send_replace(true);
        };
        let thread = std::thread::Builder::new().name("hf-signals".into());
        thread.spawn(move || runtime.block_on(listen))?;
        is_listening
            .blocking_recv()
            .context("listening for SIGTERM and SIGINT")?;
        Ok(Self(flag))
    }

    pub(crate) async fn requested(&self) {
        // The error can be ignored, because the sender is dropped only after it has set the flag.
        let _ = self.0.clone().wait_for(|is_set| *is_set).await;
    }
}
