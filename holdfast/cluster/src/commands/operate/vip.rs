//! `holdfast vip take`: orders the active node to add a new VIP although another host answers for that address.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Subcommand;
use holdfast_health::catalog::{Kind, Problem};
use holdfast_health::status::Key;
use holdfast_health::status::view::Cluster;
use holdfast_proto::control::AgentReport;

use super::{active_agent, give};
use crate::client::outcome::{State, Waiter};
use crate::client::{self, block_on};
use crate::terminal::output::say;
use crate::terminal::target::Target;

const TAKEN_WITHIN: Duration = Duration::from_secs(30);

#[derive(Subcommand)]
pub enum Vip {
    /// Add a new VIP although another host answers for it. If that host uses the address, it loses its traffic
    #[command(after_help = "Example:\n  holdfast vip take")]
    Take(Target),
}

impl Vip {
    pub fn run(self) -> Result<()> {
        let Self::Take(target) = self;
        let waits = |agent: &AgentReport| Problem::find(&agent.notices, Kind::VipInUse).is_some();
        let is_taken = |cluster: &Cluster<'_>| {
            State::once(
                active_agent(cluster.status).is_some_and(|agent| agent.vip_held && !waits(agent)),
                "the VIP is being added",
            )
        };
        block_on(async {
            let status = client::status(&target.resolve()?).await?;
            ensure!(
                active_agent(&status).is_some_and(waits),
                "no VIP waits for another host; see `holdfast status`. Nothing was changed"
            );
            give(&target, &[(Key::TakeVip, true)]).await?;
            Waiter::new(TAKEN_WITHIN)
                .run(&target.resolve()?, &say, is_taken)
                .await?;
            Ok(say("The active node has the VIP.")?)
        })
    }
}
