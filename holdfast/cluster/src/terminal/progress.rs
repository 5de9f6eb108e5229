//! The progress line on standard error. It is drawn only on a terminal, and is cut to the terminal's width.
//!
//! A worker that has detached from the terminal (see `background`) sends the line to its follower, which draws it.

use std::io::{self, IsTerminal as _};

use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;

use crate::terminal::background::{Message, detached};

/// The line that is on the screen. There is at most one in a process.
static SHOWN: Mutex<Option<ProgressBar>> = Mutex::new(None);

/// Shows a bar with the estimated time left, followed by `text`. If `total` is 0, only the text is shown.
pub fn show(done: u64, total: u64, text: String) {
    if let Some(follower) = detached() {
        return follower.notify(&Message::Progress { done, total, text });
    }
    let mut shown = SHOWN.lock();
    let bar = shown.get_or_insert_with(|| ProgressBar::no_length().with_style(style(0)));
    if bar.length() != Some(total) {
        bar.set_style(style(total));
        bar.set_length(total);
    }
    bar.set_position(done.min(total));
    bar.set_message(text);
}

/// Removes the line. Call it before printing anything else.
pub fn clear() {
    if let Some(follower) = detached() {
        return follower.notify(&Message::ClearProgress);
    }
    if let Some(bar) = SHOWN.lock().take() {
        bar.finish_and_clear();
    }
}

/// Returns true if `show` shows anything, which it does if the operator's standard error is a terminal.
pub fn is_shown() -> bool {
    detached().map_or_else(|| io::stderr().is_terminal(), |follower| follower.shows_progress)
}

fn style(total: u64) -> ProgressStyle {
    let template = match total {
        0 => "{wide_msg}",
        _ => "[{bar:20}] {percent:>3}% {eta:>3} left  {wide_msg}",
    };
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    style.progress_chars("#.")
}
