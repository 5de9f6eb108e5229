//! The last steps of `holdfast setup` and `holdfast join`: writing a node's files, checking the machine and starting
//! it.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use anyhow::{Result, anyhow, ensure};
use holdfast_cluster::client::block_on;
use holdfast_cluster::client::nodes::Nodes;
use holdfast_cluster::client::outcome::Show;
use holdfast_cluster::server::{files, run};
use holdfast_config::preflight::files::find_program;
use holdfast_config::{Config, Store, defaults};
use holdfast_proto::control::SharedFile;
use holdfast_system::{escape, systemctl};

use crate::doctor::{self, Status};
use crate::server::preflight::network::connect;
use crate::server::{firewall, prerequisites, survey};

pub(crate) const CONFIG: &str = "holdfast.toml";

/// Creates the directory, and keeps a second `setup` or `join` out of it until the result is dropped.
#[expect(
    clippy::disallowed_methods,
    reason = "it is in the configuration or the installation"
)]
pub(crate) fn lock(into: &Path) -> Result<std::fs::File> {
    let name = escape::path(into);
    let directory = std::fs::create_dir_all(into).and_then(|()| std::fs::File::open(into));
    let directory = directory.map_err(|error| anyhow!("opening {name}: {error}"))?;
    let locked = rustix::fs::flock(&directory, rustix::fs::FlockOperation::NonBlockingLockExclusive);
    ensure!(
        locked.is_ok(),
        "another `holdfast setup` or `holdfast join` is using {name}"
    );
    Ok(directory)
}

/// Fails if the directory already has a node's configuration or credentials.
pub(crate) fn refuse_existing(into: &Path) -> Result<()> {
    for path in [CONFIG, "ca.pem", "node.pem", "node.key"].map(|name| into.join(name)) {
        ensure!(
            !path.exists(),
            "{} exists, so this machine is a node already, or was one. Move the contents of {} away first",
            path.display(),
            into.display()
        );
    }
    Ok(())
}

/// Writes the files into the directory, and returns the loaded configuration. If that is not valid or `check` fails, it
/// removes the files that it has written.
pub(crate) fn write(into: &Path, all: &[SharedFile], check: impl FnOnce(&Config) -> Result<()>) -> Result<Config> {
    let written = files::install(into, all)?;
    let load = || {
        let config = holdfast_config::load(&into.join(CONFIG))?;
        check(&config).map(|()| config)
    };
    load().inspect_err(|_| drop(files::remove(into, &written)))
}

/// Shows the doctor's warnings, and fails with its findings if the machine cannot be a node.
pub(crate) fn check_machine(config: &Config, say: Show<'_>) -> Result<()> {
    let report = doctor::examine_machine(&block_on(doctor::Node::find(None, Some(config.file.clone())))?, None);
    let problems = report.problems();
    ensure!(
        report.count(Status::Failed) == 0,
        "this machine is not ready. Fix what has failed or change the options, then repeat the command.\n{}",
        problems.trim_end()
    );
    Ok(problems.lines().try_for_each(say)?)
}

/// Offers to open Holdfast's ports if the firewall lacks the rules. Returns true if it has added them.
pub(crate) fn offer_ports(config: &Config, confirm: impl FnOnce(&str) -> Result<bool>, say: Show<'_>) -> Result<bool> {
    crate::profile::Profile::firewall_advice(config)
        .iter()
        .try_for_each(|line| say(line))?;
    let opened = firewall::fault(config).and_then(|fault| {
        let Some(fault) = fault else { return Ok(false) };
        say(&format!("{fault}."))?;
        ensure!(
            confirm("Open them to those addresses only?")?,
            "the firewall is unchanged"
        );
        firewall::open(config)?;
        say("The ports are open to the other nodes.")?;
        Ok(true)
    });
    opened.or_else(|error| {
        let advice = "If the nodes do not reach each other, run `holdfast node prepare --open-ports` here.";
        say(&escape::printable(&format!("WARNING: {error:#}. {advice}")))?;
        Ok(false)
    })
}

const PROVISION_ATTEMPTS: usize = 10;
const PROVISION_PAUSE: std::time::Duration = std::time::Duration::from_secs(3);

/// Fetches the units' files and firewall services from the active node, and returns a sentence about each change. A
/// failure becomes a warning among those sentences.
///
/// If this server `is_new`, its own files are replaced. It then also retries for longer, until the active node's
/// firewall admits its address.
pub(crate) fn provision(config: &Config, is_new: bool) -> Vec<String> {
    let nodes = Nodes(config);
    let mut outcome = Ok(Vec::new());
    // The two peers are asked in turn which node is active. Without any unit there is nothing to fetch.
    let peers = (0..3).filter(|node| *node != config.this && !config.own_units().is_empty());
    let attempts = if is_new { PROVISION_ATTEMPTS } else { 2 };
    for (attempt, asked) in peers.cycle().take(attempts).enumerate() {
        if attempt >= 2 {
            let _ = crossbeam_channel::after(PROVISION_PAUSE).recv();
        }
        outcome = block_on(async {
            let active = nodes.status(asked).await?.active;
            nodes
                .prerequisites((0..3).find(|node| nodes.name(*node) == active).unwrap_or(asked))
                .await
        })
        .and_then(|found| prerequisites::install(config, &found, is_new));
        if outcome.is_ok() {
            break;
        }
    }
    outcome.unwrap_or_else(|error| {
        vec![format!(
            "WARNING: the PBX's files were not copied: {error:#}. Run `holdfast node prepare` here later."
        )]
    })
}

/// Enables and starts the services. With `by_hand`, or if systemd would not use this configuration, it tells the
/// operator what to run instead.
pub(crate) fn start(config: &Config, with_backups: bool, by_hand: bool, say: Show<'_>) -> Result<()> {
    let starts =
        !by_hand && config.file == Path::new(defaults::CONFIG_FILE) && Path::new("/run/systemd/system").exists();
    // The agent is about to take the VIP over, so a reload of the network costs nothing more.
    for line in survey::or_warning(survey::prepare(config, &[], starts)) {
        say(&escape::printable(&line))?;
    }
    let mut words = vec!["systemctl", "enable", "--now", "holdfast", "vip-agent"];
    if with_backups {
        words.push("holdfast-backup.timer");
        if find_program("restic").is_none() {
            say("The cluster makes backups, so run `apt install restic` here.")?;
        }
    }
    let line = words.join(" ");
    if !starts {
        return Ok(say(&format!(
            "Next, run `{line}`, or start `holdfast serve --config {}` in another way.",
            escape::path(&config.file)
        ))?);
    }
    // A store in another place may be on a volume of its own, which systemd must mount before it starts the daemon.
    if !config.store.path.starts_with(Store::default().path) {
        let text = format!("[Unit]\nRequiresMountsFor={:?}\n", config.store.path).replace('%', "%%");
        files::install(
            Path::new("/etc/systemd/system"),
            &[files::file("holdfast.service.d/store.conf", 0o644, text)],
        )?;
    }
    systemctl::control(&words[1..3], &words[3..]).map_err(|error| anyhow!("{error}\nThe configuration is installed. See `journalctl -u holdfast -u vip-agent`, fix the cause and run `{line}`."))
}

/// Returns true if a host has this address, which shows in a connection to it being accepted or refused.
pub(crate) fn answers(address: IpAddr) -> Result<bool> {
    let to = SocketAddr::new(address, crate::enrolment::PORT);
    let connected = block_on(async { anyhow::Ok(connect(any_address(address), to).await) })?;
    Ok(connected
        .err()
        .is_none_or(|error| error.kind() == ErrorKind::ConnectionRefused))
}

/// Returns the unspecified address of the same IP version.
pub(crate) fn any_address(like: IpAddr) -> IpAddr {
    if like.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    }
}

/// Returns true if a host already has the address, so that the cluster would take it from that host. This also looks at
/// the ARP table, because a host behind a firewall still answers ARP.
pub(crate) fn is_in_use(vip: IpAddr) -> Result<bool> {
    // The kernel may remember a holder that has died, so its entry is flushed first. Without `ip`, that entry counts
    // until it expires.
    let _ = run(&["ip", "neighbour", "flush", "to", &vip.to_string()]);
    let answers = answers(vip)?;
    let neighbors = std::fs::read_to_string("/proc/net/arp").unwrap_or_default();
    // The flag 0x2 marks a complete entry.
    Ok(answers
        || neighbors
            .lines()
            .any(|line| line.starts_with(&format!("{vip} ")) && line.contains(" 0x2 ")))
}
