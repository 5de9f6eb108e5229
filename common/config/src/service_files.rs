//! The files that Holdfast adds to systemd's configuration for the PBX's services. Only this module knows their names
//! and directories, and only it writes, lists and removes them. Its callers decide when, supply the text, and reload
//! systemd afterwards.
//!
//! * vip-agent keeps `SERVICE.d/holdfast-binds.conf` up to date for each unit's service, and for certbot if its
//!   directory is replicated. It removes those that the configuration does not call for.
//! * vip-agent keeps `holdfast-permit@.service` up to date if a unit is a systemd service, and
//!   `holdfast-shutdown@.service` if such a unit restores its calls after a failover.
//! * vip-agent installs `/usr/local/sbin/fwconsole` if a unit is FreePBX. It does nothing without the drop-in, and stays
//!   until the package is removed, because the operator's shell remembers its path.
//! * A server that was migrated with 0.5.0 or older may have `freepbx.service.d/holdfast-freepbx.conf`.
//!
//! `holdfast_cluster::server::services::remove_drop_ins` removes the others when a server leaves its cluster. The package's
//! script `deploy/debian/holdfast.postrm` removes them too. It runs when the programs are gone, so it has its own list,
//! which a test below compares with this one.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::atomic_file;

/// The directory of systemd's configuration that holds all of these files.
pub const DIRECTORY: &str = "/etc/systemd/system";

const AGENT_DROP_IN: &str = "holdfast-binds.conf";
const FREEPBX_DROP_IN: &str = "holdfast-freepbx.conf";
const DROP_INS: [&str; 2] = [AGENT_DROP_IN, FREEPBX_DROP_IN];
const FWCONSOLE: &str = "/usr/local/sbin/fwconsole";
const TEMPLATES: [Template; 2] = [Template::Permit, Template::ShutdownDelay];

/// A template service of Holdfast's. Each of its instances belongs to one of the PBX's services.
#[derive(Clone, Copy)]
pub enum Template {
    /// Asks vip-agent for a permit before each start of the service.
    Permit,
    /// Delays the service's stop at a shutdown, so that its calls can move to another node.
    ShutdownDelay,
}

impl Template {
    /// Returns the name of the instance for a service, such as `holdfast-permit@asterisk.service`.
    pub fn instance(self, service: &str) -> String {
        format!("{}{service}", self.prefix())
    }

    fn file_name(self) -> String {
        format!("{}.service", self.prefix())
    }

    fn prefix(self) -> &'static str {
        match self {
            Self::Permit => "holdfast-permit@",
            Self::ShutdownDelay => "holdfast-shutdown@",
        }
    }
}

/// One of the files, which need not exist. The errors of its methods do not name the path.
pub struct ServiceFile {
    path: PathBuf,
}

impl ServiceFile {
    /// Returns the drop-in with the conditions under which a service may start.
    pub fn agent_drop_in(service: &str) -> Self {
        Self::drop_in(service, AGENT_DROP_IN)
    }

    /// Returns the file that defines a template service.
    pub fn template(template: Template) -> Self {
        Self {
            path: Path::new(DIRECTORY).join(template.file_name()),
        }
    }

    fn drop_in(service: &str, name: &str) -> Self {
        Self {
            path: Path::new(DIRECTORY).join(format!("{service}.d/{name}")),
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn read(&self) -> io::Result<String> {
        fs::read_to_string(&self.path)
    }

    /// Creates or replaces the file atomically, and creates its directory if that is missing. Only `sync_directory`
    /// makes a new directory durable.
    pub fn write(&self, text: &str) -> io::Result<()> {
        fs::create_dir_all(self.path.with_file_name(""))?;
        atomic_file::write(&self.path, text.as_bytes(), 0o644)
    }

    /// Removes the file, and leaves its directory.
    pub fn remove(&self) -> io::Result<()> {
        fs::remove_file(&self.path)
    }
}

/// Installs a script that the shell finds before FreePBX's `fwconsole`, which prints a stack trace without its database.
/// A site's own script of that name stays.
pub fn guard_fwconsole() -> io::Result<()> {
    let path = Path::new(FWCONSOLE);
    if path.symlink_metadata().is_ok() {
        return Ok(());
    }
    fs::create_dir_all(path.with_file_name(""))?;
    atomic_file::write(path, include_bytes!("../../../deploy/fwconsole.sh"), 0o755)
}

/// Syncs `DIRECTORY`, so that the directories that `ServiceFile::write` has created in it survive a power failure.
pub fn sync_directory() -> io::Result<()> {
    fs::File::open(DIRECTORY)?.sync_all()
}

/// Returns the files that exist: first the drop-ins, and then the templates that they refer to. If `DIRECTORY` cannot
/// be listed, no drop-in is returned.
pub fn existing() -> impl Iterator<Item = ServiceFile> {
    let entries = fs::read_dir(DIRECTORY).into_iter().flatten().flatten();
    entries
        .flat_map(|entry| DROP_INS.map(|name| entry.path().join(name)))
        .map(|path| ServiceFile { path })
        .chain(TEMPLATES.map(ServiceFile::template))
        .filter(|file| file.path.exists())
}

/// Returns the services that have a drop-in of vip-agent's. A service whose own file is in `DIRECTORY` can come twice.
pub fn services_with_agent_drop_in() -> io::Result<impl Iterator<Item = String>> {
    let entries = fs::read_dir(DIRECTORY)?.flatten();
    Ok(entries
        .map(|entry| entry.file_name().to_string_lossy().trim_end_matches(".d").to_owned())
        .filter(|service| ServiceFile::agent_drop_in(service).path.exists()))
}

/// Returns a shell pattern that matches all of vip-agent's drop-ins, for commands that an operator is told to run.
pub fn agent_drop_in_pattern() -> String {
    format!("{DIRECTORY}/*.d/{AGENT_DROP_IN}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_removal_script_of_the_package_names_every_file() {
        let script = include_str!("../../../deploy/debian/holdfast.postrm");
        let commands: Vec<&str> = script
            .lines()
            .filter(|line| !line.trim_start().starts_with('#'))
            .collect();
        let drop_ins = DROP_INS.map(|name| format!("/*.d/{name}"));
        let templates = TEMPLATES.map(|template| format!("/{}", template.file_name()));
        for name in [DIRECTORY, FWCONSOLE]
            .map(str::to_owned)
            .into_iter()
            .chain(drop_ins)
            .chain(templates)
        {
            let is_named = commands.iter().any(|command| command.contains(&name));
            assert!(is_named, "deploy/debian/holdfast.postrm does not name {name}");
        }
    }
}
