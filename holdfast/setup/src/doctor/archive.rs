//! Checks that the archive of the recordings can be reached with this node's settings, without changing it.

use std::time::Duration;

use holdfast_config::Config;
use holdfast_recordings::{Error, store};

use super::finding::{Check, Finding};

const ARCHIVE: Check = Check("archive");

pub(super) async fn check(config: Option<&Config>) -> Option<Finding> {
    let settings = config?.recordings.archive.as_ref()?;
    let url = settings.location.url();
    Some(match store::probe(settings, Duration::from_secs(10)).await {
        Ok(Some(id)) => ARCHIVE.ok(format!("{url} answers, and is the archive {id}")),
        Ok(None) => ARCHIVE.warning(
            format!("{url} answers, but has no marker"),
            "The active node writes the marker when it first uses the archive. If it has, mount the share on this node.",
        ),
        Err(Error::Settings(why)) if settings.credentials_file.is_none() => {
            ARCHIVE.skipped(why, "Run doctor with the daemon's environment.")
        }
        Err(error) => ARCHIVE.failed(
            format!("{url} cannot be used: {error}"),
            "Check the archive, the credentials and the settings in [archive].",
        ),
    })
}
