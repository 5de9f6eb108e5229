//! Tells `holdfast config apply` whether the archive works, and what the deletion rule would remove.

use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use holdfast_config::recordings::{Archive as Settings, Location};
use holdfast_proto::configure::Prepared;
use holdfast_recordings::retention::Retention;
use holdfast_recordings::{Error, archive, catalog, store};
use holdfast_replicator::clock::boottime;

use super::Session;
use crate::shared::Shared;
use crate::words;

/// The time for each of the two checks. The coordinator waits 15 seconds for a node.
const WITHIN: Duration = Duration::from_secs(4);

/// Call this on a blocking thread of the runtime.
pub(crate) fn preview(shared: &Shared, settings: &Settings, force: bool, prepared: &mut Prepared) {
    let known = || archive::all_known(&*shared.recordings.current()?).ok();
    let is_unknown = |id: &str| known().is_some_and(|all| all.iter().all(|known| known.id != id));
    match tokio::runtime::Handle::current().block_on(store::probe(settings, WITHIN)) {
        Err(Error::Rejected(why)) if why.wrong_setting().is_some() && !force => {
            prepared.refusal = format!("the archive cannot be used: {why}; --force applies the settings anyway");
        }
        Err(error) => prepared.notes.push(format!("Warning: the archive cannot be used now: {error}.")),
        Ok(None) if is_on_system_disk(&settings.location) => prepared.notes.push(
            "Warning: the archive's directory has no marker and is on the root file system. Check that the share is mounted.".into(),
        ),
        Ok(Some(id)) if is_unknown(&id) => prepared.notes.push(
            "Another cluster has used this archive. This cluster will list its recordings, and can purge them.".into(),
        ),
        Ok(_) => {}
    }
    if let Some((session, retention)) = shared.recordings.current().zip(Retention::new(settings)) {
        let note = deletions(&session, &retention, settings);
        prepared
            .notes
            .push(note.unwrap_or_else(|error| format!("Warning: cannot count the files to delete: {error:#}.")));
    }
}

fn is_on_system_disk(location: &Location) -> bool {
    let device = |path: &std::path::Path| path.metadata().ok().map(|found| found.dev());
    matches!(location, Location::Directory(path) if device(path) == device("/".as_ref()))
}

fn deletions(session: &Session, retention: &Retention, settings: &Settings) -> Result<String> {
    let (mut walk, until) = (session.walk(&Bytes::new())?, boottime() + WITHIN);
    let (mut covered, mut due, mut protected, mut at_least) = (0, 0, 0, "");
    while let Some(found) = walk.next()? {
        let file = session.as_file(&found, true);
        covered += u64::from(retention.covers(&file));
        protected += u64::from(retention.protects(&file.path));
        let is_due = |listed| retention.is_due(session, &file, &listed).is_ok_and(|is_due| is_due);
        due += u64::from(catalog::owned(session, &file)?.into_iter().any(is_due));
        if boottime() > until {
            at_least = "at least ";
            break;
        }
    }
    let mut note = format!(
        "archive.delete_after_s removes {at_least}{} from the cluster: {due} at once, and the rest once archived and \
         unused for that time. The PBX can no longer play a removed file.",
        words::count(covered, "file")
    );
    if protected > 0 {
        note += &format!(" {}.", super::protected(protected, settings));
    }
    Ok(note)
}
