//! The nodes' configuration files. `holdfast init` creates them as on a real site, and their paths are then changed to
//! point into the lab's directory.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use holdfast_config::monitoring::WEB_TOKEN;
use toml::{Table, Value};

use super::names::{LabId, NODES, PREFIX};
use super::options::{LabOptions, merge};
use crate::process::run_ok;

/// The configuration directory that the units written by `holdfast init --profile` refer to.
const INSTALLED_CONF: &str = "/etc/holdfast/";

/// The paths of a node's files.
#[derive(Debug, Clone)]
pub struct NodeFiles {
    pub dir: PathBuf,
}

impl NodeFiles {
    pub fn of(lab: &Path, node: &str) -> Self {
        Self { dir: lab.join(node) }
    }
    pub fn config(&self) -> PathBuf {
        self.dir.join("holdfast.toml")
    }
    pub fn store(&self) -> PathBuf {
        self.dir.join("store")
    }
    pub fn mount(&self) -> PathBuf {
        self.dir.join("mnt")
    }
    pub fn socket(&self) -> PathBuf {
        self.dir.join("holdfast.sock")
    }
    pub fn log(&self, daemon: &str) -> PathBuf {
        self.dir.join(format!("{daemon}.log"))
    }
}

/// Returns the directory that `holdfast init` writes to.
pub fn conf(lab: &Path) -> PathBuf {
    lab.join("conf")
}

/// Creates the cluster's certificates and configuration, unless an earlier lab kept them.
pub fn init(lab: &Path, id: &LabId, binaries: &Path) -> Result<()> {
    init_with(lab, id, binaries, &[])
}

/// Like `init`, with more arguments for `holdfast init`.
pub fn init_with(lab: &Path, id: &LabId, binaries: &Path, arguments: &[String]) -> Result<()> {
    let out = conf(lab);
    if out.exists() {
        return Ok(());
    }
    let mut command = Command::new(binaries.join("holdfast"));
    command.args(["init", "--cluster", "lab"]);
    for node in NODES {
        command.arg("--node").arg(format!("{node}={}", id.address(node)));
    }
    command
        .arg("--vip")
        .arg(format!("{}/{PREFIX}", id.vip()))
        .arg("--out")
        .arg(&out)
        .args(arguments);
    run_ok(&mut command, Duration::from_secs(20))
        .context("creating the lab's configuration")
        .map(drop)
}

/// Creates the node's directories and writes the configuration file that its daemons read.
pub fn write_node(lab: &Path, node: &str, options: &LabOptions, binaries: &Path) -> Result<()> {
    let files = NodeFiles::of(lab, node);
    for directory in [files.dir.clone(), files.mount()] {
        fs::create_dir_all(&directory).with_context(|| format!("creating {}", directory.display()))?;
    }
    let directory = conf(lab).join(node);
    for (file, line) in &options.appended {
        let file = directory.join(file);
        let text = fs::read_to_string(&file).with_context(|| format!("reading {}", file.display()))?;
        fs::write(&file, format!("{text}{line}\n")).with_context(|| format!("writing {}", file.display()))?;
    }
    let source = directory.join("holdfast.toml");
    let text = fs::read_to_string(&source).with_context(|| format!("reading {}", source.display()))?;
    let text = text.replace(INSTALLED_CONF, &format!("{}/", directory.display()));
    let mut table: Table = text.parse().with_context(|| format!("parsing {}", source.display()))?;
    point_into(&mut table, &directory, &files, options.log_mib)?;
    let vip = LabId::of(lab).vip();
    let settings = fill_in(&toml::to_string(&options.settings)?, node, &files, vip, binaries);
    let settings: Table = settings.parse().context("the lab's settings are not valid TOML")?;
    merge(&mut table, &settings);
    append_units(&mut table, &fill_in(&options.units, node, &files, vip, binaries))?;
    if !options.agent {
        table.remove("vip");
    }
    // The daemon looks for the token next to its configuration. The oldest releases write none.
    if directory.join(WEB_TOKEN).exists() {
        fs::copy(directory.join(WEB_TOKEN), files.dir.join(WEB_TOKEN)).context("copying the web token")?;
    }
    let target = files.config();
    fs::write(&target, toml::to_string(&table)?).with_context(|| format!("writing {}", target.display()))
}

/// If no node has a store, removes each node's `member` file, which records that the cluster has had a file system. The
/// lab may then create an empty file system, as a new cluster does.
pub(super) fn confirm_bootstrap(nodes: &[super::Node]) -> Result<()> {
    let mut records = Vec::new();
    for file in nodes.iter().map(|node| node.files().config()) {
        // An invalid configuration is left for the daemon to report.
        let Ok(config) = holdfast_config::load_without_keys(&file) else {
            return Ok(());
        };
        if config.store.path.join("identity").exists() {
            return Ok(());
        }
        records.push(file.with_file_name(holdfast_replicator::runtime::member_file::NAME));
    }
    for record in records.iter().filter(|record| record.exists()) {
        fs::remove_file(record).with_context(|| format!("removing {}", record.display()))?;
    }
    Ok(())
}

/// Replaces the paths that `init` chose for a dedicated machine with paths in the lab's directory, and sets the log
/// size.
fn point_into(table: &mut Table, directory: &Path, files: &NodeFiles, log_mib: u64) -> Result<()> {
    let text = |path: PathBuf| Value::String(path.to_string_lossy().into_owned());
    let mut ours = Table::new();
    ours.insert("socket".into(), text(files.socket()));
    ours.insert(
        "mount".into(),
        Value::Table(Table::from_iter([("path".into(), text(files.mount()))])),
    );
    let log_mib = Value::Integer(i64::try_from(log_mib)?);
    let store = Table::from_iter([("path".into(), text(files.store())), ("log_mib".into(), log_mib)]);
    ours.insert("store".into(), Value::Table(store));
    merge(table, &ours);
    if let Some(Value::Table(tls)) = table.get_mut("tls") {
        for (_key, value) in tls.iter_mut() {
            let name = value
                .as_str()
                .and_then(|path| Path::new(path).file_name())
                .map(|name| directory.join(name));
            if let Some(path) = name {
                *value = text(path);
            }
        }
    }
    Ok(())
}

fn fill_in(text: &str, node: &str, files: &NodeFiles, vip: Ipv4Addr, binaries: &Path) -> String {
    text.replace("{mnt}", &files.mount().to_string_lossy())
        .replace("{dir}", &files.dir.to_string_lossy())
        .replace("{node}", node)
        .replace("{vip}", &vip.to_string())
        .replace("{bin}", &binaries.to_string_lossy())
}

fn append_units(table: &mut Table, units: &str) -> Result<()> {
    let given: Table = units.parse().context("the PBX units are not valid TOML")?;
    for (key, value) in given {
        let (Value::Array(more), "unit") = (value, key.as_str()) else {
            bail!("a unit file may contain only [[unit]] tables; got `{key}`");
        };
        match table.entry("unit").or_insert_with(|| Value::Array(Vec::new())) {
            Value::Array(all) => all.extend(more),
            _ => bail!("`unit` in the node's configuration is not a list of tables"),
        }
    }
    Ok(())
}
