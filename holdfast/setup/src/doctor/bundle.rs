//! Writes the support bundle: a tar.gz file with the configuration, the doctor's findings, the cluster's status and
//! events, the logs and the network settings. Only its owner can read it, and everything in it passes through the
//! `Redactor`, which removes secrets.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use holdfast_cluster::error::{Error, Result};
use holdfast_config::preflight::files::find_program;
use holdfast_config::redact::Redactor;
use holdfast_config::{assignments, text};
use holdfast_system::clock::Clock;
use holdfast_system::program::Output;
use holdfast_system::{Limit, Program, escape};
use tempfile::NamedTempFile;

use super::finding::Report;
use super::node::Node;
use crate::paths::file_error;

const DIRECTORY: &str = "holdfast-bundle";
const JOURNAL_LINES: &str = "--lines=10000";
const LOG_BYTES_MAX: u64 = 2 << 20;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

pub(crate) struct Bundle {
    path: PathBuf,
    /// The archive while it is written. It has mode 0600, and is renamed to `path` when it is complete.
    file: NamedTempFile,
}

impl Bundle {
    /// Prepares a bundle at this path. It refuses to replace anything but an empty file or an earlier gzip archive.
    pub(crate) fn create(path: &Path) -> Result<Self> {
        let is_archive = || {
            let mut magic = [0; 2];
            File::open(path)
                .and_then(|mut file| file.read_exact(&mut magic))
                .is_ok()
                && magic == GZIP_MAGIC
        };
        if fs::symlink_metadata(path).is_ok_and(|found| !found.is_file() || (found.len() > 0 && !is_archive())) {
            return Err(Error::Path {
                path: path.to_owned(),
                problem: "it exists and is not an earlier bundle; name a new file, such as support.tar.gz",
            });
        }
        let path = std::path::absolute(path).map_err(|source| write_error(path, source))?;
        let file = NamedTempFile::new_in(path.parent().unwrap_or(Path::new("/")));
        Ok(Self {
            file: file.map_err(|source| write_error(&path, source))?,
            path,
        })
    }

    /// Collects the contents and writes the archive. Returns its absolute path.
    pub(crate) async fn write(self, node: &Node, report: &Report) -> Result<PathBuf> {
        let mut contents = Contents::default();
        contents.add_configuration(node);
        contents.add_findings(report);
        contents.add_status_and_events(node).await;
        contents.add_logs(node).await;
        contents.add_system().await;
        let Self { path, file } = self;
        let written = contents.archive(file.as_file()).and_then(|()| Ok(file.persist(&path)?));
        written.map_err(|source| write_error(&path, source))?;
        Ok(path)
    }
}

fn write_error(path: &Path, source: io::Error) -> Error {
    file_error("writing the bundle", path, source)
}

#[derive(Default)]
struct Contents {
    redactor: Redactor,
    /// The name and the redacted text of each file.
    files: Vec<(String, String)>,
    /// What could not be collected, and why.
    missing: Vec<String>,
}

impl Contents {
    /// Redacts a file and adds it. In JSON, only the strings are redacted, so that it stays valid.
    fn add(&mut self, name: &str, text: &str) {
        let json = serde_json::from_str(text).ok().filter(|_| name.ends_with(".json"));
        let text = match json {
            Some(mut value) => {
                self.redact_json(&mut value);
                format!("{value:#}\n")
            }
            None => self.redactor.text(text),
        };
        self.files.push((name.to_owned(), text));
    }

    /// Adds the configuration. This must be called first, because the redactor learns the secrets from the
    /// configuration and from the files that it names.
    fn add_configuration(&mut self, node: &Node) {
        match text::read(&node.file) {
            Ok(text) => {
                let redacted = self.redactor.configuration(&text);
                self.files.push(("holdfast.toml".to_owned(), redacted));
            }
            Err(error) => self
                .missing
                .push(format!("holdfast.toml: {}: {error}", escape::path(&node.file))),
        }
        if let Some(review) = &node.review {
            self.redactor.learn_other_files(&node.file, review);
        }
    }

    /// Redacts only the strings of a JSON document, so that it keeps its structure.
    fn redact_json(&self, value: &mut serde_json::Value) {
        match value {
            serde_json::Value::String(text) => *text = self.redactor.text(text),
            serde_json::Value::Array(list) => list.iter_mut().for_each(|value| self.redact_json(value)),
            serde_json::Value::Object(fields) => fields.values_mut().for_each(|value| self.redact_json(value)),
            _ => {}
        }
    }

    /// Adds the doctor's report. A finding about the configuration may quote any value, so the bundle gets only its key
    /// and its line.
    fn add_findings(&mut self, report: &Report) {
        let mut report = report.clone();
        for finding in &mut report.findings {
            if let Some(key) = finding.key.as_deref().map(escape::printable) {
                finding.summary = format!("{key} has a problem, which `holdfast config validate` describes.");
            }
            // Redact before formatting, because the text form wraps its lines, which could split a secret.
            finding.summary = self.redactor.text(&finding.summary);
        }
        self.add("doctor.txt", &report.text());
        self.add("doctor.json", &report.json().to_string());
    }

    /// Adds the output of `holdfast status` and `holdfast events`.
    async fn add_status_and_events(&mut self, node: &Node) {
        let Ok(holdfast) = holdfast_config::version::installed_path() else {
            return self
                .missing
                .push("status and events: the path of this program is not known".to_owned());
        };
        // With the configuration, `events` can read the history of a stopped daemon from its store.
        let uses_file =
            node.is_daemon_stopped() && node.review.as_ref().is_some_and(|review| review.config().is_some());
        let (flag, target) = if uses_file {
            ("--config", &node.file)
        } else {
            ("--socket", &node.socket)
        };
        for name in ["status", "events"] {
            let arguments = [name.as_ref(), "--json".as_ref(), flag.as_ref(), target.as_os_str()];
            self.capture(&format!("{name}.json"), &holdfast, &arguments).await;
        }
    }

    /// Adds the logs of the daemon and of vip-agent, from the file that each writes to or else from the journal.
    async fn add_logs(&mut self, node: &Node) {
        let own = node.status.as_ref().ok().and_then(|status| {
            let mut nodes = status.nodes.iter().filter_map(|view| view.status.as_ref());
            nodes.find(|node| node.name == status.asked)
        });
        // The daemon's process id comes from the credentials of its socket.
        let daemon = UnixStream::connect(&node.socket).ok().filter(|_| own.is_some());
        let daemon = daemon.and_then(|stream| rustix::net::sockopt::socket_peercred(&stream).ok());
        let daemon = daemon.and_then(|peer| u64::try_from(peer.pid.as_raw_nonzero().get()).ok());
        let agent = own.and_then(|own| own.agent.as_ref()).map(|agent| agent.pid);
        for (service, pid) in [("holdfast", daemon), ("vip-agent", agent)] {
            let name = format!("logs/{service}.log");
            match pid.and_then(|pid| log_file(service, pid)) {
                Some(text) => self.add(&name, &text),
                None => {
                    let arguments = [
                        "--unit",
                        service,
                        JOURNAL_LINES,
                        "--output=short-iso-precise",
                        "--no-pager",
                    ];
                    self.capture_installed(&name, "journalctl", &arguments).await;
                }
            }
        }
    }

    async fn add_system(&mut self) {
        let kernel = rustix::system::uname();
        let release = fs::read_to_string("/etc/os-release").unwrap_or_default();
        let system = assignments::values(&release, "PRETTY_NAME").last().unwrap_or_default();
        let version = holdfast_config::version::full();
        let kernel = kernel.release().to_string_lossy();
        self.add(
            "system/versions.txt",
            &format!("holdfast {version}\nLinux {kernel}\n{system}\n"),
        );
        self.capture_installed("system/addresses.txt", "ip", &["address", "show"])
            .await;
        self.capture_installed("system/routes.txt", "ip", &["route", "show", "table", "all"])
            .await;
    }

    async fn capture_installed(&mut self, name: &str, program: &str, arguments: &[&str]) {
        match find_program(program) {
            Some(path) => self.capture(name, &path, arguments).await,
            None => self.missing.push(format!("{name}: {program} is not installed")),
        }
    }

    /// Adds a program's output, or notes why there is none. The exit code is ignored, because `holdfast status` also
    /// fails when the cluster is unhealthy, which is when its output matters most.
    async fn capture(&mut self, name: &str, path: &Path, arguments: &[impl AsRef<OsStr>]) {
        let mut program = Program::new(path, Limit::Total(Duration::from_secs(20)));
        program.args(arguments).output_to(Output::Returned(256 << 20));
        match program.capture_async().await {
            Ok(ended) if !ended.output.is_empty() => self.add(name, &String::from_utf8_lossy(&ended.output)),
            Ok(ended) => self
                .missing
                .push(format!("{name}: {}", String::from_utf8_lossy(&ended.errors).trim())),
            Err(why) => self.missing.push(format!("{name}: {why}")),
        }
    }

    fn archive(mut self, file: &File) -> io::Result<()> {
        if !self.missing.is_empty() {
            self.add("missing.txt", &(self.missing.join("\n") + "\n"));
        }
        let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
        for (name, text) in &self.files {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            header.set_mode(0o600);
            header.set_uid(rustix::process::geteuid().as_raw().into());
            header.set_gid(rustix::process::getegid().as_raw().into());
            header.set_mtime(Clock::read().now_unix_ms / 1000);
            archive.append_data(&mut header, format!("{DIRECTORY}/{name}"), text.as_bytes())?;
        }
        archive.into_inner()?.finish()?.sync_all()
    }
}

/// Returns the end of a service's log, if it runs without systemd and its standard error is a file.
fn log_file(service: &str, pid: u64) -> Option<String> {
    let path = PathBuf::from(format!("/proc/{pid}/fd/2"));
    let is_service = fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim() == service);
    let length = fs::metadata(&path)
        .ok()
        .filter(|found| is_service && found.is_file())?
        .len();
    let mut file = File::open(path).ok()?;
    let mut bytes = Vec::new();
    let start = file.seek(SeekFrom::Start(length.saturating_sub(LOG_BYTES_MAX))).ok()?;
    file.take(LOG_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    let text = String::from_utf8_lossy(&bytes);
    // Drop a first line whose beginning is cut off, because the redactor would not recognize a secret in it.
    Some(if start == 0 { &text } else { text.split_once('\n')?.1 }.to_owned())
}
