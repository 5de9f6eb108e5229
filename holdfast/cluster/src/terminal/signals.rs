//! Ends the programs that a command has started when that command is interrupted.

use std::sync::mpsc;

use tokio::signal::unix::{SignalKind, signal};

/// Makes SIGINT and SIGTERM kill the programs that this process runs, and then end it. Those programs have sessions of
/// their own, so they would otherwise go on without a deadline. This is for commands that handle no signal themselves.
pub fn end_programs_with_command() {
    let (listening, is_listening) = mpsc::channel::<()>();
    std::thread::spawn(move || {
        let received = crate::terminal::target::run(async {
            let mut interrupt = signal(SignalKind::interrupt())?;
            let mut terminate = signal(SignalKind::terminate())?;
            drop(listening);
            anyhow::Ok(tokio::select! {
                _ = interrupt.recv() => SignalKind::interrupt(),
                _ = terminate.recv() => SignalKind::terminate(),
            })
        });
        if let Ok(kind) = received {
            holdfast_system::program::kill_all();
            // A shell reports a death by a signal with this code.
            std::process::exit(128 + kind.as_raw_value());
        }
    });
    // The channel closes once the handlers are installed, or if that has failed.
    is_listening.recv().ok();
}
