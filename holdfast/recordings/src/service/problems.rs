//! Builds the problems about recordings and their archive, without I/O.

use crate::catalog::path_in;
use crate::session::Session;
use crate::work::{MISSING_MAX, Report};
use bytes::Bytes;
use holdfast_config::recordings::Archive;
use holdfast_health::catalog::{Kind, Problem};
use holdfast_health::status::words;
use holdfast_system::clock::unix_ms;
use holdfast_system::escape::escape;

/// A recording that has waited this long for the archive is a problem.
const BACKLOG_AGE_MS_MAX: u64 = 3_600_000;
/// A shorter outage of the archive is not reported.
const OUTAGE_MS: u64 = 6000;
/// A failure to keep a recording's previous version is reported for this long, or until `holdfast clear`.
const NOT_KEPT_MS: u64 = 24 * 3_600_000;

/// A copy of the session's state from which the problems are built.
pub(super) struct Facts {
    now_unix_ms: u64,
    archive: Option<Archive>,
    report: Report,
    /// The number of recordings that wait for their upload.
    waiting_files: u64,
    /// The settings whose edit would delete more recordings and waits for a confirmation.
    unconfirmed_keys: Option<String>,
    /// Why the last upload failed, with the wall time at which the failures began.
    upload_failure: Option<(String, u64)>,
    /// The number of copies that are missing from the archive, and the path of the first.
    missing: Option<(u64, Bytes)>,
}

impl Facts {
    pub(super) fn of(session: &Session) -> Self {
        let work = &session.work;
        let unconfirmed_keys = session.inputs.confirmed.waiting_keys();
        let archive = session.settings().archive;
        let report = work.report.lock().clone();
        let waiting_files = work.backlog.lock().status().backlog_files;
        let upload_failure = work.backlog.lock().failure();
        let missing = work.missing.lock();
        Self {
            now_unix_ms: unix_ms(),
            archive,
            report,
            waiting_files,
            unconfirmed_keys,
            upload_failure,
            missing: missing
                .first()
                .and_then(path_in)
                .map(|path| (missing.len() as u64, path)),
        }
    }
}

/// Returns a sentence about the files that are not deleted because their directory also holds other files of the PBX.
pub(super) fn describe_protected(files: u64, archive: &Archive) -> String {
    let (files, mixed) = (words::count(files, "file"), archive.mixed_directories().join(", "));
    format!("archive.delete_after_s does not delete {files} in {mixed}, where the PBX also keeps prompts and logos")
}

/// Returns the problems. `is_cleared` tells whether `holdfast clear` has acknowledged an event at the given wall time.
pub(super) fn problems(facts: Facts, is_cleared: impl Fn(u64) -> bool) -> Vec<Problem> {
    let report = facts.report;
    let mut problems = Vec::new();
    let mut raise =
        |kind: Kind, what: String, since| problems.push(Problem::new(kind, words::abridge(&what)).since(since));
    let outage = report.outage.filter(|(_, since)| facts.now_unix_ms > since + OUTAGE_MS);
    let unchecked = report.audit_failure.filter(|(_, at)| !is_cleared(*at));
    // A failure of the archive explains a backlog, so only one of the two is reported.
    if let Some((why, since)) = outage.or(facts.upload_failure).or(report.expiry_failure).or(unchecked) {
        raise(Kind::ArchiveFailing, format!("archiving fails: {why}"), since);
    } else if report.backlog_age_ms > BACKLOG_AGE_MS_MAX {
        let (files, age) = (
            words::count(facts.waiting_files, "recording"),
            report.backlog_age_ms / 1000,
        );
        let what = format!("the archive lacks {files}, the oldest for {}", words::duration(age));
        raise(Kind::ArchiveBacklog, what, 0);
    }
    if let Some((count, path)) = facts.missing {
        let (files, path) = (words::count(count, "recording"), escape(path));
        let at_least = if count >= MISSING_MAX as u64 { "at least " } else { "" };
        let what = format!("the archived copy of {at_least}{files} is missing or corrupt, such as {path}");
        raise(Kind::ArchiveCopyMissing, what, 0);
    }
    if let Some((archive, census)) = facts.archive.as_ref().zip(report.census) {
        // With `delete_after_s` or `keep_for`, the cluster may have no recordings because all were archived and then
        // deleted.
        let has_moved_all = archive.delete_after.or(archive.keep_for).is_some()
            && (census.archived_files > 0 || report.last_upload_unix_ms > 0);
        if census.covered_files == 0 && !has_moved_all {
            let what = "the archive covers no file, because no directory of the class recordings has any";
            raise(Kind::ArchiveCoversNothing, what.to_owned(), 0);
        }
    }
    if let Some(archive) = facts.archive.filter(|_| report.protected_files > 0) {
        raise(
            Kind::ArchiveMixedDirectory,
            describe_protected(report.protected_files, &archive),
            0,
        );
    }
    if let Some(why) = report.retention_failure {
        raise(
            Kind::RecordingsNotExpiring,
            format!("recordings do not expire: {why}"),
            0,
        );
    }
    if let Some(keys) = facts.unconfirmed_keys {
        let what = format!("the edit of {keys} would delete more recordings, and waits for a confirmation");
        raise(Kind::DeletionUnconfirmed, what, 0);
    }
    if report.has_misdated_version || report.misdated_files > 0 {
        let which = match report.misdated_files {
            0 => "a kept version".to_owned(),
            files => words::count(files, "archived file"),
        };
        raise(
            Kind::RecordingsMisdated,
            format!("a date in the future delays the deletion of {which}"),
            0,
        );
    }
    if let Some(why) = report.reindex_failure {
        let what = format!("the archive may have recordings that the cluster does not list: {why}");
        raise(Kind::ArchiveNotIndexed, what, 0);
    }
    let is_recent = |at: u64| facts.now_unix_ms < at + NOT_KEPT_MS && !is_cleared(at);
    if let Some((why, at)) = report.not_kept.filter(|(_, at)| is_recent(*at)) {
        let what = format!("the previous content of a recording was not kept: {why}");
        raise(Kind::RecordingNotKept, what, at);
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(report: Report) -> Vec<String> {
        let facts = Facts {
            now_unix_ms: OUTAGE_MS + 1,
            archive: None,
            report,
            waiting_files: 2,
            unconfirmed_keys: None,
            upload_failure: None,
            missing: None,
        };
        problems(facts, |_| false)
            .into_iter()
            .map(|problem| problem.id().to_owned())
            .collect()
    }

    #[test]
    fn an_old_backlog_is_reported_unless_an_outage_explains_it() {
        let report = |backlog_age_ms, outage| Report {
            backlog_age_ms,
            outage,
            ..Report::default()
        };
        assert!(ids(report(BACKLOG_AGE_MS_MAX, None)).is_empty());
        assert_eq!(ids(report(BACKLOG_AGE_MS_MAX + 1, None)), ["archive-backlog"]);
        let outage = Some(("connection refused".to_owned(), 0));
        assert_eq!(ids(report(BACKLOG_AGE_MS_MAX + 1, outage)), ["archive-failing"]);
    }

    #[test]
    fn a_failed_reindex_is_reported() {
        let report = Report {
            reindex_failure: Some("access denied".to_owned()),
            ..Report::default()
        };
        assert_eq!(ids(report), ["archive-not-indexed"]);
    }
}
