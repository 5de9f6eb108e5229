//! The options for creating a lab.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::disk::FileSystem;

/// The options for a new lab. `LabOptions::default()` suits most tests.
#[derive(Debug, Clone)]
pub struct LabOptions {
    /// The lab's directory. `None` means a new directory under /var/tmp, on a real disk, which is removed with the lab.
    pub dir: Option<PathBuf>,
    /// The size of each node's replicated log, in MiB.
    pub log_mib: u64,
    /// Whether each node runs `vip-agent`. Without it, there is no VIP and no PBX.
    pub agent: bool,
    /// `[[unit]]` tables in TOML for every node. The lab replaces `{mnt}`, `{dir}`, `{node}`, `{vip}` and `{bin}` in
    /// them.
    pub units: String,
    /// Settings for every node that extend or override what `holdfast init` wrote. They may contain the same
    /// placeholders as `units`.
    pub settings: toml::Table,
    /// More arguments for `holdfast init`, such as `--profile kamailio`.
    pub init_arguments: Vec<String>,
    /// Lines to append to the files that `holdfast init` has written for each node, by the file's relative path.
    pub appended: Vec<(PathBuf, String)>,
    /// Environment variables for the daemons.
    pub environment: Vec<(String, String)>,
    /// Gives each node a simulated disk whose power can be cut, with this type of file system. See `with_disks`.
    pub disks: Option<[FileSystem; 3]>,
    /// The directory that contains `holdfast` and `vip-agent`. `None` leaves the choice to `find_binaries`.
    pub binaries: Option<PathBuf>,
    /// How long `up` waits for an active node.
    pub wait: Duration,
}

impl Default for LabOptions {
    fn default() -> Self {
        Self {
            dir: None,
            log_mib: 64,
            agent: true,
            units: String::new(),
            settings: toml::Table::new(),
            init_arguments: Vec::new(),
            appended: Vec::new(),
            environment: Vec::new(),
            disks: None,
            binaries: None,
            wait: Duration::from_secs(90),
        }
    }
}

impl LabOptions {
    /// Sets a key of every node's configuration: `set("timers.grace_ms", 500)`.
    pub fn set(mut self, path: &str, value: impl Into<toml::Value>) -> Self {
        let mut keys: Vec<&str> = path.split('.').collect();
        let Some(last) = keys.pop() else { return self };
        let mut nested = toml::Table::from_iter([(last.to_owned(), value.into())]);
        for key in keys.into_iter().rev() {
            nested = toml::Table::from_iter([(key.to_owned(), toml::Value::Table(nested))]);
        }
        merge(&mut self.settings, &nested);
        self
    }

    /// Puts each node's store on its own simulated disk (see the module `disk`).
    pub fn with_disks(mut self, kinds: [FileSystem; 3]) -> Self {
        self.disks = Some(kinds);
        self.set("store.path", "{dir}/disk/store")
    }

    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.environment.push((name.to_owned(), value.to_owned()));
        self
    }
}

/// Merges `over` into `under`. Nested tables are merged recursively, and all other values are replaced.
pub fn merge(under: &mut toml::Table, over: &toml::Table) {
    for (key, value) in over {
        match (under.get_mut(key), value) {
            (Some(toml::Value::Table(below)), toml::Value::Table(above)) => merge(below, above),
            _ => drop(under.insert(key.clone(), value.clone())),
        }
    }
}

/// Returns the directory that contains `holdfast` and `vip-agent`. Unless `asked` or the variable `HOLDFAST_BINARIES`
/// names one, it is the directory of this executable, or for a test binary the one that has Cargo's `build`.
pub fn find_binaries(asked: Option<&Path>) -> Result<PathBuf> {
    let variable = std::env::var_os("HOLDFAST_BINARIES").filter(|value| !value.is_empty());
    let dir = match asked.or(variable.as_ref().map(Path::new)) {
        Some(dir) => dir.to_owned(),
        None => {
            let own = std::env::current_exe().context("locating this executable")?;
            let dir = own.parent().context("this executable has no parent directory")?;
            // Cargo puts a test binary into `build/PACKAGE/HASH/out`.
            let build = dir.ancestors().nth(3).filter(|build| build.ends_with("build"));
            build.and_then(Path::parent).unwrap_or(dir).to_owned()
        }
    };
    for name in ["holdfast", "vip-agent"] {
        if !dir.join(name).is_file() {
            bail!("there is no `{name}` in {}: build it with `make build`", dir.display());
        }
    }
    Ok(dir)
}

#[cfg(test)]
mod tests {
    use super::LabOptions;

    #[test]
    fn settings_of_one_table_are_merged() {
        let options = LabOptions::default()
            .set("timers.grace_ms", 500)
            .set("timers.tick_ms", 20)
            .set("socket", "x");
        let expected: toml::Table = "socket = 'x'\n[timers]\ngrace_ms = 500\ntick_ms = 20".parse().unwrap();
        assert_eq!(options.settings, expected);
    }
}
