//! Tells `holdfast config apply` whether the archive works, what it covers, and what the deletion rule would remove.

use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use holdfast_config::recordings::{Archive as Settings, Location};
use holdfast_health::status::words;
use holdfast_proto::configure::Prepared;
use holdfast_system::clock::boottime;

use super::Sessions;
use super::threads::Threads;
use crate::retention::Retention;
use crate::session::Session;
use crate::{Error, archive, catalog, store};

/// The time limit for each of the two checks: probing the archive and counting the files. The node that coordinates
/// `config apply` waits 15 seconds for each node's answer.
const CHECK_TIMEOUT: Duration = Duration::from_secs(4);

/// Checks the archive settings, and adds notes or a refusal to `prepared`. This function blocks.
pub fn preview(sessions: &Sessions, settings: &Settings, force: bool, prepared: &mut Prepared) {
    // The check works on a copy of `prepared` and on a thread of its own, so a panic in it only adds a warning.
    let session = sessions.current();
    let settings = settings.clone();
    let mut checked = prepared.clone();
    let threads = Threads::new();
    let (done, outcome) = std::sync::mpsc::channel();
    threads.run_once("archive-check", async move || {
        check(session.as_deref(), &settings, force, &mut checked).await;
        let _ = done.send(checked);
    });
    match outcome.recv() {
        Ok(checked) => *prepared = checked,
        Err(_) => prepared
            .notes
            .push("Warning: the check of the archive failed; see the daemon's log.".into()),
    }
}

/// Probes the archive, and counts the affected recordings if this node is active and so has a session.
async fn check(session: Option<&Session>, settings: &Settings, force: bool, prepared: &mut Prepared) {
    match store::probe(settings, CHECK_TIMEOUT).await {
        Err(Error::Rejected(why)) if why.wrong_setting().is_some() && !force => {
            prepared.refusal = format!("the archive cannot be used: {why}; --force applies the settings anyway");
        }
        Err(error) => prepared.notes.push(format!("Warning: the archive cannot be used now: {error}.")),
        // The marker is the file that holds an archive's id. An archive without one has not been used yet.
        Ok(None) if is_on_system_disk(&settings.location) => prepared.notes.push(
            "Warning: the archive's directory has no marker and is on the root file system. Check that the share is mounted.".into(),
        ),
        Ok(None) => {}
        Ok(Some(id)) => match session.map(archive::all_known) {
            Some(Ok(all)) if all.iter().all(|known| known.id != id) => prepared.notes.push(
                "If another cluster has used this archive, this one only reads it until `holdfast recordings take-over`.".into(),
            ),
            Some(Err(error)) => {
                prepared.notes.push(format!("Warning: cannot tell whether another cluster uses this archive: {error}."));
            }
            _ => {}
        },
    }
    if let Some(session) = session {
        let notes = describe_coverage(session, settings);
        let warning = |error| vec![format!("Warning: cannot count the recordings: {error:#}.")];
        prepared.notes.extend(notes.unwrap_or_else(warning));
    }
}

/// Returns true if the archive is a directory on the root file system.
fn is_on_system_disk(location: &Location) -> bool {
    let device = |path: &std::path::Path| path.metadata().ok().map(|found| found.dev());
    matches!(location, Location::Directory(path) if device(path) == device("/".as_ref()))
}

/// Returns notes on how many files the archive covers, and how many of them the deletion rule would remove.
fn describe_coverage(session: &Session, settings: &Settings) -> Result<Vec<String>> {
    let (mut walk, until) = (session.walk(&Bytes::new())?, boottime() + CHECK_TIMEOUT);
    let retention = Retention::new(settings);
    let (mut files, mut removed, mut due, mut protected_files, mut at_least) = (0, 0, 0, 0, "");
    let mut left_out = None;
    while let Some(found) = walk.next_reachable(&mut left_out)? {
        files += 1;
        if let Some(retention) = &retention {
            let is_recording = true;
            let file = session.as_file(&found, is_recording);
            removed += u64::from(retention.covers(&file));
            protected_files += u64::from(retention.protects(&file.path));
            let mut is_due = false;
            for listed in catalog::owned(session, &file)? {
                is_due |= retention.is_due(session, &file, &listed)?;
            }
            due += u64::from(is_due);
        }
        if boottime() > until {
            at_least = "at least ";
            break;
        }
    }
    let mut notes = vec![match files {
        0 => "The archive covers no file yet. `holdfast classes` shows the directories of the class recordings."
            .to_owned(),
        _ => format!("The archive covers {at_least}{}.", words::count(files, "file")),
    }];
    notes.extend(left_out.map(|too_deep| format!("That count is incomplete: {too_deep}.")));
    if retention.is_some() {
        let mut note = format!(
            "archive.delete_after_s removes {at_least}{} from the cluster: {due} at once, and the rest once archived \
             and unused for that time. The PBX can no longer play a removed file.",
            words::count(removed, "file")
        );
        if protected_files > 0 {
            note += &format!(" {}.", super::problems::describe_protected(protected_files, settings));
        }
        notes.push(note);
    }
    Ok(notes)
}
