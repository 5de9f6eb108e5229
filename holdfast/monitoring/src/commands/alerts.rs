//! `holdfast alerts`: has the daemon send a test alert, or records that the site wants none.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use clap::Subcommand;
use holdfast_cluster::client::{self, block_on};
use holdfast_cluster::commands::operate::give;
use holdfast_cluster::terminal::output;
use holdfast_cluster::terminal::target::Target;
use holdfast_health::status::Key;
use holdfast_proto::events::TestRequest;
use holdfast_proto::events::alerts_client::AlertsClient;

/// This is longer than the highest allowed `alerts.timeout_ms`, for which the daemon may wait for a receiver.
const ANSWER_WITHIN: Duration = Duration::from_secs(310);

#[derive(Subcommand)]
pub enum Alerts {
    /// Send a test alert from this node to each receiver, and exit with 1 unless all accept it
    #[command(after_help = "Example:\n  holdfast alerts test")]
    Test(Target),
    /// Record that this cluster needs no alerts, so that status does not ask for a receiver
    #[command(after_help = "Example:\n  holdfast alerts decline")]
    Decline(Target),
}

impl Alerts {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Test(target) => Self::test(&target),
            Self::Decline(target) => {
                block_on(give(&target, &[(Key::NoAlerts, true)]))?;
                Ok(output::say(
                    "No alerts are expected. A receiver in [alerts] still gets them.",
                )?)
            }
        }
    }

    fn test(target: &Target) -> anyhow::Result<()> {
        let request = async |to| AlertsClient::new(to).test(TestRequest {}).await;
        let answer = client::ask(&target.resolve()?, ANSWER_WITHIN, request)?;
        ensure!(
            // `errors` has an entry for every receiver. Its text is empty if the alert was delivered.
            !answer.errors.is_empty(),
            "no receiver is configured; set `command` or `webhook` in [alerts]"
        );
        let by_name: BTreeMap<_, _> = answer.errors.iter().collect();
        for (name, error) in by_name {
            output::print(&format!(
                "{name}: {}\n",
                if error.is_empty() { "delivered" } else { error }
            ))?;
        }
        ensure!(
            answer.errors.values().all(String::is_empty),
            "the test alert did not reach every receiver"
        );
        Ok(())
    }
}
