//! `holdfast config diff` and `holdfast config apply`: the configuration of all nodes, from any one of them.

mod apply;
mod diff;

use holdfast_config::Review;
use holdfast_daemon::escape::printable;
use holdfast_proto::configure::Change;
use holdfast_proto::configure::coordinator_client::CoordinatorClient;
use tonic::transport::Channel;

use crate::error::Result;
use crate::local::{Daemon, Target};
pub use apply::Apply;
pub use diff::Diff;

/// Three nodes' settings, each from a file of the largest size.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// These commands are needed most when the file has an error, so that does not keep them from finding the socket.
pub(crate) async fn connect(target: &Target) -> Result<(Daemon, CoordinatorClient<Channel>)> {
    let review = target.config.as_deref().and_then(|file| Review::of_file(file).ok());
    let review = review.filter(|review| review.is_valid("socket"));
    let socket = review.and_then(|review| Some(review.draft()?.socket.clone()));
    let daemon = Daemon::connect(socket.map_or_else(|| target.resolve(), Ok)?).await?;
    let client = CoordinatorClient::new(daemon.channel()).max_decoding_message_size(ANSWER_BYTES_MAX);
    Ok((daemon, client))
}

fn value(text: &str) -> String {
    if text.is_empty() {
        "(not set)".to_owned()
    } else {
        printable(text)
    }
}

/// One indented line for each change. A unit that is added or removed gets no lines for its keys.
fn change_lines<'a>(changes: impl IntoIterator<Item = &'a Change>) -> String {
    let changes: Vec<&Change> = changes.into_iter().collect();
    let line = |change: &&Change| {
        format!(
            "    {}: {} -> {}\n",
            printable(&change.key),
            value(&change.from),
            value(&change.to)
        )
    };
    let is_shown = |change: &&&Change| {
        let Some(unit) = unit_of(&change.key) else { return true };
        // Every unit has this key, so it appears and disappears with the unit.
        let marker = changes.iter().find(|other| other.key == format!("{unit}.critical"));
        marker.is_none_or(|marker| !marker.from.is_empty() && !marker.to.is_empty())
    };
    changes.iter().filter(is_shown).map(line).collect()
}

/// `unit.pbx` for `unit.pbx.start`. A name that contains dots is in quotes.
fn unit_of(key: &str) -> Option<&str> {
    let rest = key.strip_prefix("unit.")?;
    let name_len = if rest.starts_with('"') {
        rest.find("\".")? + 1
    } else {
        rest.find('.')?
    };
    Some(&key[.."unit.".len() + name_len])
}
