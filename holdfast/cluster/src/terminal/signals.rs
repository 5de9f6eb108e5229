//! Ends the programs that a command has started when that command is interrupted.

use std::sync::mpsc;

use tokio::signal::unix::{SignalKind, signal};

use crate::client::block_on;

/// The exit code of a program that Ctrl-C has ended.
const INTERRUPTED: i32 = 130;

/// Makes SIGINT and SIGTERM kill the programs that this process runs, and then end it. This is for commands that handle
/// no signal themselves.
pub fn end_programs_with_command() {
    let (listening, is_listening) = mpsc::channel::<()>();
    std::thread::spawn(move || {
        let received = block_on(async {
            let mut interrupt = signal(SignalKind::interrupt())?;
            let mut terminate = signal(SignalKind::terminate())?;
            drop(listening);
            anyhow::Ok(tokio::select! {
                _ = interrupt.recv() => SignalKind::interrupt(),
                _ = terminate.recv() => SignalKind::terminate(),
            })
        });
        if let Ok(kind) = received {
            // A shell reports a death by a signal with this code.
            exit(128 + kind.as_raw_value());
        }
    });
    // The channel closes once the handlers are installed, or if that has failed.
    is_listening.recv().ok();
}

/// Makes Ctrl-C call `before` and end the process.
pub fn on_interrupt(before: impl FnOnce() + Send + 'static) {
    std::thread::spawn(move || {
        if block_on(async { anyhow::Ok(tokio::signal::ctrl_c().await?) }).is_ok() {
            before();
            exit(INTERRUPTED);
        }
    });
}

/// Kills the programs that this process runs, and ends it. Those programs have sessions of their own, so they would
/// otherwise keep running without a deadline, and while their step is undone.
pub(crate) fn exit(code: i32) -> ! {
    holdfast_system::program::kill_all();
    std::process::exit(code)
}
