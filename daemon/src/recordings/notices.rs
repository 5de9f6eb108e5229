//! Builds the problems of the recordings from plain facts.

use bytes::Bytes;
use holdfast_config::recordings::Archive;
use holdfast_logging::escape::escape;
use holdfast_proto::control::Notice;
use holdfast_recordings::active::{Active, Report, lock};
use holdfast_recordings::catalog::path_in;
use holdfast_status::{catalog, words};

/// A recording that has waited this long for the archive is a problem.
const BACKLOG_AGE_MS_MAX: u64 = 3_600_000;
/// A shorter outage of the archive is not reported.
const OUTAGE_MS: u64 = 6000;
/// A version that could not be kept is reported for this long, or until `holdfast clear`.
const NOT_KEPT_MS: u64 = 24 * 3_600_000;

pub(super) struct Facts {
    now_unix_ms: u64,
    archive: Option<Archive>,
    report: Report,
    waiting_files: u64,
    upload_failure: Option<(String, u64)>,
    /// The number of missing copies, and the path of the first.
    missing: Option<(u64, Bytes)>,
}

impl Facts {
    pub(super) fn of(session: &impl Active) -> Self {
        let work = session.work();
        let archive = session.settings().archive;
        let report = lock(&work.report).clone();
        let waiting_files = lock(&work.backlog).status().backlog_files;
        let upload_failure = lock(&work.backlog).failure();
        let missing = lock(&work.missing);
        Self {
            now_unix_ms: session.unix_ms(),
            archive,
            report,
            waiting_files,
            upload_failure,
            missing: missing
                .first()
                .and_then(path_in)
                .map(|path| (missing.len() as u64, path)),
        }
    }
}

pub(super) fn protected(files: u64, archive: &Archive) -> String {
    let (files, mixed) = (words::count(files, "file"), archive.mixed_directories().join(", "));
    format!("archive.delete_after_s does not delete {files} in {mixed}, where the PBX also keeps prompts and logos")
}

pub(super) fn notices(facts: Facts, is_cleared: impl Fn(u64) -> bool) -> Vec<Notice> {
    let report = facts.report;
    let mut notices = Vec::new();
    let mut alarm = |id: &str, what: String, advice: &str, since_unix_ms| {
        notices.push(Notice {
            id: id.to_owned(),
            what,
            advice: advice.to_owned(),
            since_unix_ms,
            serious: ![catalog::ARCHIVE_MIXED_DIRECTORY, catalog::ARCHIVE_NOT_INDEXED].contains(&id),
            ..Notice::default()
        });
    };
    let outage = report.outage.filter(|(_, since)| facts.now_unix_ms > since + OUTAGE_MS);
    if let Some((why, since)) = outage.or(facts.upload_failure).or(report.expiry_failure) {
        let advice = "Check the archive and the settings in [archive]. The recordings stay on the cluster, and the \
                      daemon keeps retrying.";
        alarm(
            catalog::ARCHIVE_FAILING,
            format!("archiving fails: {why}"),
            advice,
            since,
        );
    } else if report.backlog_age_ms > BACKLOG_AGE_MS_MAX {
        let (files, age) = (
            words::count(facts.waiting_files, "recording"),
            report.backlog_age_ms / 1000,
        );
        let what = format!("the archive lacks {files}, the oldest for {}", words::duration(age));
        let advice = "If the backlog does not shrink, raise archive.mib_s or check the network to the archive.";
        alarm(catalog::ARCHIVE_BACKLOG, what, advice, 0);
    }
    if let Some((count, path)) = facts.missing {
        let (files, path) = (words::count(count, "recording"), escape(path));
        let what = format!("the archived copy of {files} is missing or corrupt, such as {path}");
        let advice = "Files that are still on the cluster are uploaded again. For the others, put the objects back \
                      and run `holdfast recordings verify --archive --all`, or purge them.";
        alarm(catalog::ARCHIVE_COPY_MISSING, what, advice, 0);
    }
    if let Some(archive) = facts.archive.filter(|_| report.protected_files > 0) {
        let advice = "To delete the recordings there, name them with patterns in archive.delete_include.";
        alarm(
            catalog::ARCHIVE_MIXED_DIRECTORY,
            protected(report.protected_files, &archive),
            advice,
            0,
        );
    }
    if let Some(why) = report.reindex_failure {
        let what = format!("the archive may have recordings that the cluster does not list: {why}");
        alarm(
            catalog::ARCHIVE_NOT_INDEXED,
            what,
            "Fix the cause, then run `holdfast recordings reindex`.",
            0,
        );
    }
    let is_recent = |at: u64| facts.now_unix_ms < at + NOT_KEPT_MS && !is_cleared(at);
    if let Some((why, at)) = report.not_kept.filter(|(_, at)| is_recent(*at)) {
        let what = format!("the previous content of a recording was not kept: {why}");
        let advice = "That content is lost unless it was archived. Fix the cause, then run `holdfast clear`.";
        alarm(catalog::RECORDING_NOT_KEPT, what, advice, at);
    }
    notices
}
