//! `holdfast events`: the cluster's history.

use std::path::Path;
use std::time::Duration;

use clap::Args;
use holdfast_cluster::client::{Daemon, block_on};
use holdfast_cluster::error::{Error, Result};
use holdfast_cluster::terminal::output::{self, Reader};
use holdfast_cluster::terminal::target::Target;
use holdfast_system::clock::Clock;
use holdfast_system::escape::printable;

use crate::events::{Event, file, kind, time};
use crate::history::{self, Feed};

/// How long `--follow` waits for a new event in one request, and between two attempts to reconnect.
const WAIT: Duration = Duration::from_secs(1);
/// `--follow` waits this long for the remaining phases of a failover.
const REVISION_WITHIN: Duration = Duration::from_secs(7);

const EXAMPLES: &str = "\
Examples:
  holdfast events --since 2h
  holdfast events --since \"2026-03-01 03:00\" --json
  holdfast events --since now --follow";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Events {
    /// Show only events since this time: a duration such as 2h, or a time such as 03:15, 2026-03-01 or yesterday
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = parse_since)]
    since: Option<u64>,
    /// Keep printing new events until Ctrl-C
    #[arg(long, short)]
    follow: bool,
    /// Print a JSON array; with --follow, one JSON object per line
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

fn parse_since(text: &str) -> std::result::Result<u64, time::InvalidTime> {
    time::parse_since(text, Clock::read().now_unix_ms)
}

impl Events {
    pub fn run(self) -> Result<()> {
        let socket = self.target.resolve()?;
        block_on(async {
            let daemon = Daemon::connect(socket.clone()).await;
            if self.follow {
                return self.follow(daemon?, &socket).await;
            }
            let mut events = match daemon {
                Ok(daemon) => history::read_all(&daemon).await?,
                Err(error) => self.stored(&socket, error)?,
            };
            events.retain(|event| self.is_wanted(event));
            if self.json {
                output::print(&format!("{:#}\n", serde_json::json!(events)))?;
            } else if events.is_empty() {
                output::complain("No events in this period.");
            } else {
                output::print(&events.iter().map(line).collect::<String>())?;
            }
            Ok(())
        })
    }

    fn is_wanted(&self, event: &Event) -> bool {
        event.unix_ms >= self.since.unwrap_or(0)
    }

    /// Reads the history from the store of the node with this socket, because it matters most when the daemon is down.
    /// If that is not possible, this returns `error`, the failure to connect.
    fn stored(&self, socket: &Path, error: Error) -> Result<Vec<Event>> {
        let path = self.target.config.as_deref();
        let config =
            holdfast_config::load_without_keys(path.unwrap_or(holdfast_config::defaults::CONFIG_FILE.as_ref()));
        let config = config.ok().filter(|config| config.socket == socket);
        let Some(events) = config.and_then(|config| file::stored_events(&config.store.path).ok()) else {
            return Err(error);
        };
        output::complain(
            "The daemon is not running, so this is the history that it last stored. Other nodes may have newer events.",
        );
        Ok(events)
    }

    /// Prints events as they arrive, until standard output is closed. It reconnects if the daemon restarts.
    async fn follow(&self, daemon: Daemon, socket: &Path) -> Result<()> {
        let mut feed = Feed::default();
        feed.read(&daemon, Duration::ZERO).await?;
        let mut daemon = Some(daemon);
        loop {
            for event in feed.take(REVISION_WITHIN).iter().filter(|event| self.is_wanted(event)) {
                let text = match self.json {
                    true => format!("{}\n", serde_json::json!(event)),
                    false => line(event),
                };
                if output::print(&text)? == Reader::Gone {
                    return Ok(());
                }
            }
            match &daemon {
                Some(connected) => {
                    if feed.read(connected, WAIT).await.is_err() {
                        output::complain("The daemon stopped answering. Waiting for it to return.");
                        daemon = None;
                    }
                }
                None => {
                    tokio::time::sleep(WAIT).await;
                    daemon = Daemon::connect(socket.to_owned()).await.ok();
                }
            }
        }
    }
}

fn line(event: &Event) -> String {
    let problem = event.details.get("problem").and_then(|problem| problem["id"].as_str());
    let severity = match event.kind.as_str() {
        kind::PROBLEM_CLEARED => "cleared",
        _ => event.severity.as_str(),
    };
    let time = time::local(event.unix_ms);
    let what = problem.unwrap_or(&event.kind);
    // Show the id of the events that `holdfast why --event` can explain.
    let id = event.details.get("placement").map(|_| format!(" [id {:.8}]", event.id));
    printable(&format!(
        "{time}  {severity:<8}  {what:<16}  {}{}",
        event.message,
        id.unwrap_or_default()
    )) + "\n"
}
