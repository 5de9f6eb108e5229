//! `holdfast procedure continue` and `abort`: the ways to act on a procedure that has begun.
//!
//! An abort or a Ctrl-C leaves a request in a file, which the process that runs the procedure reads. If no process runs
//! it, `continue` and `abort` take its lock and work from its record, the file with its steps and their progress.

use anyhow::{Context as _, Result, bail};
use holdfast_health::status::End;
use holdfast_health::status::view::Cluster;

use super::job::Job;
use super::record::Record;
use super::session::{Session, wait_until_unlisted};
use super::{Context, Ended, live};
use crate::procedure::files::{Files, Request};
use crate::procedure::restore_marker::RESTORE;

/// Returns the files of this node's unfinished procedure of this name, or of any name. Of several, a restore comes
/// first. If there is none, it tells the operator so, or fails with advice if a procedure has been begun elsewhere.
pub fn choose(cx: &Context, name: Option<&str>) -> Result<Option<Files>> {
    let mut all = Files::unfinished(&cx.config_file).context("looking for unfinished procedures")?;
    let have_all_ended = all.is_empty();
    all.retain(|files| name.is_none_or(|name| files.name == name));
    all.sort_by_key(|files| files.name != RESTORE);
    if all.is_empty() {
        let status = cx.status().unwrap_or_default();
        if let Some((node, other)) = Cluster::of(&status)
            .procedures()
            .find(|(node, _)| node.name != status.asked)
        {
            bail!(
                "`holdfast {}` was begun on {}. Run this command there",
                other.command,
                node.name
            );
        }
        // Another process may have just ended one, and the operator's next command must not find it.
        wait_until_unlisted(cx, |_| have_all_ended);
        cx.say("No procedure is unfinished.");
    }
    Ok(all.into_iter().next())
}

/// Follows a procedure while another process runs it, and then does what is left.
pub fn resume<J: Job>(cx: &Context, files: &Files) -> Result<()> {
    let session = Session::acquire(cx, &files.name, true)?;
    if files.request() == Some(Request::Forget) {
        return forget::<J>(cx, &session, files);
    }
    let Some(record) = session.earlier_record()? else {
        bail_unless_serving(cx)?;
        cx.say("The procedure has ended. `holdfast events` and `holdfast status` show how.");
        return Ok(());
    };
    let command = record.progress.command.clone();
    if session.resume::<J>(record)? == Ended::Done && session.earlier_record()?.is_none() {
        cx.say(&format!("`holdfast {command}` is complete."));
    }
    Ok(())
}

/// Fails if the PBX does not serve. A server that has left its cluster has no daemon to ask, and passes.
fn bail_unless_serving(cx: &Context) -> Result<()> {
    if crate::server::left::state(&cx.config_file).is_some() {
        return Ok(());
    }
    match super::cluster::judge(cx, crate::client::pbx::serves)?.obstacle() {
        Some(why) => bail!("the procedure has ended, but {why}; see `holdfast status`"),
        None => Ok(()),
    }
}

/// Undoes a procedure, or gives up its remaining steps if it has passed its point of no return. With `force`, it only
/// removes the record, and undoes nothing.
pub fn abort<J: Job>(cx: &Context, files: &Files, force: bool) -> Result<()> {
    if !force
        && let Some(record) = Record::read(files)?
        && record.progress.is_committed
        && record.progress.is_down
    {
        bail!(
            "`holdfast {}` has passed its point of no return, and the PBX is down. {}",
            record.progress.command,
            record.job::<J>()?.advice(false)
        );
    }
    // Make the request before waiting for the lock, so that a process that runs the procedure obeys it and exits.
    let request = if force { Request::Forget } else { Request::Abort };
    files.ask(request).context("asking for the abort")?;
    let session = Session::acquire(cx, &files.name, true)?;
    if force {
        return forget::<J>(cx, &session, files);
    }
    if let Some(record) = session.earlier_record()? {
        session.abort::<J>(record)?;
    }
    files.withdraw_request()?;
    cx.say("The procedure has ended. See `holdfast status`.");
    Ok(())
}

/// Removes a procedure's record and publishes its end, without undoing its steps.
fn forget<J: Job>(cx: &Context, session: &Session<'_>, files: &Files) -> Result<()> {
    let progress = files.progress().ok().flatten();
    let end = End {
        // If the record cannot be read, the id for a new procedure is used. It is higher, so this end covers the
        // record.
        id: progress
            .as_ref()
            .map_or_else(|| session.identify(), |progress| progress.id),
        is_forgotten: true,
    };
    // Once the record is gone, nothing would show what it has left, such as a read-only mount, so this comes first. A failure is reported only
    // afterwards, because forgetting a procedure is the operator's last resort.
    let ended = J::forget(cx);
    live::remove(files, end)?;
    session.publish_end(progress.as_ref().map_or(&files.name, |progress| &progress.command));
    ended?;
    cx.say("The procedure is forgotten. Its steps were not undone, and its orders stay; see `holdfast status`.");
    Ok(())
}
