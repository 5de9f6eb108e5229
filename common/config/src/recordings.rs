//! The sections `[recordings]` and `[archive]`. The daemon applies a change to them without a restart.
//!
//! The configuration may be readable by every user, so it holds no credentials. No message may quote the credentials
//! file or a URL with a password.

use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use glob::Pattern;
use serde::Deserialize;

use crate::defaults::MIB;
use crate::document::Document;
use crate::monitoring::alerts::check_url;
use crate::monitoring::secret::read_private;
use crate::monitoring::web::certificates;
use crate::monitoring::{FileError, Secret};
use crate::{Config, assignments};

const DAY_S: u64 = 24 * 3600;
const DURATION_S_MAX: u64 = 100 * 366 * DAY_S;
const ARCHIVE_MIB_S: u64 = 32;

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawRecordings {
    write_behind: Option<bool>,
    keep_ctime: Option<bool>,
    repair_after_failover: Option<bool>,
    settle_s: Option<u64>,
    keep_truncated: Option<bool>,
    keep_replaced: Option<bool>,
    keep_deleted: Option<bool>,
    keep_s: Option<u64>,
    keep_mib: Option<u64>,
    restore_keeps_newer: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawArchive {
    url: Option<String>,
    endpoint: Option<String>,
    region: Option<String>,
    ca: Option<String>,
    credentials_file: Option<String>,
    instance_metadata: Option<bool>,
    metadata_endpoint: Option<String>,
    mib_s: Option<u64>,
    delete_after_s: Option<u64>,
    keep_for: Option<u64>,
    delete_include: Option<Vec<String>>,
    mixed: Option<Vec<String>>,
    virtual_hosted: Option<bool>,
    credentials_profile: Option<String>,
    proxy: Option<String>,
    storage_class: Option<String>,
    server_side_encryption: Option<String>,
    kms_key_id: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recordings {
    /// Whether a write to a recording returns before a second node has it.
    pub write_behind: bool,
    /// A `chmod` or `chown` that changes nothing keeps the ctime, anywhere on the mount.
    pub keep_ctime: bool,
    /// Whether the WAV headers of interrupted recordings are repaired automatically.
    pub repair_after_failover: bool,
    /// How long the PBX has after a failover to reopen an interrupted recording, before the recording is repaired or
    /// archived.
    pub settle: Duration,
    /// Whether the content of a recording that is truncated to zero bytes stays, as a file beside it.
    pub keep_truncated: bool,
    pub keep_replaced: bool,
    pub keep_deleted: bool,
    /// How long the previous version of a replaced or deleted recording is kept.
    pub keep_for: Duration,
    /// The space for all kept versions together.
    pub keep_bytes: u64,
    /// The directories, besides those of recordings, whose newer files a restore leaves in place.
    pub restore_keeps_newer: Vec<String>,
    /// `None` means that nothing is archived.
    pub archive: Option<Archive>,
}

impl Default for Recordings {
    fn default() -> Self {
        Self {
            write_behind: false,
            keep_ctime: false,
            repair_after_failover: true,
            settle: Duration::from_secs(10),
            keep_truncated: true,
            keep_replaced: false,
            keep_deleted: false,
            keep_for: Duration::from_secs(7 * DAY_S),
            keep_bytes: 10 * 1024 * MIB,
            restore_keeps_newer: crate::defaults::RESTORE_KEEPS_NEWER.map(str::to_owned).into(),
            archive: None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Archive {
    pub location: Location,
    /// The S3 server. `None` means Amazon's.
    pub endpoint: Option<String>,
    pub region: Option<String>,
    /// `None` means the system's CA certificates.
    pub ca: Option<PathBuf>,
    pub credentials_file: Option<PathBuf>,
    /// Whether the credentials come from the cloud's instance metadata service.
    pub instance_metadata: bool,
    pub metadata_endpoint: Option<String>,
    /// The rate limit for uploads, in bytes per second.
    pub rate: u64,
    /// How long the local file stays after a verified upload and its last use. `None` means forever.
    pub delete_after: Option<Duration>,
    /// How long after its first upload a recording is deleted from both the cluster and the archive. `None` means
    /// never.
    pub keep_for: Option<Duration>,
    /// In a mixed directory (see `mixed`), only the files that match one of these patterns may be deleted.
    pub delete_include: Vec<Pattern>,
    /// The directories that hold other files as well as recordings, in addition to `defaults::MIXED_DIRECTORIES`.
    pub mixed: Vec<String>,
    pub virtual_hosted: bool,
    pub credentials_profile: Option<String>,
    pub proxy: Option<String>,
    pub storage_class: Option<String>,
    pub server_side_encryption: Option<String>,
    pub kms_key_id: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    Directory(PathBuf),
    /// `prefix` has no slash at either end, and may be empty.
    S3 {
        bucket: String,
        prefix: String,
    },
}

impl Location {
    fn parse(url: &str) -> Option<Self> {
        if url.contains(char::is_control) {
            return None;
        }
        if let Some(rest) = url.strip_prefix("s3://") {
            let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            let prefix = prefix.trim_matches('/');
            let is_bucket = crate::check::is_word(bucket, 255, |c| c.is_ascii_alphanumeric() || "-._".contains(c));
            let is_prefix = prefix.is_empty() || prefix.split('/').all(|part| !["", ".", ".."].contains(&part));
            return (is_bucket && is_prefix && !prefix.contains('?')).then(|| Self::S3 {
                bucket: bucket.to_owned(),
                prefix: prefix.to_owned(),
            });
        }
        let path = Path::new(url.strip_prefix("file://").unwrap_or(url));
        let climbs = path.components().any(|part| part == Component::ParentDir);
        (path.is_absolute() && !climbs && path.parent().is_some()).then(|| Self::Directory(path.components().collect()))
    }

    /// Returns the value of `archive.url` in its normal form.
    pub fn url(&self) -> String {
        match self {
            Self::Directory(path) => path.display().to_string(),
            Self::S3 { bucket, prefix } if prefix.is_empty() => format!("s3://{bucket}"),
            Self::S3 { bucket, prefix } => format!("s3://{bucket}/{prefix}"),
        }
    }
}

/// The credentials for an S3 server.
#[derive(Debug, Clone)]
pub struct AccessKey {
    pub id: Secret,
    pub secret: Secret,
    pub token: Option<Secret>,
}

impl AccessKey {
    /// Builds the key from the values of the usual `AWS_*` variables. Returns `None` if one is missing or malformed.
    pub fn from_variables(value_of: impl Fn(&str) -> Option<String>) -> Option<Self> {
        // The values go into HTTP headers, which take only visible ASCII characters.
        let is_valid = |value: &String| !value.is_empty() && value.chars().all(|c| c.is_ascii_graphic());
        let secret = |name| value_of(name).filter(is_valid).map(Secret);
        Some(Self {
            id: secret("AWS_ACCESS_KEY_ID")?,
            secret: secret("AWS_SECRET_ACCESS_KEY")?,
            token: secret("AWS_SESSION_TOKEN"),
        })
    }

    /// Reads lines of `NAME=value`, or a profile of an AWS credentials file. It uses the named profile, or else the
    /// only one, or else `[default]`.
    fn parse(text: &str, profile: Option<&str>) -> Option<Self> {
        let mut profiles = std::collections::BTreeMap::<_, Vec<_>>::new();
        for (section, name, value) in assignments::in_sections(text) {
            let section = section.trim_start_matches("profile ").trim();
            let value = match value.split_once(char::is_whitespace) {
                Some((value, comment)) if comment.trim_start().starts_with(['#', ';']) => value,
                _ => value,
            };
            let pairs = profiles.entry(if section.is_empty() { "default" } else { section });
            pairs.or_default().push((name, assignments::unquote(value)));
        }
        let only = profiles.keys().next().copied().filter(|_| profiles.len() == 1);
        let pairs = profiles.get(profile.or(only).unwrap_or("default"))?;
        Self::from_variables(|wanted| {
            let found = pairs.iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted));
            found.map(|(_, value)| (*value).to_owned())
        })
    }
}

impl Archive {
    /// Returns the default settings for an archive at `url`, or `None` if the URL is not valid.
    pub fn at(url: &str) -> Option<Self> {
        Some(Self {
            location: Location::parse(url)?,
            endpoint: None,
            region: None,
            ca: None,
            credentials_file: None,
            instance_metadata: false,
            metadata_endpoint: None,
            rate: ARCHIVE_MIB_S * MIB,
            delete_after: None,
            keep_for: None,
            delete_include: Vec::new(),
            mixed: Vec::new(),
            virtual_hosted: false,
            credentials_profile: None,
            proxy: None,
            storage_class: None,
            server_side_encryption: None,
            kms_key_id: None,
        })
    }

    /// Returns the directories in which only the files that match `delete_include` are deleted.
    pub fn mixed_directories(&self) -> Vec<String> {
        [&crate::defaults::MIXED_DIRECTORIES.map(str::to_owned)[..], &self.mixed].concat()
    }

    /// Reads `credentials_file`, if there is one.
    pub fn access_key(&self) -> Result<Option<AccessKey>, FileError> {
        let key = "archive.credentials_file";
        let read = |path: &PathBuf| {
            let problem = format!(
                "expected the lines AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=... for the profile {:?}; \
                 archive.credentials_profile selects another profile",
                self.credentials_profile.as_deref().unwrap_or("default")
            );
            let text = read_private(key, path)?;
            crate::text::check_intact(&text, &['#', ';']).map_err(|error| FileError::new(key, path, error))?;
            AccessKey::parse(&text, self.credentials_profile.as_deref())
                .ok_or_else(|| FileError::new(key, path, problem))
        };
        self.credentials_file.as_ref().map(read).transpose()
    }

    /// Reads `ca`, if there is one.
    pub fn authorities(&self) -> Result<Option<Vec<rustls::pki_types::CertificateDer<'static>>>, FileError> {
        let read = |path: &PathBuf| certificates("archive.ca", path);
        self.ca.as_ref().map(read).transpose()
    }
}

pub(crate) fn check(document: &Document, raw: &RawRecordings, archive: Option<RawArchive>) -> Recordings {
    let default = Recordings::default();
    let seconds = |key, value, default: Duration, range| {
        Duration::from_secs(document.number(key, value, default.as_secs(), range))
    };
    let keep_mib = document.number(
        "recordings.keep_mib",
        raw.keep_mib,
        default.keep_bytes / MIB,
        1..=1 << 30,
    );
    Recordings {
        keep_ctime: raw.keep_ctime.unwrap_or(default.keep_ctime),
        write_behind: raw.write_behind.unwrap_or(default.write_behind),
        repair_after_failover: raw.repair_after_failover.unwrap_or(default.repair_after_failover),
        settle: seconds("recordings.settle_s", raw.settle_s, default.settle, 0..=DAY_S),
        keep_truncated: raw.keep_truncated.unwrap_or(default.keep_truncated),
        keep_replaced: raw.keep_replaced.unwrap_or(default.keep_replaced),
        keep_deleted: raw.keep_deleted.unwrap_or(default.keep_deleted),
        keep_for: seconds("recordings.keep_s", raw.keep_s, default.keep_for, 1..=DURATION_S_MAX),
        keep_bytes: keep_mib * MIB,
        restore_keeps_newer: relative_paths(
            document,
            "recordings.restore_keeps_newer",
            raw.restore_keeps_newer.clone().or(Some(default.restore_keeps_newer)),
            "directories below the mount point, such as \"var/spool/asterisk/voicemail\"",
            |text| Some(text.to_owned()),
        ),
        archive: archive.and_then(|raw| check_archive(document, raw)),
    }
}

fn check_archive(document: &Document, raw: RawArchive) -> Option<Archive> {
    let what = "\"s3://BUCKET/PREFIX\" or the absolute path of a directory";
    let location = match document.present("archive.url", raw.url, what) {
        Some(url) if url.contains("://") && url.contains(['@', '?']) && Location::parse(&url).is_none() => {
            let got = "a URL with credentials or parameters (use `credentials_file` and `endpoint`)";
            document.reject("archive.url", what, got);
            None
        }
        url => document.optional("archive.url", url, what, Location::parse),
    };
    let file = |key, path| {
        let parse = |path: &str| (path.starts_with('/') && !path.contains('\0')).then(|| PathBuf::from(path));
        document.optional(key, path, "the absolute path of a file", parse)
    };
    let region = |text: &str| {
        crate::check::is_word(text, 64, |c| c.is_ascii_alphanumeric() || "-_".contains(c)).then(|| text.to_owned())
    };
    let delete_after_s = document.number(
        "archive.delete_after_s",
        raw.delete_after_s,
        30 * DAY_S,
        1..=DURATION_S_MAX,
    );
    let word = |text: &str| crate::check::is_word(text, 2048, |c| c.is_ascii_graphic()).then(|| text.to_owned());
    let archive = Archive {
        delete_include: relative_paths(
            document,
            "archive.delete_include",
            raw.delete_include,
            "patterns for paths below the mount point, such as \"pbx/storage/**/call-*.wav\"",
            |text| Pattern::new(text).ok().filter(|_| text.contains('/')),
        ),
        mixed: relative_paths(
            document,
            "archive.mixed",
            raw.mixed,
            "directories below the mount point, such as \"pbx/storage\"",
            |text| Some(text.to_owned()),
        ),
        virtual_hosted: raw.virtual_hosted.unwrap_or(false),
        credentials_profile: document.optional(
            "archive.credentials_profile",
            raw.credentials_profile,
            "the name of a profile",
            word,
        ),
        proxy: endpoint(document, "archive.proxy", raw.proxy),
        storage_class: document.optional(
            "archive.storage_class",
            raw.storage_class,
            "a class whose objects can be read back at once, such as \"STANDARD_IA\" or \"GLACIER_IR\"",
            |text| word(text).filter(|_| !["GLACIER", "DEEP_ARCHIVE"].contains(&text)),
        ),
        server_side_encryption: document.optional(
            "archive.server_side_encryption",
            raw.server_side_encryption,
            "\"AES256\", \"aws:kms\" or \"aws:kms:dsse\"",
            |text| word(text).filter(|_| ["AES256", "aws:kms", "aws:kms:dsse"].contains(&text)),
        ),
        kms_key_id: document.optional("archive.kms_key_id", raw.kms_key_id, "the id or ARN of a key", word),
        endpoint: endpoint(document, "archive.endpoint", raw.endpoint),
        region: document.optional("archive.region", raw.region, "a region such as \"eu-west-1\"", region),
        ca: file("archive.ca", raw.ca),
        credentials_file: file("archive.credentials_file", raw.credentials_file),
        instance_metadata: raw.instance_metadata.unwrap_or(false),
        metadata_endpoint: endpoint(document, "archive.metadata_endpoint", raw.metadata_endpoint),
        rate: document.number("archive.mib_s", raw.mib_s, ARCHIVE_MIB_S, 1..=10_000) * MIB,
        delete_after: raw.delete_after_s.map(|_| Duration::from_secs(delete_after_s)),
        keep_for: raw.keep_for.map(|_| {
            Duration::from_secs(document.number("archive.keep_for", raw.keep_for, DURATION_S_MAX, 1..=DURATION_S_MAX))
        }),
        location: location?,
    };
    if archive.instance_metadata && archive.credentials_file.is_some() {
        let problem = "cannot be combined with `credentials_file`";
        document.report(document.wrong("archive.instance_metadata", problem, "remove one of the two"));
    }
    if archive.metadata_endpoint.is_some() && !archive.instance_metadata {
        let (problem, advice) = ("has no effect", "set `instance_metadata = true`, or remove it");
        document.report(document.wrong("archive.metadata_endpoint", problem, advice));
    }
    if archive.kms_key_id.is_some() && matches!(archive.server_side_encryption.as_deref(), None | Some("AES256")) {
        let advice = "set `server_side_encryption = \"aws:kms\"`, or remove it";
        document.report(document.wrong("archive.kms_key_id", "has no effect", advice));
    }
    if archive.credentials_profile.is_some() && archive.credentials_file.is_none() {
        let advice = "set `credentials_file`, or remove it";
        document.report(document.wrong("archive.credentials_profile", "has no effect", advice));
    }
    Some(archive)
}

fn relative_paths<T>(
    document: &Document,
    key: &str,
    texts: Option<Vec<String>>,
    what: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Vec<T> {
    let parse = |text: &str| parse(text).filter(|_| text.split('/').all(|part| !["", ".", ".."].contains(&part)));
    texts
        .into_iter()
        .flatten()
        .filter_map(|text| document.optional(key, Some(text), what, parse))
        .collect()
}

fn endpoint(document: &Document, key: &str, url: Option<String>) -> Option<String> {
    let what = "a URL such as \"https://s3.example.com:9000\"";
    document.describe(key, what);
    let url = url?;
    let checked = match url.contains(['@', '?', '#']) {
        true => Err("one with credentials or parameters, which is not supported"),
        false => check_url(&url),
    };
    document.accept(checked.map_err(|got| document.expected(key, what, got)))?;
    Some(url.trim_end_matches('/').to_owned())
}

/// Refuses an archive inside the mount, where it would archive itself, or inside the store.
pub(crate) fn apart(document: &Document, config: &Config) {
    let Some(Location::Directory(path)) = config.recordings.archive.as_ref().map(|archive| &archive.location) else {
        return;
    };
    for (key, other) in [("mount.path", &config.mount.path), ("store.path", &config.store.path)] {
        if path.starts_with(other) || other.starts_with(path) {
            let advice = "choose a directory on other storage, which all three nodes can reach";
            document.report(document.wrong("archive.url", format!("overlaps with {key}"), advice));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::AccessKey;

    #[test]
    fn credentials_are_read_from_variables_or_from_a_profile() {
        let parsed = |text| AccessKey::parse(text, None).map(|key| [key.id.0, key.secret.0]);
        let expected = Some(["id".to_owned(), "a=b".to_owned()]);
        assert_eq!(
            parsed("export AWS_ACCESS_KEY_ID=id\r\nAWS_SECRET_ACCESS_KEY=\"a=b\"\n"),
            expected
        );
        let profiles =
            "[other]\naws_access_key_id = no\n[default]\naws_access_key_id = id\naws_secret_access_key = a=b";
        assert_eq!(parsed(profiles), expected);
        let named =
            "; calls\n[profile pbx] # site 1\naws_access_key_id = id ; old\naws_secret_access_key = 'a=b' # new";
        assert_eq!(parsed(named), expected);
        let all = format!("{named}\n[default]\naws_access_key_id = no\naws_secret_access_key = #no");
        assert_eq!(AccessKey::parse(&all, Some("pbx")).unwrap().id.0, "id");
        assert_eq!(AccessKey::parse(&all, None).unwrap().secret.0, "#no");
        assert!(AccessKey::parse(&all, Some("absent")).is_none());
        assert_eq!(parsed("AWS_ACCESS_KEY_ID=id\n#AWS_SECRET_ACCESS_KEY=x"), None);
        assert_eq!(parsed("AWS_ACCESS_KEY_ID=i\u{7}d\nAWS_SECRET_ACCESS_KEY=x"), None);
    }
}
