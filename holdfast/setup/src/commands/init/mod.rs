//! `holdfast init`: the configuration directories of a new cluster. It creates all of them or none.

pub(crate) mod addresses;
pub(crate) mod directories;
pub(crate) mod parse;
mod profile;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use holdfast_cluster::error::{Error, Result};
use holdfast_cluster::terminal::output;
use holdfast_config::defaults::{MIB, SOCKET};
use holdfast_config::{Cluster, Config, ConfigError, Mount, Node, Priorities, Scrub, Store, Timers, Tls, Vip};
use holdfast_system::clock::Clock;

use crate::authority::Authority;
use crate::profile::Profile as Definition;
pub(crate) use profile::Placeholders;
pub use profile::Profile;

#[derive(Debug, Args)]
pub struct Init {
    /// The cluster's name
    #[arg(long, value_name = "NAME")]
    pub cluster: String,
    /// A node and its static IP address or host name, which is resolved once. Give this option three times. PORT is
    /// the replication port [default: 7400], and the next port is the control port
    #[arg(long = "node", value_name = "NAME=ADDR[:PORT]", required = true)]
    pub nodes: Vec<String>,
    /// The virtual IP address (VIP) of the active node. Without it, Holdfast manages no address
    #[arg(long, value_name = "ADDR/PREFIX")]
    pub vip: Option<String>,
    /// The directory to create. If it exists, it must be empty
    #[arg(long, value_name = "DIR")]
    pub out: PathBuf,
    /// The directory of each node's replica [default: /var/lib/holdfast]
    #[arg(long, value_name = "PATH")]
    pub store: Option<PathBuf>,
    /// The mount point on each node [default: the profile's, or /var/lib/portsip without --profile]
    #[arg(long, value_name = "PATH")]
    pub mount: Option<PathBuf>,
    /// The network interface for the VIP [default: the one with a static address in the VIP's network]
    #[arg(long, value_name = "IF", requires = "vip")]
    pub interface: Option<String>,
    /// The daemon's socket on each node
    #[arg(long, value_name = "PATH")]
    pub socket: Option<PathBuf>,
    /// The size of the replicated log in MiB [default: 1024]
    #[arg(long, value_name = "N")]
    pub log_mib: Option<u64>,
    /// The PBX: portsip, kamailio, asterisk, freeswitch, or a profile's directory. The first two get their units now, and
    /// the next two from `holdfast migrate`
    #[arg(long, value_name = "PBX", value_parser = Profile::parse, requires = "vip")]
    pub profile: Option<Profile>,
    /// With `--profile kamailio`: the address that phones use, if a router maps it to the VIP
    #[arg(long, value_name = "ADDR", requires = "profile")]
    pub public_address: Option<IpAddr>,
    /// Tolerate pauses of up to 7 s, as in backups and live migration. A dead node is then replaced after 8 s instead of 1 s
    #[arg(long)]
    pub virtual_machines: bool,
    /// A node's priority [default: 1]. The highest is preferred. A node with 0 replicates and votes, but needs no PBX
    #[arg(long = "priority", value_name = "NAME=N")]
    pub priorities: Vec<String>,
}

impl Init {
    pub fn run(&self) -> Result<()> {
        let nodes = self.create(|_| true)?;
        output::print(&self.next_steps(&nodes)?)?;
        Ok(())
    }

    /// Creates the directory `out`, with a subdirectory for each chosen node and one for the CA. Returns all nodes.
    pub(crate) fn create(&self, is_chosen: impl Fn(&Node) -> bool) -> Result<Vec<Node>> {
        let nodes = parse::nodes(&self.nodes)?;
        let is_ipv6 = nodes.iter().any(|node| node.address.is_ipv6());
        let vip = self.vip.as_deref().map(|vip| parse::vip(vip, is_ipv6)).transpose()?;
        let profile = self.profile.as_ref().map(Profile::load).transpose()?;
        self.check_profile(profile.as_ref(), vip.map(|(address, _)| address))?;
        let priorities = parse::priorities(&self.priorities, &nodes)?;
        let staged = directories::OutputDirectory::begin(&self.out)?;
        let (authority, cluster_id) = Authority::new(&self.cluster, Clock::read().now_unix_ms)?;
        staged.write_authority(&authority)?;
        let web_token = format!("{:032x}{:032x}\n", rand::random::<u128>(), rand::random::<u128>());
        for this in (0..nodes.len()).filter(|this| is_chosen(&nodes[*this])) {
            let mut config = self.config(&nodes, this, vip, &cluster_id, staged.path());
            config.priorities = priorities;
            if let Some(profile) = &profile {
                config.mount.path = self.mount.clone().unwrap_or_else(|| profile.mount());
                config.classes = profile.classes();
                config.recordings.keep_ctime = true;
            }
            if self.virtual_machines {
                tolerate_pauses(&mut config);
            }
            // The names become directories, so check them before writing. Otherwise one could lead out of `out`.
            check_names(&config)?;
            staged.write_node(&config, &authority, &web_token)?;
            if let Some((profile, (vip, _))) = profile.as_ref().filter(|profile| !profile.needs_migration()).zip(vip) {
                let placeholders = Placeholders::new(vip, &config.mount.path, self.public_address)?;
                directories::write_profile(&config, profile, &placeholders)?;
            }
        }
        // Validate the options by loading each file as the daemon would, before the directory gets its final name.
        for node in nodes.iter().filter(|node| is_chosen(node)) {
            holdfast_config::load(&staged.config_of(node)).map_err(without_location)?;
        }
        staged.finish()?;
        Ok(nodes)
    }

    /// Checks that `--public-address`, if it was given, fits the profile and the VIP's address family.
    fn check_profile(&self, profile: Option<&Definition>, vip: Option<IpAddr>) -> Result<()> {
        let Some(public) = self.public_address else {
            return Ok(());
        };
        let right = if !profile.is_some_and(|profile| profile.has_placeholder("{public_address}")) {
            "--public-address applies only to --profile kamailio, and to others that use {public_address}"
        } else if vip.is_some_and(|vip| vip.is_ipv4() != public.is_ipv4()) {
            "--public-address and --vip must both be IPv4 or both be IPv6"
        } else {
            return Ok(());
        };
        let text = public.to_string();
        Err(Error::Argument { text, right })
    }

    /// Returns the configuration for the node at index `this`, without what a profile adds.
    fn config(&self, nodes: &[Node], this: usize, vip: Option<(IpAddr, u8)>, id: &str, out: &Path) -> Config {
        let directory = out.join(&nodes[this].name);
        let store = Store::default();
        let mount = Mount::default();
        let tls = Tls {
            ca: directory.join("ca.pem"),
            cert: directory.join("node.pem"),
            key: directory.join("node.key"),
        };
        Config {
            file: directory.join("holdfast.toml"),
            cluster: Cluster {
                name: self.cluster.clone(),
                id: id.to_owned(),
                revision: 0,
                nodes: nodes.to_vec(),
            },
            priorities: Priorities::default(),
            this,
            tls,
            store: Store {
                path: self.store.clone().unwrap_or(store.path),
                log_bytes: self.log_mib.map_or(store.log_bytes, |mib| mib.saturating_mul(MIB)),
            },
            floors: Default::default(),
            mount: Mount {
                path: self.mount.clone().unwrap_or(mount.path),
                ..mount
            },
            scrub: Scrub::default(),
            recordings: Default::default(),
            classes: holdfast_config::defaults::classes(),
            timers: Timers::default(),
            vip: vip.map(|(address, prefix)| Vip {
                interface: self.interface.clone(),
                ..Vip::new(address, prefix)
            }),
            socket: self.socket.clone().unwrap_or_else(|| SOCKET.into()),
            watchdog: None,
            units: Vec::new(),
        }
    }

    /// Returns the instructions that the command prints at its end.
    fn next_steps(&self, nodes: &[Node]) -> Result<String> {
        let profile = self.profile.as_ref().map(Profile::load).transpose()?;
        let out = holdfast_system::escape::path(&self.out);
        let mut text = format!(
            "Created cluster {} in {out}, with a configuration directory for each node:\n",
            self.cluster
        );
        for node in nodes {
            text += &format!("  {}  {}\n", node.name, node.address);
        }
        text += "\nNext steps:\n";
        // Without a VIP, the PBX is not meant to run here yet. Its data is imported first.
        let services = if self.vip.is_some() {
            text += "If the PBX already runs on these machines, read docs/migrate.md first, because vip-agent kills a PBX\n";
            text += "that runs on a standby.\n\n";
            let add_units = "Add the same [[unit]] tables for the PBX to each holdfast.toml. See docs/units.md.";
            let step = profile.as_ref().map_or(add_units, |profile| {
                profile.first_step().unwrap_or(match profile.needs_migration() {
                    true => "Install the PBX on each server. When the cluster runs, add it with `holdfast migrate` and the same --profile.",
                    false => "Install the PBX on each server.",
                })
            });
            let lines: Vec<String> = step.lines().map(holdfast_system::escape::printable).collect();
            text += &format!("1. {}\n", lines.join("\n   "));
            "holdfast vip-agent"
        } else {
            text += "1. Add no units. `holdfast migrate` adds them and the VIP later; see docs/migrate.md.\n";
            "holdfast"
        };
        text += "2. Copy each directory to its machine. Debian's sshd accepts root only with an SSH key.\n";
        let has_subdirectory = profile.is_some_and(|profile| !profile.files(&str::to_owned).is_empty());
        let flags = if has_subdirectory { "-pr" } else { "-p" };
        for node in nodes {
            let host = match node.address {
                IpAddr::V4(v4) => v4.to_string(),
                IpAddr::V6(v6) => format!("[{v6}]"),
            };
            text += &format!("     scp {flags} {out}/{}/* root@{host}:/etc/holdfast/\n", node.name);
        }
        if let Some(store) = self.store.as_ref().filter(|store| !store.starts_with(UNITS_STORE)) {
            let store = store.display();
            text += &format!(
                "   The store is in {store}, but systemd waits only for the volume of {UNITS_STORE}. On each machine,\n   \
                 run `systemctl edit holdfast` and add RequiresMountsFor={store} under [Unit].\n"
            );
        }
        text += "3. On each machine:\n     holdfast config validate /etc/holdfast/holdfast.toml\n";
        text += &format!("     systemctl enable --now {services}\n");
        text += "4. On any of them: holdfast status\n\n";
        text += &format!(
            "Keep {out}/ca in a safe place outside the cluster. You need it to replace a node or renew a certificate,\n\
             and anyone who has it can join the cluster. Then delete {out}, because it holds the keys of all nodes.\n"
        );
        Ok(text)
    }
}

/// Applies `--virtual-machines`.
fn tolerate_pauses(config: &mut Config) {
    config.timers = config.timers.with_election_timeout(Timers::FOR_VIRTUAL_MACHINES);
    config.mount.request_deadline = Duration::from_secs(40);
}

/// The store's path as `RequiresMountsFor=` names it in the shipped systemd units.
const UNITS_STORE: &str = "/var/lib/holdfast";

fn check_names(config: &Config) -> Result<()> {
    for (index, node) in config.cluster.nodes.iter().enumerate() {
        let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        let twice = config.cluster.nodes[..index]
            .iter()
            .any(|other| other.name == node.name);
        if node.name == "ca" || twice || node.name.is_empty() || !node.name.chars().all(allowed) {
            return Err(Error::Argument {
                text: node.name.clone(),
                right: "expected three different names of lower-case letters, digits or dashes, such as n1, and not \"ca\"",
            });
        }
    }
    Ok(())
}

/// Drops the file and the line from an error, because `init` removes the file in which it was found.
fn without_location(error: ConfigError) -> Error {
    match error {
        ConfigError::Value {
            key, problem, right, ..
        } => Error::Plan { key, problem, right },
        other => other.into(),
    }
}
