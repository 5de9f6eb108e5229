//! `holdfast config keep-calls`: turns the keeping of Asterisk's calls on or off, on all nodes.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use holdfast_cluster::terminal::output::say;
use holdfast_cluster::terminal::question;
use holdfast_config::{defaults, text};

use super::{Apply, status_for_change};
use crate::profile::calls;
use crate::timers;

/// Show or change whether Asterisk's calls go on after a failover, on the active node. A change restarts nothing
///
/// `on` adds the unit `calls`, a user of Asterisk's manager interface, and packet rules. It covers the calls that begin
/// afterwards. `off` removes all three, and ends the calls that have been restored.
#[derive(Args)]
#[command(after_help = "\
Examples:
  holdfast config keep-calls
  holdfast config keep-calls on")]
pub struct KeepCalls {
    /// Without this, the command shows the setting
    setting: Option<Setting>,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
    /// This node's configuration
    #[arg(long, value_name = "FILE", default_value = defaults::CONFIG_FILE)]
    config: PathBuf,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Setting {
    On,
    Off,
}

fn describe(is_on: bool) -> &'static str {
    match is_on {
        true => "Holdfast keeps Asterisk's calls through a failover.",
        false => "Holdfast does not keep Asterisk's calls.",
    }
}

impl KeepCalls {
    pub fn run(self) -> Result<()> {
        let config = holdfast_config::load(&self.config)?;
        let is_on = calls::is_on(&config.units);
        let Some(on) = self.setting.map(|setting| setting == Setting::On) else {
            return Ok(say(describe(is_on))?);
        };
        let status = status_for_change(&config)?;
        ensure!(
            status.active == status.asked,
            "this node is not active. Run the command on the active node, which has Asterisk's settings"
        );
        if on && !is_on {
            calls::ensure_ready(&config, &config.units)?;
            say(calls::EXPLANATION)?;
            ensure!(
                self.yes || question::confirm("Continue?")?,
                "the change was not confirmed. Nothing was changed"
            );
        }
        if on != is_on {
            let text = calls::switched(&config, &text::read(&config.file)?, on)?;
            ensure!(Apply::for_command(&config, text)?, "the change is not in effect");
        }
        if !on && calls::is_possible(&config.units) {
            calls::remove(&config)?;
        }
        say(describe(on))?;
        let advised = timers::suitable(true, true);
        if on && config.timers.election_timeout() > advised {
            let advised = humantime::format_duration(advised);
            say(&format!(
                "To shorten their silence, run `holdfast config timers {advised}`."
            ))?;
        }
        Ok(())
    }
}
