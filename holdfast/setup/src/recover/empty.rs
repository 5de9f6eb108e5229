//! `holdfast recover --empty`: confirms that a cluster whose stores are all lost starts again without data.

use std::time::Duration;

use anyhow::Result;
use holdfast_cluster::client::outcome::{State, Waiter};
use holdfast_cluster::client::{self, ANSWER_WITHIN, block_on};
use holdfast_cluster::terminal::output::{complain, print};
use holdfast_config::Config;
use holdfast_health::status::view::Cluster;
use holdfast_proto::recovery::ConfirmRequest;
use holdfast_proto::recovery::founding_client::FoundingClient;

use super::ask_for_name;

const ACTIVE_WITHIN: Duration = Duration::from_secs(20);

/// Asks the operator, gives the daemon the confirmation, and waits for a node to become active.
pub(crate) fn start_empty(config: &Config) -> Result<()> {
    // A dry run first shows whether the daemon would refuse, before the operator is asked.
    confirm(config, true)?;
    complain(&format!(
        "Cluster {} will create a new, EMPTY file system and start the PBX on it.\n\nIf the store of any node still \
         exists, do not continue. Check `store.path` and its volume on each node, and follow \"Two nodes are lost\" in \
         docs/troubleshooting.md. A store that returns later is kept, but cannot rejoin.",
        config.cluster.name
    ));
    ask_for_name(config)?;
    confirm(config, false)?;
    let mut active = String::new();
    let is_active = |cluster: &Cluster<'_>| {
        active.clone_from(&cluster.status.active);
        State::once(!active.is_empty(), "no node is active")
    };
    match block_on(Waiter::new(ACTIVE_WITHIN).run(&config.socket, &|_| Ok(()), is_active)) {
        Ok(()) => print(&format!(
            "done: {active} is active with an empty file system; `holdfast backup restore` restores a backup\n"
        )),
        Err(_) => print(
            "confirmed: the file system is created as soon as a second empty node runs. A restart of this daemon \
             withdraws the confirmation\n",
        ),
    }?;
    Ok(())
}

fn confirm(config: &Config, dry_run: bool) -> Result<()> {
    let request = async |to| FoundingClient::new(to).confirm(ConfirmRequest { dry_run }).await;
    client::ask(&config.socket, ANSWER_WITHIN, request)?;
    Ok(())
}
