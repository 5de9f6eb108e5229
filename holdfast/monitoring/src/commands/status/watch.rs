//! `holdfast status --watch`: shows the status once a second. On a terminal, each one replaces the previous one.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use holdfast_cluster::error::{Error, Result};
use holdfast_cluster::terminal::output::{self, Reader};
use holdfast_health::status::json;
use tokio::time::MissedTickBehavior;

use super::{ask, exit_code, for_stdout, json_without_daemon};

const SHOW_CURSOR: &str = "\x1b[?25h";

/// Runs until Ctrl-C, or until standard output is closed. The exit code is that of the last status, or 2 if the daemon
/// did not answer.
pub(super) async fn run(socket: &Path, as_json: bool, is_verbose: bool) -> Result<ExitCode> {
    let on_screen = output::is_terminal() && !as_json;
    let mut seconds = tokio::time::interval(Duration::from_secs(1));
    seconds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last = ExitCode::from(2);
    if on_screen {
        // Hide the cursor and clear the screen.
        output::print("\x1b[?25l\x1b[2J")?;
    }
    loop {
        let next_status = async {
            seconds.tick().await;
            ask(socket.to_path_buf()).await
        };
        let answer = tokio::select! {
            answer = next_status => answer,
            interrupted = tokio::signal::ctrl_c() => {
                interrupted.map_err(Error::Runtime)?;
                break;
            }
        };
        last = answer.as_ref().map_or(ExitCode::from(2), exit_code);
        let page = page(answer, as_json, is_verbose);
        let page = if on_screen { redraw(&page) } else { page };
        if output::print(&page)? == Reader::Gone {
            break;
        }
    }
    if on_screen {
        output::print(SHOW_CURSOR)?;
    }
    Ok(last)
}

fn page(answer: Result<holdfast_proto::control::ClusterStatus>, as_json: bool, is_verbose: bool) -> String {
    match (answer, as_json) {
        (Ok(status), true) => format!("{}\n", json(&status)),
        (Ok(status), false) => format!("{}\n", for_stdout(&status, is_verbose)),
        (Err(error), true) => format!("{}\n", json_without_daemon(&error.to_string())),
        (Err(error), false) => format!("{error}\n"),
    }
}

/// Adds the escape sequences that draw `page` over the previous one: move to the top left, clear each line to its end,
/// and clear everything below. Clearing the whole screen first would flicker.
fn redraw(page: &str) -> String {
    let lines: String = page.lines().map(|line| format!("{line}\x1b[K\n")).collect();
    format!("\x1b[H{lines}\x1b[J")
}
