//! Reads the cluster's event history from the daemon.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::time::Duration;

use holdfast_cluster::client::{ANSWER_WITHIN, Daemon};
use holdfast_cluster::error::Result;
use holdfast_proto::events::events_client::EventsClient;
use holdfast_proto::events::{Cursor, ReadRequest};
use holdfast_system::clock::Stopwatch;

use crate::events::Event;

/// Reads the events so far, and then follows the new ones. `take` returns each event only once, even if it is revised
/// or read again.
#[derive(Default)]
pub struct Feed {
    cursor: Option<Cursor>,
    /// The events that have been read but not taken, by id. An event is *provisional* if a revision is expected within
    /// seconds, and then has the time since it was read.
    waiting: HashMap<String, (Event, Option<Stopwatch>)>,
    handed_out: HashSet<String>,
}

impl Feed {
    /// Reads the events since the last call. The daemon may wait up to `wait` for a new one.
    pub async fn read(&mut self, daemon: &Daemon, wait: Duration) -> Result<()> {
        let mut client = EventsClient::new(daemon.channel());
        loop {
            let request = ReadRequest {
                after: self.cursor,
                wait_ms: wait.as_millis() as u32,
            };
            let page = daemon.answer(wait + ANSWER_WITHIN, client.read(request)).await?;
            for record in page.records {
                let event = serde_json::from_str::<Event>(&record.event).ok();
                if let Some(event) = event.filter(|event| !self.handed_out.contains(&event.id)) {
                    let provisional = record.provisional.then(Stopwatch::start);
                    self.waiting.insert(event.id.clone(), (event, provisional));
                }
            }
            self.cursor = page.next;
            if !page.more {
                return Ok(());
            }
        }
    }

    /// Returns the new events, oldest first, except those that have been provisional for less than `patience`.
    pub fn take(&mut self, patience: Duration) -> Vec<Event> {
        let ready = (self.waiting).extract_if(|_, (_, since)| since.is_none_or(|since| since.elapsed() >= patience));
        let mut events: Vec<Event> = ready.map(|(_, (event, _))| event).collect();
        events.sort_by(|one, other| (one.order_ms(), &one.id).cmp(&(other.order_ms(), &other.id)));
        self.handed_out.extend(events.iter().map(|event| event.id.clone()));
        events
    }
}

/// Returns the daemon's whole history, oldest first.
pub(crate) async fn read_all(daemon: &Daemon) -> Result<Vec<Event>> {
    let mut feed = Feed::default();
    feed.read(daemon, Duration::ZERO).await?;
    Ok(feed.take(Duration::ZERO))
}

/// Returns the same as JSON, from the daemon with this socket.
pub async fn as_json(socket: &Path) -> Result<Vec<serde_json::Value>> {
    let events = read_all(&Daemon::connect(socket.to_owned()).await?).await?;
    Ok(events.iter().map(|event| serde_json::json!(event)).collect())
}
