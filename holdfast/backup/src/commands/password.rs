//! `holdfast backup confirm-password`: the operator shows that they have the password, which must outlive the nodes.

use anyhow::{Context as _, Result, ensure};
use holdfast_cluster::server::SETTINGS_FILE;
use holdfast_cluster::terminal::output::say;
use holdfast_cluster::terminal::question;
use holdfast_cluster::terminal::target::Target;
use holdfast_config::text;
use holdfast_system::escape;

use crate::procedures::backups::{confirm_password, password_in};

/// Asks for the password, and ends the problem `backup-password-unsaved` if it is right. Returns false without an answer.
pub(super) fn ask(target: &Target) -> Result<bool> {
    let socket = target.resolve()?;
    let file = target.config_file(&socket).with_file_name(SETTINGS_FILE);
    let settings = text::read_intact(&file, &['#']).with_context(|| format!("reading {}", escape::path(&file)))?;
    let password = password_in(&settings).with_context(|| format!("reading {}", escape::path(&file)))?;
    let question = "Enter the backups' password from your copy outside the cluster:";
    Ok(question::ask_for(question, |answer| confirm_password(&password, answer, &socket))?.is_some())
}

pub(super) fn confirm(target: &Target) -> Result<()> {
    ensure!(ask(target)?, "expected the password. Nothing was changed");
    Ok(say("That is the password. Keep it outside this site.")?)
}
