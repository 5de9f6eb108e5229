//! `holdfast recordings retention`: shows what `archive.keep_for` deletes, and asks for the confirmation without which
//! nothing expires.
//!
//! There are two separate confirmations. One is for the period `archive.keep_for`, after which a recording is deleted
//! everywhere. The other is for the rules that delete local files and kept versions (`DeletionRules`).

use anyhow::{Result, ensure};
use clap::Args;
use holdfast_cluster::client::block_on;
use holdfast_cluster::client::nodes::Nodes;
use holdfast_cluster::terminal::output::say;
use holdfast_cluster::terminal::question;
use holdfast_cluster::terminal::target::Target;
use holdfast_config::Config;
use holdfast_health::status::view::Cluster;
use holdfast_health::status::{Key, words};
use holdfast_proto::recordings::{ReviewRequest, Reviewed};

use crate::DeletionRules;

/// Show how many recordings `archive.keep_for` deletes, and confirm it. This works on any node
///
/// Nothing expires until a new or shorter period has been confirmed here or in `holdfast config apply`. The same holds
/// for an edit with which `archive.delete_after_s`, `recordings.keep_s` or `recordings.keep_mib` deletes more.
#[derive(Args)]
#[command(after_help = "Example:\n  holdfast recordings retention")]
pub struct Retention {
    /// Confirm without a question
    #[arg(long)]
    yes: bool,
    /// Also confirm that the date is right, after the clock has jumped or the cluster was down for more than a day
    #[arg(long)]
    accept_clock: bool,
    #[command(flatten)]
    target: Target,
}

impl Retention {
    pub fn run(&self) -> Result<()> {
        let config = self.target.load_config()?;
        self.confirm_rules(&config)?;
        self.confirm(&config, block_on(Nodes(&config).review_retention(None))?)
    }

    /// Asks for a confirmation if the configuration that has just been applied deletes more than was confirmed before.
    pub fn after_apply(target: Target, yes: bool) -> Result<()> {
        let this = Self {
            yes,
            accept_clock: false,
            target,
        };
        let Ok(config) = this.target.load_config() else {
            return Ok(());
        };
        this.confirm_rules(&config)?;
        if config
            .recordings
            .archive
            .as_ref()
            .is_none_or(|archive| archive.keep_for.is_none())
        {
            return Ok(());
        }
        let reviewed = block_on(async {
            // Wait until the active node has noticed the new configuration. It checks its file once a second.
            tokio::time::sleep(std::time::Duration::from_millis(1500)).await;
            Nodes(&config).review_retention(None).await
        })?;
        if reviewed.is_confirmed {
            Ok(())
        } else {
            this.confirm(&config, reviewed)
        }
    }

    /// Confirms the rules that delete local files and kept versions, if they delete more than before.
    fn confirm_rules(&self, config: &Config) -> Result<()> {
        let status = self.target.status()?;
        let confirmed = Cluster::of(&status)
            .in_force(Key::DeletionRules)
            .and_then(|order| DeletionRules::parse(&order.value));
        let wanted = DeletionRules::of(&config.recordings);
        let Some(keys) = confirmed.and_then(|rules| rules.exceeded_by(&wanted)) else {
            return Ok(());
        };
        ensure!(
            self.yes
                || question::confirm(&format!(
                    "The edit of {keys} deletes more recordings than before. Put it into effect?"
                ))?,
            "the edit of {keys} waits until you confirm it with `holdfast recordings retention`"
        );
        block_on(Nodes(config).review(ReviewRequest {
            confirmed_rules: wanted.text(),
            confirmed: None,
        }))?;
        Ok(say(&format!("The edit of {keys} is confirmed."))?)
    }

    /// Shows what `archive.keep_for` would delete according to `reviewed`, and has the operator confirm it if that is
    /// needed.
    fn confirm(&self, config: &Config, reviewed: Reviewed) -> Result<()> {
        let Reviewed {
            policy: Some(policy),
            is_confirmed,
            clock_ahead_ms,
            due,
            later,
            held,
            protected,
            stuck,
            why_stuck,
            may_lack_holds,
        } = reviewed
        else {
            return Ok(say("archive.keep_for is not set, so no recording expires.")?);
        };
        say(&format!(
            "archive.keep_for deletes each recording everywhere, {} after its first upload. The cluster's clock says {:.0}.\n\
             {due:>8}  are deleted at once\n{later:>8}  are deleted later\n{held:>8}  stay under a legal hold\n\
             {protected:>8}  stay, because they may be prompts; see archive.delete_include",
            words::duration(policy.period_ms / 1000),
            jiff::Timestamp::from_millisecond(policy.unix_ms.cast_signed())?
        ))?;
        if stuck > 0 {
            say(&format!("{stuck:>8}  have expired, but cannot be deleted now"))?;
            why_stuck
                .lines()
                .try_for_each(|line| say(&format!("          {line}")))?;
        }
        if may_lack_holds {
            say("WARNING: a restore could not bring back the legal holds. Set them again before you confirm.")?;
        }
        ensure!(
            clock_ahead_ms == 0 || self.accept_clock,
            "nothing expires, because the clock has jumped by {}, or no node was active for that long. Correct the clock. If that \
             date is right, run `holdfast recordings retention --accept-clock`",
            words::duration(clock_ahead_ms.unsigned_abs() / 1000)
        );
        if !is_confirmed || self.accept_clock {
            ensure!(
                self.yes || question::confirm("This cannot be undone. Delete them?")?,
                "nothing expires until you confirm that with `holdfast recordings retention`"
            );
            ensure!(
                block_on(Nodes(config).review_retention(Some(policy)))?.is_confirmed,
                "archive.keep_for was removed meanwhile"
            );
        }
        Ok(say("This is confirmed.")?)
    }
}
