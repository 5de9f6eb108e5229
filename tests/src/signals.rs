//! Lets a test program clean up everything that it created, even when a signal interrupts it.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use parking_lot::{RwLock, RwLockReadGuard};

static CAUGHT: AtomicBool = AtomicBool::new(false);
/// Code that creates resources holds this lock for reading, so tests can create their labs in parallel. The signal
/// thread takes it for writing before it cleans up.
static MAKING: RwLock<()> = RwLock::new(());

/// Returns true once a signal has arrived. `clean_up` then takes everything down, and no other code should do so too.
pub fn are_cleaning_up() -> bool {
    CAUGHT.load(Ordering::SeqCst)
}

/// Delays `clean_up` until the returned guard is dropped. Otherwise, it would miss resources that are being created.
///
/// # Errors
/// Fails if a signal has already arrived.
pub fn before_cleaning_up() -> Result<RwLockReadGuard<'static, ()>> {
    let making = MAKING.read();
    ensure!(!are_cleaning_up(), "interrupted");
    Ok(making)
}

/// Makes SIGINT, SIGTERM and SIGHUP run `clean_up` and exit the process. Call this before starting any other thread.
pub fn clean_up_at_signals(clean_up: impl FnOnce() + Send + 'static) -> Result<()> {
    // SAFETY: sigemptyset initializes the zeroed set before it is read.
    let mut signals: libc::sigset_t = unsafe { std::mem::zeroed() };
    // SAFETY: `signals` outlives the calls, and the signal numbers are valid. The signals are blocked before any thread
    // is started, so that only the thread below receives them. The lab's daemons start with an empty mask.
    let blocked = unsafe {
        libc::sigemptyset(&raw mut signals);
        for signal in [libc::SIGINT, libc::SIGTERM, libc::SIGHUP] {
            libc::sigaddset(&raw mut signals, signal);
        }
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const signals, std::ptr::null_mut())
    };
    anyhow::ensure!(blocked == 0, "blocking signals failed with error {blocked}");
    let wait = move || {
        let mut signal = 0;
        // SAFETY: both pointers refer to local variables that outlive the call.
        unsafe { libc::sigwait(&raw const signals, &raw mut signal) };
        CAUGHT.store(true, Ordering::SeqCst);
        drop(MAKING.write());
        clean_up();
        std::process::exit(128 + signal);
    };
    std::thread::Builder::new()
        .name("signals".into())
        .spawn(wait)
        .map(drop)
        .context("starting a thread")
}
