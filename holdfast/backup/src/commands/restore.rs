//! `holdfast backup restore`: opens the repository, and restores into the cluster or into a directory.

use anyhow::{Context as _, Result};
use holdfast_cluster::procedure::{Context, Flags};
use holdfast_cluster::terminal::output::complain;
use holdfast_cluster::terminal::question;
use holdfast_recordings::commands::take_over::{self, Consent};
use holdfast_system::escape::printable;

use crate::procedures::restore;
use crate::restic::{Repository, Standalone, settings_file};
use crate::restore::Options;

pub(super) fn run(options: &Options) -> Result<()> {
    let repository = &match options.repository.as_ref().zip(options.password_file.as_ref()) {
        Some((location, file)) => Repository::at(location, file, &settings_file(&options.target))?,
        None if options.to.is_some() => {
            super::repository(&options.target).context("name the repository with --repository and --password-file")?
        }
        None => super::repository(&options.target)?,
    };
    let Some(to) = &options.to else {
        return restore_cluster(options, repository);
    };
    super::ensure_root()?;
    let to = &std::path::absolute(to)?;
    Standalone {
        repository,
        to,
        options,
    }
    .run()
}

/// Restores into the running cluster, as opposed to a directory given with `--to`.
pub(super) fn restore_cluster(options: &Options, repository: &Repository) -> Result<()> {
    let flags = Flags {
        dry_run: options.dry_run,
        yes: options.yes,
    };
    let context = Context::of(&options.target, flags)?.undo_on_interrupt(restore::NAME);
    restore::run(&context, repository, options)?;
    if !options.dry_run {
        offer_archive(options)?;
    }
    Ok(())
}

/// Offers to take the archive over from a lost cluster. That has a confirmation of its own, because the rehearsal of
/// a restore must leave the archive to the real cluster.
fn offer_archive(options: &Options) -> Result<()> {
    // The answers of a script are meant for the other questions.
    let consent = match (options.take_over_archive, !options.yes && question::is_at_terminal()) {
        (true, _) => Consent::Given,
        (false, true) => Consent::Ask,
        (false, false) => Consent::Withheld,
    };
    let offered = take_over::offer(&options.target, consent).context(
        "the files are restored, but the archive's owner cannot be checked or changed. If this cluster replaces \
         another, run `holdfast recordings take-over`",
    );
    match offered {
        // Nobody has asked for a takeover, and status reports an archive that this cluster cannot use.
        Err(error) if !options.take_over_archive => complain(&printable(&format!("Note: {error:#}"))),
        Err(error) => return Err(error),
        Ok(_) => {}
    }
    Ok(())
}
