//! `holdfast wait`: returns when the cluster is healthy or a node is ready.

use std::time::Duration;

use clap::Args;
use holdfast_health::status::Health;
use holdfast_health::status::view::Cluster;

use crate::client::block_on;
use crate::client::outcome::{State, Waiter, readiness};
use crate::commands::outcome::parse_timeout;
use crate::error::Result;
use crate::terminal::output::say;
use crate::terminal::target::Target;

/// Wait until the cluster is healthy, or until a node is ready
///
/// The cluster is healthy when `holdfast health` reports OK. The state must last for two seconds. The command also waits
/// for a daemon that is not running yet.
///
/// Exit code: 0 the state was reached, 1 it was not.
#[derive(Args)]
#[command(after_help = "Examples:\n  holdfast wait\n  holdfast wait --node n2 --timeout 2h")]
pub struct Wait {
    /// Wait only until this node is a ready standby, or is active and serves
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Fail after this long; 0 checks once
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_timeout)]
    timeout: Duration,
    #[command(flatten)]
    target: Target,
}

impl Wait {
    pub fn run(self) -> Result<()> {
        let judge = |cluster: &Cluster<'_>| match &self.node {
            Some(node) => readiness(cluster, node),
            None => health(cluster),
        };
        block_on(Waiter::new(self.timeout).run(&self.target.resolve()?, &say, judge))
    }
}

fn health(cluster: &Cluster<'_>) -> State {
    let assessment = holdfast_health::status::assess(cluster.status);
    let headline = holdfast_health::status::headline(cluster.status, &assessment);
    match assessment.health {
        Health::Ok => State::Good(headline),
        Health::Degraded | Health::Critical => State::Stalled(headline),
    }
}
