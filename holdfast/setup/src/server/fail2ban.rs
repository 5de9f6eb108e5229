//! Makes fail2ban work on a node. It must not ban the cluster's own addresses, and it refuses to start if a jail has no
//! log, as on a standby. Holdfast adds to the site's settings in a file of its own.
//!
//! That file repeats the site's values instead of referring to them with `%(known/...)s`. fail2ban remembers only one
//! earlier value, so a site that uses that syntax itself would have its whole configuration rejected.
//!
//! A *jail* is fail2ban's unit of configuration: it watches logs, and bans the addresses that it finds in them. The
//! *site's* settings are all files but Holdfast's own. A *dump* is the output of `fail2ban-client -d`.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use holdfast_cluster::server::{is_in_servers_network, output, shares_network};
use holdfast_config::{Config, Vip, atomic_file};
use holdfast_health::status::words;
use holdfast_system::directories::entries;
use holdfast_system::processes::Process;
use holdfast_system::safe_path::RootedPath;
use holdfast_system::{escape, systemctl};

use crate::paths::replicated_directories;

const DIRECTORY: &str = "/etc/fail2ban";
const CLIENT: &str = "fail2ban-client";
/// fail2ban reads Holdfast's file after the site's.
const OWN_FILE: &str = "jail.d/zz-holdfast.local";
const EMPTY_LOG: &str = "holdfast-empty.log";
const HEADING: &str = "# Written by Holdfast, which keeps this file in step with the others. Change those instead.\n";
/// The line that lists the cluster's addresses as they were when the node was last prepared.
const ADDRESSES: &str = "# Addresses: ";

/// The state of this server's fail2ban. Two values are equal unless fail2ban was restarted or its settings changed
/// between them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fail2ban {
    directory: PathBuf,
    /// The directory in /proc of the running server.
    process: Option<PathBuf>,
    /// The latest modification time of the settings.
    changed: Option<SystemTime>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Jail {
    logs: Vec<PathBuf>,
    ignored: Vec<String>,
    /// The jail's `ignorecommand`, as Python writes a string.
    command: String,
}

impl Jail {
    fn ignores(&self, address: IpAddr) -> bool {
        self.ignored
            .iter()
            .any(|entry| crate::server::firewall::has_address(entry, address))
    }

    fn has_empty_log(&self) -> bool {
        self.logs.iter().any(|log| log.ends_with(EMPTY_LOG))
    }

    /// Returns true if the jail reads a replicated log, or has been given the empty log because it does.
    fn guards_pbx(&self, config: &Config) -> bool {
        let directories = replicated_directories(config);
        let is_replicated = |log: &PathBuf| directories.iter().any(|directory| log.starts_with(directory));
        self.has_empty_log() || self.logs.iter().any(is_replicated)
    }
}

/// The enabled jails, by name.
#[derive(Debug, Default)]
pub struct Jails(BTreeMap<String, Jail>);

impl Jails {
    /// Reads the commands that `fail2ban-client -d` prints as Python lists.
    fn parse(dump: &str) -> Self {
        let mut jails = BTreeMap::<String, Jail>::new();
        for line in dump.lines() {
            // Take the quoted words of a line such as `['set', 'pbx', 'addlogpath', '/var/log/pbx', 'head']`.
            match Vec::from_iter(line.split('\'').skip(1).step_by(2))[..] {
                ["add", name, ..] => drop(jails.insert(name.into(), Jail::default())),
                ["set", name, "addlogpath", log, ..] => jails.entry(name.into()).or_default().logs.push(log.into()),
                ["set", name, "addignoreip", ref all @ ..] => jails
                    .entry(name.into())
                    .or_default()
                    .ignored
                    .extend(all.iter().map(ToString::to_string)),
                ["set", name, "ignorecommand", text] => jails.entry(name.into()).or_default().command = text.into(),
                _ => {}
            }
        }
        Self(jails)
    }

    /// Copies the logs from `earlier` for each jail that now lists none. A replicated log disappears from the list when
    /// the node stops being active.
    pub fn remember(&mut self, earlier: Self) {
        for (name, before) in earlier.0 {
            if let Some(jail) = self.0.get_mut(&name).filter(|it| it.logs.is_empty()) {
                jail.logs = before.logs;
            }
        }
    }

    /// Returns the jails that read a replicated log.
    pub fn of_pbx(&self, config: &Config) -> Vec<String> {
        self.0
            .iter()
            .filter(|(_, jail)| jail.guards_pbx(config))
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Describes the first problem that `Fail2ban::prepare` has to fix.
    pub fn fault(&self, config: &Config) -> Option<String> {
        self.0.iter().find_map(|(name, jail)| {
            let exposed = Vec::from_iter(
                addresses(config)
                    .filter(|it| !jail.ignores(*it))
                    .map(|it| it.to_string()),
            );
            if !exposed.is_empty() {
                return Some(format!("fail2ban's jail {name} could ban {}", words::list(&exposed)));
            }
            (jail.guards_pbx(config) && !jail.has_empty_log())
                .then(|| format!("fail2ban does not start on a standby that lacks the log of its jail {name}"))
        })
    }
}

/// Returns the addresses that fail2ban must not ban: those of the nodes and the VIPs.
fn addresses(config: &Config) -> impl Iterator<Item = IpAddr> {
    let vips = config.vip.iter().flat_map(Vip::addresses).map(|vip| vip.address);
    config
        .cluster
        .nodes
        .iter()
        .filter(|node| !node.removed)
        .map(|node| node.address)
        .chain(vips)
}

/// Returns the directory of the settings if the process is this server's fail2ban, and not that of a container.
fn settings_of(process: &Path) -> Option<PathBuf> {
    let text = |name| fs::read_to_string(process.join(name)).ok();
    let identity = |root: &Path| fs::metadata(root).ok().map(|it| (it.dev(), it.ino()));
    // The process must be fail2ban's server, run as root, and share this process's network and root directory.
    text("comm").filter(|name| name.starts_with("fail2ban-server") || name.starts_with("python"))?;
    text("status").filter(|it| it.contains("\nUid:\t0\t0\t") && shares_network(process))?;
    let line = text("cmdline")?;
    let mut words = line.split('\0').skip_while(|word| !word.ends_with("/fail2ban-server"));
    words
        .next()
        .filter(|_| identity(&process.join("root")) == identity(Path::new("/")))?;
    // The option `-c` names the directory of the settings.
    Some(
        words
            .skip_while(|word| *word != "-c")
            .nth(1)
            .unwrap_or(DIRECTORY)
            .into(),
    )
}

impl Fail2ban {
    /// Returns `None` if fail2ban is not installed. This starts no program.
    pub fn find() -> Option<Self> {
        holdfast_config::preflight::files::find_program(CLIENT)?;
        let running = Process::all().find_map(|Process(process)| Some((settings_of(&process)?, Some(process))));
        let (directory, process) = running.or_else(|| is_in_servers_network().then(|| (DIRECTORY.into(), None)))?;
        let files = entries(&directory).chain(entries(&directory.join("jail.d")));
        let settings = files.filter(|it| {
            it.extension()
                .is_some_and(|it| it == "conf" || it == "local" || it == "d")
        });
        let changed = settings.filter_map(|file| file.metadata().ok()?.modified().ok()).max();
        Some(Self {
            directory,
            process,
            changed,
        })
    }

    pub fn runs(&self) -> bool {
        self.process.is_some()
    }

    fn client(&self, arguments: &[&str]) -> Result<String> {
        output(&[&[CLIENT, "-c", &self.directory.to_string_lossy()], arguments].concat())
    }

    /// Returns the enabled jails. A log that does not exist at the moment is not listed.
    pub fn jails(&self) -> Result<Jails> {
        Ok(Jails::parse(&self.client(&["-d"])?))
    }

    /// Waits for a fail2ban server that has just started, and returns true if it is still running. It may exit because
    /// a jail has no log.
    fn stays_up(&self) -> bool {
        let is_alive = || self.process.as_ref().is_some_and(|it| it.exists());
        for _ in 0..5 {
            if !is_alive() || self.client(&["--timeout", "2", "ping"]).is_ok() {
                break;
            }
            std::thread::park_timeout(Duration::from_secs(1));
        }
        is_alive()
    }

    /// Makes these jails reopen their logs. A fail2ban that has failed is started, but one that an operator has stopped
    /// stays stopped.
    pub fn reopen(&self, jails: &[String]) -> Result<()> {
        for jail in jails {
            if !self.stays_up() {
                return start_if_failed();
            }
            self.client(&["reload", "--restart", "--if-exists", jail])?;
        }
        Ok(())
    }

    /// Exempts the cluster's addresses from all jails, and adds an empty log to the PBX's jails so that fail2ban starts
    /// on a standby. Returns true if it changed something. `pbx_jails` are the jails that read a replicated log on
    /// other nodes.
    pub fn prepare(&self, config: &Config, pbx_jails: &[String]) -> Result<bool> {
        let jails = self.jails()?;
        let lacks_log = |(name, jail): (&String, &Jail)| jail.logs.is_empty() && pbx_jails.contains(name);
        if jails.fault(config).is_none() && !jails.0.iter().any(lacks_log) {
            return Ok(false);
        }
        let wanted = jails
            .0
            .iter()
            .map(|it| (it.0.clone(), it.1.guards_pbx(config) || lacks_log(it)));
        let (exempt, writing) = (Vec::from_iter(addresses(config).map(|it| it.to_string())), self.lock()?);
        self.write_settings(&exempt.join(" "), &wanted.collect())?;
        drop(writing);
        // Check the effect, because a file that fail2ban reads later may override Holdfast's.
        let fault = self.jails()?.fault(config);
        ensure!(
            fault.is_none(),
            "{}, because a file after {} overrides it",
            fault.unwrap_or_default(),
            escape::path(self.directory.join(OWN_FILE))
        );
        if self.stays_up() {
            self.client(&["reload"])?;
            let banned = Vec::from_iter(["unban"].into_iter().chain(exempt.iter().map(String::as_str)));
            self.client(&banned)?;
        } else {
            start_if_failed()?;
        }
        Ok(true)
    }

    /// Carries a change of the site's settings into Holdfast's file, which would otherwise override it.
    pub fn refresh(&self, config: &Config) -> Result<()> {
        if !self.directory.join(OWN_FILE).exists() {
            return Ok(());
        }
        let _writing = self.lock()?;
        // Read the jails from Holdfast's file, including those that it remembers in comments.
        let own = fs::read_to_string(self.directory.join(OWN_FILE))
            .unwrap_or_default()
            .replace("\n# [", "\n[");
        // A procedure prepares the node for addresses that `config` does not have yet.
        let configured = Vec::from_iter(addresses(config).map(|it| it.to_string())).join(" ");
        let exempt = own
            .lines()
            .find_map(|it| it.strip_prefix(ADDRESSES))
            .unwrap_or(&configured);
        let sections = own.split("\n[").skip(1).filter_map(|section| section.split_once("]\n"));
        let wanted = BTreeMap::from_iter(sections.map(|(name, keys)| (name.to_owned(), keys.contains(EMPTY_LOG))));
        if !wanted.is_empty() && self.write_settings(exempt, &wanted)? {
            return if self.stays_up() {
                self.client(&["reload"]).map(drop)
            } else {
                start_if_failed()
            };
        }
        Ok(())
    }

    /// Keeps the daemon and a command from writing Holdfast's file at once.
    fn lock(&self) -> Result<fs::File> {
        let directory = fs::File::open(&self.directory)?;
        rustix::fs::flock(&directory, rustix::fs::FlockOperation::LockExclusive)?;
        Ok(directory)
    }

    /// Writes Holdfast's file for these jails, each with whether it needs the empty log. Returns true if it has changed.
    fn write_settings(&self, addresses: &str, wanted: &BTreeMap<String, bool>) -> Result<bool> {
        // A dump lists only the logs that exist, but it shows any other setting as it is. To learn a jail's whole
        // `logpath`, a trial configuration therefore assigns it to `ignorecommand`, from where it reaches
        // `Jail::command`.
        let probes = wanted
            .iter()
            .filter(|it| *it.1)
            .map(|it| format!("[{}]\nignorecommand = %(logpath)s\n", it.0));
        let site = self.site_jails(&String::from_iter(probes))?;
        let (empty, mut text) = (
            self.directory.join(EMPTY_LOG),
            format!("{HEADING}{ADDRESSES}{addresses}\n"),
        );
        // A comment remembers a jail that is switched off, for when it is switched on again.
        for (name, needs_log) in wanted.iter().filter(|it| !site.0.contains_key(it.0)) {
            text += &format!("\n# [{name}]\n# {}\n", if *needs_log { EMPTY_LOG } else { "disabled" });
        }
        for (name, jail) in site.0.iter().filter(|(name, _)| wanted.contains_key(*name)) {
            let exempt = jail.ignored.iter().cloned().chain([addresses.to_owned()]);
            text += &format!(
                "\n[{name}]\nignoreip = {}\n",
                Vec::from_iter(exempt).join(" ").replace('%', "%%")
            );
            if wanted[name] && !jail.command.is_empty() {
                let logs = format!("{}\\n{}", jail.command, empty.display());
                text += &format!("logpath = {}\n", logs.replace('%', "%%").replace("\\n", "\n          "));
            }
        }
        let mut has_changed = false;
        for (file, text) in [(empty, ""), (self.directory.join(OWN_FILE), &text)] {
            if !fs::read_to_string(&file).is_ok_and(|found| found == text) {
                atomic_file::write(&file, text.as_bytes(), 0o600)
                    .with_context(|| format!("writing {}", escape::path(&file)))?;
                has_changed = true;
            }
        }
        Ok(has_changed)
    }

    /// Returns the jails as they would be if Holdfast's file had this text.
    fn site_jails(&self, text: &str) -> Result<Jails> {
        let top = tempfile::tempdir().context("creating a temporary directory")?;
        let (copy, drop_ins) = (RootedPath::open_root(top.path())?, self.directory.join("jail.d"));
        copy.join("jail.d").create_directory()?;
        for file in entries(&self.directory).chain(entries(&drop_ins)) {
            if file != drop_ins && !file.ends_with(OWN_FILE) {
                copy.join(file.strip_prefix(&self.directory)?).create_symlink(&file)?;
            }
        }
        // A jail that reads the journal may have no `logpath` at all.
        for (name, text) in [
            ("jail.d/00-holdfast-probe.conf", "[DEFAULT]\nlogpath =\n"),
            (OWN_FILE, text),
        ] {
            std::io::Write::write_all(&mut copy.join(name).create_new()?, text.as_bytes())?;
        }
        Self {
            directory: copy.path(),
            ..self.clone()
        }
        .jails()
    }
}

/// Removes Holdfast's file, which nothing would keep up to date any more.
pub(crate) fn remove_settings() -> Result<()> {
    let file = RootedPath::entry(&Path::new(DIRECTORY).join(OWN_FILE))?;
    Ok(file.find()?.map_or(Ok(()), |_| file.remove_file())?)
}

/// Reduces Holdfast's file to the logs. A former standby lacks the PBX's log, so fail2ban needs the empty one to start.
pub(crate) fn keep_only_logs() -> Result<()> {
    let file = Path::new(DIRECTORY).join(OWN_FILE);
    let Ok(own) = fs::read_to_string(&file) else {
        return Ok(());
    };
    let kept = Vec::from_iter(
        own.lines()
            .filter(|it| !it.starts_with('#') && !it.starts_with("ignoreip")),
    );
    let text = format!(
        "# Left by Holdfast. Delete this file when these logs exist.\n{}\n",
        kept.join("\n")
    );
    Ok(atomic_file::write(&file, text.as_bytes(), 0o600)?)
}

fn start_if_failed() -> Result<()> {
    match systemctl::run(&["is-failed", "fail2ban"]) {
        Ok(_) => Ok(systemctl::control(&["start"], &["fail2ban"])?),
        Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dump_gives_each_jails_logs_and_exemptions() {
        let Jails(jails) = Jails::parse(
            "['set', 'dbpurgeage', '1d']\n['add', 'sshd', 'systemd']\n['add', 'pbx', 'auto']\n\
             ['set', 'pbx', 'addignoreip', 'office', '10.0.0.0/30', '10.0.0.9']\n['set', 'pbx', 'addlogpath', '/a b', 'head']",
        );
        assert_eq!((jails.len(), &jails["sshd"]), (2, &Jail::default()));
        assert_eq!(jails["pbx"].logs, [Path::new("/a b")]);
        assert_eq!(
            [3, 4, 9].map(|host| jails["pbx"].ignores([10, 0, 0, host].into())),
            [true, false, true]
        );
    }
}
