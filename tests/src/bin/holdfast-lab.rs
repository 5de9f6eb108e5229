//! `holdfast-lab`: a real three-node cluster on this machine, for newcomers, tests and drills.

use std::ffi::OsString;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::{Args, Parser, Subcommand};
use holdfast_tests::clock::{Deadline, LOOK_EVERY, pause};
use holdfast_tests::lab::{Lab, LabOptions, cluster_status, names::PREFIX, take_down};
use serde_json::Value;

/// A three-node Holdfast cluster in network namespaces on this machine. Needs root.
#[derive(Parser)]
#[command(
    name = "holdfast-lab",
    version,
    after_help = "Example:\n  holdfast-lab up\n  holdfast-lab kill n1\n  holdfast-lab status\n  holdfast-lab down"
)]
struct Cli {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Args)]
struct LabDirectory {
    /// The lab's directory. Labs in different directories can run at the same time.
    #[arg(long, value_name = "DIR", env = "HOLDFAST_LAB_DIR", default_value = "./lab")]
    dir: PathBuf,
}

#[derive(Subcommand)]
enum Verb {
    /// Create a lab and wait for its active node. The mounts are DIR/n1/mnt, DIR/n2/mnt and DIR/n3/mnt.
    #[command(after_help = "Example:\n  holdfast-lab up --dir /var/tmp/lab")]
    Up {
        #[command(flatten)]
        lab_directory: LabDirectory,
        /// TOML file with [[unit]] tables for the nodes' PBX; {mnt}, {dir} (DIR/NODE), {node}, {vip} and {bin}
        /// (directory of the binaries) are filled in.
        #[arg(long, value_name = "FILE")]
        unit_file: Option<PathBuf>,
        /// TOML file that is merged into each node's configuration, with the same placeholders. Tables are merged key
        /// by key; any other value replaces the lab's.
        #[arg(long, value_name = "FILE")]
        settings: Option<PathBuf>,
        /// The size of each node's log.
        #[arg(long, value_name = "MIB", default_value_t = 256)]
        log_mib: u64,
        /// Run without vip-agent: the lab has no VIP and no PBX.
        #[arg(long)]
        no_agent: bool,
    },
    /// Run a command in a node's network, where `holdfast` reaches that node's daemon.
    #[command(after_help = "Example:\n  holdfast-lab exec n1 -- holdfast switchover")]
    Exec {
        #[command(flatten)]
        lab_directory: LabDirectory,
        /// n1, n2 or n3.
        node: String,
        #[arg(last = true, required = true, value_name = "CMD")]
        command: Vec<OsString>,
    },
    /// Run a command on a separate host in the nodes' network, as a phone would.
    #[command(after_help = "Example:\n  holdfast-lab client -- ip neighbour")]
    Client {
        #[command(flatten)]
        lab_directory: LabDirectory,
        #[arg(last = true, required = true, value_name = "CMD")]
        command: Vec<OsString>,
    },
    /// Send SIGKILL to a node's daemons and PBX units.
    #[command(after_help = "Example:\n  holdfast-lab kill n1")]
    Kill(OneNode),
    /// Start a node's daemons.
    #[command(after_help = "Example:\n  holdfast-lab start n1")]
    Start(OneNode),
    /// Send SIGSTOP to a node's daemons and PBX units.
    #[command(after_help = "Example:\n  holdfast-lab pause n1")]
    Pause(OneNode),
    /// Send SIGCONT to a node's daemons and PBX units.
    #[command(after_help = "Example:\n  holdfast-lab resume n1")]
    Resume(OneNode),
    /// Silently drop all traffic of a node, or between two nodes.
    #[command(after_help = "Example:\n  holdfast-lab cut n1:n2")]
    Cut {
        #[command(flatten)]
        lab_directory: LabDirectory,
        #[arg(value_name = "NODE|NODE:NODE")]
        what: String,
    },
    /// Restore all links.
    #[command(after_help = "Example:\n  holdfast-lab heal")]
    Heal(LabDirectory),
    /// Run `holdfast status` on a live node.
    #[command(after_help = "Example:\n  holdfast-lab status --json")]
    Status {
        #[command(flatten)]
        lab_directory: LabDirectory,
        /// Print JSON, including each node's processes.
        #[arg(long)]
        json: bool,
    },
    /// Remove the lab's processes, mounts, namespaces and files.
    #[command(after_help = "Example:\n  holdfast-lab down --keep")]
    Down {
        #[command(flatten)]
        lab_directory: LabDirectory,
        /// Keep the nodes' files; the next `up` continues with them.
        #[arg(long)]
        keep: bool,
    },
}

#[derive(Args)]
struct OneNode {
    #[command(flatten)]
    lab_directory: LabDirectory,
    /// n1, n2 or n3.
    node: String,
}

const UP_LIMIT: Duration = Duration::from_secs(30);

fn main() -> ExitCode {
    match run(Cli::parse().verb) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("holdfast-lab: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(verb: Verb) -> Result<ExitCode> {
    match verb {
        Verb::Up {
            lab_directory,
            unit_file,
            settings,
            log_mib,
            no_agent,
        } => up(
            &lab_directory.dir,
            unit_file.as_deref(),
            settings.as_deref(),
            log_mib,
            !no_agent,
        )?,
        Verb::Exec {
            lab_directory,
            node,
            command,
        } => exec(&lab_directory.dir, Some(&node), &command)?,
        Verb::Client { lab_directory, command } => exec(&lab_directory.dir, None, &command)?,
        Verb::Kill(one) => Lab::open(&one.lab_directory.dir)?.find(&one.node)?.kill()?,
        Verb::Start(one) => start(&one)?,
        Verb::Pause(one) => Lab::open(&one.lab_directory.dir)?.find(&one.node)?.pause()?,
        Verb::Resume(one) => Lab::open(&one.lab_directory.dir)?.find(&one.node)?.resume()?,
        Verb::Cut { lab_directory, what } => cut(&Lab::open(&lab_directory.dir)?, &what)?,
        Verb::Heal(lab_directory) => Lab::open(&lab_directory.dir)?.heal()?,
        Verb::Status { lab_directory, json } => return status(&Lab::open(&lab_directory.dir)?, json),
        Verb::Down { lab_directory, keep } => take_down::take_down(&lab_directory.dir, keep)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn read(file: &Path) -> Result<String> {
    fs::read_to_string(file).with_context(|| format!("reading {}", file.display()))
}

fn read_settings(file: &Path) -> Result<toml::Table> {
    read(file)?
        .parse()
        .with_context(|| format!("parsing {}", file.display()))
}

fn up(dir: &Path, unit_file: Option<&Path>, settings: Option<&Path>, log_mib: u64, agent: bool) -> Result<()> {
    let options = LabOptions {
        dir: Some(dir.to_owned()),
        log_mib,
        agent,
        units: unit_file.map(read).transpose()?.unwrap_or_default(),
        settings: settings.map(read_settings).transpose()?.unwrap_or_default(),
        ..LabOptions::default()
    };
    let deadline = Deadline::after(UP_LIMIT);
    let lab = Lab::up_to_stay(&options)?;
    if let Err(error) = lab.wait_ready(deadline.left()) {
        let dir = lab.dir().display();
        eprintln!("{}", lab.log_tails(15));
        bail!(
            "{error:#}; the lab is still up. Read {dir}/n*/*.log, then remove it with `holdfast-lab down --dir {dir}`"
        );
    }
    print_table(&lab, &settled_view(&lab, deadline)?);
    Ok(())
}

/// Returns the status once a node holds the VIP and all nodes have reported. At the deadline, returns the status as it
/// is.
fn settled_view(lab: &Lab, deadline: Deadline) -> Result<Value> {
    loop {
        let view = lab.status()?;
        let entries = || view["nodes"].as_array().into_iter().flatten();
        let address = !lab.has_agent() || entries().any(cluster_status::has_vip);
        if deadline.passed() || (address && cluster_status::all_applied(&view, 0).is_ok()) {
            return Ok(view);
        }
        pause(LOOK_EVERY);
    }
}

fn print_table(lab: &Lab, view: &Value) {
    let width = lab
        .nodes()
        .iter()
        .map(|node| node.mnt().as_os_str().len())
        .max()
        .unwrap_or(0);
    println!("{:<6}{:<15}{:<13}{:<width$}  VIP", "node", "address", "role", "mount");
    for node in lab.nodes() {
        let entry = cluster_status::entry(view, node.name());
        let vip = if cluster_status::has_vip(entry) {
            format!("{}/{PREFIX}", lab.vip())
        } else {
            "-".to_owned()
        };
        let (name, role) = (node.name(), entry["role"].as_str().unwrap_or("down"));
        let address = lab.id().address(name).to_string();
        println!(
            "{name:<6}{address:<15}{role:<13}{:<width$}  {vip}",
            node.mnt().display()
        );
    }
}

fn start(one: &OneNode) -> Result<()> {
    let lab = Lab::open(&one.lab_directory.dir)?;
    let started = lab.find(&one.node)?.start()?;
    if started.is_empty() {
        println!("{} is already running", one.node);
    }
    Ok(())
}

fn cut(lab: &Lab, what: &str) -> Result<()> {
    match what.split_once(':') {
        Some((one, other)) => lab.cut_between(one, other),
        None => lab.cut(what),
    }
}

/// Replaces this process with the command, so the caller gets its input, output and exit code directly.
fn exec(dir: &Path, node: Option<&str>, words: &[OsString]) -> Result<()> {
    let lab = Lab::open(dir)?;
    let (program, arguments) = words.split_first().context("no command given")?;
    let mut command = match node {
        Some(node) => lab.find(node)?.command(program)?,
        None => lab.client_command(program)?,
    };
    let error = command.args(arguments).exec();
    Err(error).with_context(|| format!("running {}", program.to_string_lossy()))
}

fn status(lab: &Lab, json: bool) -> Result<ExitCode> {
    if json {
        println!(
            "{}",
            serde_json::to_string_pretty(&cluster_status::with_processes(lab.nodes()))?
        );
        return Ok(ExitCode::SUCCESS);
    }
    let (node, _) = cluster_status::best(lab.nodes())?;
    let output = node.exec_within(&["holdfast", "status"], Duration::from_secs(5))?;
    print!("{}", String::from_utf8_lossy(&output.stdout));
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    let cuts = lab.cuts()?;
    if !cuts.is_empty() {
        println!(
            "links cut in this lab: {}; `holdfast-lab heal` restores them",
            cuts.join(", ")
        );
    }
    Ok(if output.status.success() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}
