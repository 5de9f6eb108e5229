//! `holdfast recover --empty`: confirms that a cluster whose stores are all lost starts again without data.

use std::time::Duration;

use anyhow::Result;
use holdfast_config::Config;
use holdfast_proto::recovery::ConfirmRequest;
use holdfast_proto::recovery::founding_client::FoundingClient;

use crate::local::{self, ANSWER_WITHIN, Daemon, Target};
use crate::output::{complain, say};

const ACTIVE_WITHIN: Duration = Duration::from_secs(20);
const LOOK_EVERY: Duration = Duration::from_millis(200);

pub(super) fn run(config: &Config) -> Result<()> {
    local::run(confirm(config, true))?;
    complain(&format!(
        "Cluster {} will create a new, EMPTY file system and start the PBX on it.\n\nIf the store of any node still \
         exists, do not continue. Check `store.path` and its volume on each node, and follow \"Two nodes are lost\" in \
         docs/troubleshooting.md. A store that returns later is kept, but cannot rejoin.",
        config.cluster.name
    ));
    super::ask(&config.cluster.name)?;
    let active = local::run(async { wait_for_active(&confirm(config, false).await?).await })?;
    Ok(say(&match active {
        Some(node) => {
            format!("done: {node} is active with an empty file system; `holdfast backup restore` restores a backup")
        }
        None => "confirmed: the file system is created as soon as a second empty node runs. A restart of this daemon \
                 withdraws the confirmation"
            .to_owned(),
    })?)
}

async fn confirm(config: &Config, dry_run: bool) -> Result<Daemon> {
    let daemon = Daemon::connect(Target::of(config).resolve()?).await?;
    let mut client = FoundingClient::new(daemon.channel());
    daemon
        .answer(ANSWER_WITHIN, client.confirm(ConfirmRequest { dry_run }))
        .await?;
    Ok(daemon)
}

async fn wait_for_active(daemon: &Daemon) -> Result<Option<String>> {
    let found = async {
        loop {
            let active = daemon.cluster().await?.active;
            if !active.is_empty() {
                return Ok(active);
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    tokio::time::timeout(ACTIVE_WITHIN, found).await.ok().transpose()
}
