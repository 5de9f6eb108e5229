//! Lists what a server's guarded jobs consist of. The nodes compare these lists, so `server-differs` reports a job that
//! a failover would lose: one that could not be installed, and one that was added or changed on one server only.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use holdfast_config::Config;
use holdfast_health::status::parity::JobPart;
use holdfast_system::directories::is_in_system;
use holdfast_system::escape;

use super::files::{self, is_executable, is_periodic, name_of};
use super::{Server, text};

/// dpkg replaces this file whenever a package changes.
const PACKAGES: &str = "/var/lib/dpkg/status";
const CRON: [&str; 2] = ["usr/sbin/cron", "usr/sbin/crond"];

/// Reads the list repeatedly. It keeps the answers of dpkg, which take most of the time.
#[derive(Default)]
pub struct Inventory {
    packaged: BTreeMap<PathBuf, bool>,
    packages_changed: Option<SystemTime>,
}

impl Inventory {
    /// Leaves out the jobs that a migration keeps on one server.
    pub fn read(&mut self, config: &Config) -> BTreeSet<JobPart> {
        let Some(mut server) = Server::of(config) else {
            return BTreeSet::new();
        };
        let changed = Path::new(PACKAGES).metadata().and_then(|found| found.modified()).ok();
        if std::mem::replace(&mut self.packages_changed, changed) == changed {
            server.disk.packaged.replace(std::mem::take(&mut self.packaged));
        }
        server.disk.avoid_own_mounts();
        let parts = server.parts();
        self.packaged = server.disk.packaged.take();
        parts
    }
}

/// The digest is short, so that it does not confirm a guess of a password in the text.
fn part(name: &str, contents: &str) -> JobPart {
    JobPart {
        name: escape::printable(name),
        digest: blake3::hash(contents.as_bytes()).to_hex()[..4].to_owned(),
    }
}

impl Server {
    pub(super) fn parts(&self) -> BTreeSet<JobPart> {
        let disk = &self.disk;
        let guarded = self.guarded();
        let mut parts = BTreeSet::new();
        // The same line is in a user's crontab on one server, and in /etc/cron.d on another.
        for table in guarded.tables.values() {
            for job in text::lines(table, None).filter_map(|(_, job)| job) {
                let name = format!("{}'s cron job at `{}`", job.user, job.schedule.join(" "));
                parts.insert(part(&name, &job.identity()));
            }
        }
        for file in &guarded.files {
            // A link into the replicated data and a compiled program only have to exist.
            let contents = disk.is_local(file).then(|| files::read(file)).flatten();
            parts.insert(part(&escape::path(file), &text::unguard(&contents.unwrap_or_default())));
        }
        parts.extend(guarded.timers.iter().map(|timer| part(timer, "")));

        // Programs come from packages, which may be missing or have other versions.
        let mut programs = Vec::from_iter(guarded.named.into_iter().filter(|path| is_in_system(path)));
        if !guarded.tables.is_empty() || guarded.files.iter().any(|file| is_periodic(file)) {
            programs.extend(CRON.map(|program| disk.root.join(program)));
        }
        programs.retain(|path| disk.is_local(path) && path.is_file() && is_executable(path));
        let names = programs.iter().map(|path| format!("the program {}", name_of(path)));
        parts.extend(names.map(|name| part(&name, "")));
        parts
    }
}
