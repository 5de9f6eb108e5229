//! Counts the recordings and their archived copies, so that the status can show that the archive works.

use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use holdfast_proto::control::ArchiveCensus;
use holdfast_system::clock::boottime;
use holdfast_system::safe_path::TooDeep;

use crate::archive::holds;
use crate::session::Session;
use crate::{Volume as _, catalog};

/// The pause between two counts is this many times as long as the last count took, which limits the CPU usage.
const PAUSE_FACTOR: u32 = 200;
/// The pause is shorter while the count of recordings or of archived copies is 0, so that the first recording soon ends
/// the notice `archive-covers-nothing`.
const PAUSE_FACTOR_WHILE_EMPTY: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Repeats the count until the future is dropped. This blocks, so it needs its own thread.
pub(super) async fn run(session: &Session) {
    let mut reported = None;
    loop {
        let (began, settings) = (boottime(), session.settings().archive);
        let mut factor = PAUSE_FACTOR_WHILE_EMPTY;
        // An error is ignored here, because `run_housekeeping` reports a store that cannot be read. A count is
        // discarded if the archive's settings have changed meanwhile.
        if let Ok(census) = count(session, &mut reported)
            && session.settings().archive == settings
        {
            if census.covered_files > 0 && census.archived_files > 0 {
                factor = PAUSE_FACTOR;
            }
            session.work.report.lock().census = Some(census);
        }
        tokio::time::sleep(((boottime() - began) * factor).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

/// Counts the local recordings, and the intact copies in the configured archive. `reported` is the directory that
/// was last logged as too deep.
fn count(session: &Session, reported: &mut Option<TooDeep>) -> Result<ArchiveCensus> {
    let mut census = ArchiveCensus {
        counted_unix_ms: session.unix_ms(),
        ..ArchiveCensus::default()
    };
    let mut walk = session.walk(&Bytes::new())?;
    let mut left_out = None;
    while walk.next_reachable(&mut left_out)?.is_some() {
        census.covered_files += 1;
    }
    if let Some(too_deep) = left_out.filter(|too_deep| reported.as_ref() != Some(too_deep)) {
        tracing::warn!("the count of the recordings is incomplete: {too_deep}");
        *reported = Some(too_deep);
    }
    let archive = session.configured_archive()?;
    for listed in catalog::within(session, b"") {
        let listed = listed?;
        if listed.is_intact() && archive.as_ref().is_some_and(|archive| holds(archive, &listed.copy)) {
            census.archived_files += 1;
            census.last_upload_unix_ms = census.last_upload_unix_ms.max(listed.copy.verified_unix_ms);
        }
    }
    Ok(census)
}
