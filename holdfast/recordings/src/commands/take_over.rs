//! `holdfast recordings take-over`: makes this cluster the owner of an archive that another cluster has used.

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use holdfast_cluster::client::block_on;
use holdfast_cluster::terminal::output::say;
use holdfast_cluster::terminal::question;
use holdfast_cluster::terminal::target::Target;
use holdfast_proto::recordings::TakeOverRequest;
use holdfast_proto::recordings::retention_client::RetentionClient;
use holdfast_system::escape::printable;

use super::Active;

/// Take the archive over from another cluster, which then uploads and deletes nothing any more
///
/// An archive has one owner. Any other cluster only reads it. Do not take it over in a cluster for a test.
#[derive(Args)]
#[command(after_help = "Example:\n  holdfast recordings take-over")]
pub struct TakeOver {
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    target: Target,
}

/// How the takeover is confirmed.
#[derive(Clone, Copy)]
pub enum Consent {
    Given,
    Ask,
    Withheld,
}

impl TakeOver {
    pub(super) fn run(&self) -> Result<()> {
        let consent = if self.yes { Consent::Given } else { Consent::Ask };
        ensure!(offer(&self.target, consent)?, "the takeover was not confirmed");
        Ok(say("No other cluster owns the archive now.")?)
    }
}

/// Takes the archive over if another cluster owns it and the operator agrees. Returns false if that cluster keeps it.
pub fn offer(target: &Target, consent: Consent) -> Result<bool> {
    let other_owner = request(target, TakeOverRequest { dry_run: true })?;
    if other_owner.is_empty() {
        return Ok(true);
    }
    say(&format!("The archive belongs to {}.", printable(&other_owner)))?;
    let is_confirmed = match consent {
        Consent::Given => true,
        Consent::Ask => question::confirm("Does this cluster replace that one? Answer no if it is for a test.")?,
        Consent::Withheld => false,
    };
    if is_confirmed {
        say("Taking the archive over, and reading its legal holds.")?;
        request(target, TakeOverRequest { dry_run: false })?;
        say(
            "If `archive.keep_for` is set, nothing expires until you confirm it with `holdfast recordings retention`.",
        )?;
    } else {
        say("This cluster only reads the archive, until you run `holdfast recordings take-over`.")?;
    }
    Ok(is_confirmed)
}

/// Returns the description of the other cluster that has owned the archive, or nothing if there was none.
fn request(target: &Target, request: TakeOverRequest) -> Result<String> {
    block_on(async {
        let active = Active::connect(target).await?;
        let mut client = RetentionClient::new(active.daemon.channel());
        let mut answers = active.call(client.take_over(request)).await?;
        let answer = active.next(&mut answers).await?;
        Ok(answer.context("the daemon's answer is empty")?.other_owner)
    })
}
