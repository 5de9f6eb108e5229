//! Completes the options of `holdfast setup` by detection and questions, and drafts the first node's files.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use holdfast_cluster::server::files::file;
use holdfast_cluster::server::left;
use holdfast_cluster::terminal::output::say;
use holdfast_cluster::terminal::question;
use holdfast_config::monitoring::{WEB_PORT, WEB_TOKEN};
use holdfast_config::{Config, edit};
use holdfast_proto::control::SharedFile;
use holdfast_system::escape;

use crate::commands::init::{Init, Placeholders, Profile, addresses, parse};
use crate::install::{self, CONFIG, any_address};
use crate::server::preflight::network::is_local;
use crate::server::{network_files, survey};
use crate::timers;

#[derive(Args)]
pub(super) struct Options {
    /// A server's static address. Give the other two, or all three [default names: n1, n2 and n3, or the host names if you are asked for all]
    #[arg(long = "node", value_name = "[NAME=]ADDR")]
    nodes: Vec<String>,
    /// The virtual IP address (VIP) of a new PBX. It must not be in use
    #[arg(long, value_name = "ADDR/PREFIX")]
    vip: Option<String>,
    /// Configure no VIP, because `holdfast migrate` adds the address of a running PBX later
    #[arg(long, conflicts_with_all = ["vip", "profile"])]
    no_vip: bool,
    /// The address that phones use for the PBX on this server [default: a question, if the server has only one address]
    #[arg(long, value_name = "ADDR", conflicts_with = "vip")]
    phones_use: Option<IpAddr>,
    /// The cluster's name
    #[arg(long, value_name = "NAME", default_value = "pbx")]
    cluster: String,
    /// The PBX of a new site: portsip, kamailio, asterisk, freeswitch, or a profile's directory. Setup starts the first two with empty data, and `holdfast migrate` adds the others afterwards. If the PBX already serves phones, use --no-vip instead
    #[arg(long, value_name = "PBX", value_parser = Profile::parse)]
    pub(super) profile: Option<Profile>,
    /// With `--profile kamailio`: the address that phones use, if a router maps it to the VIP
    #[arg(long, value_name = "ADDR", requires = "profile")]
    public_address: Option<IpAddr>,
    /// The directory of each node's replica [default: /var/lib/holdfast]
    #[arg(long, value_name = "PATH")]
    store: Option<PathBuf>,
    /// The mount point, which must be empty [default: the profile's, or /srv/holdfast]
    #[arg(long, value_name = "PATH")]
    mount: Option<PathBuf>,
    /// The size of the replicated log in MiB [default: 1024]
    #[arg(long, value_name = "N")]
    log_mib: Option<u64>,
    /// Serve the status page and the metrics to the network, with HTTPS and the token in web.token
    #[arg(long)]
    web: bool,
    /// Tolerate pauses of up to 7 s. A dead node is then replaced after 8 s instead of 1 s [default: timers that suit this machine and the PBX]
    #[arg(long)]
    virtual_machines: bool,
    /// A server's priority [default: 1]. The highest is preferred. A server with 0 replicates and votes, but needs no PBX
    #[arg(long = "priority", value_name = "NAME=N")]
    priorities: Vec<String>,
}

impl Options {
    /// Returns the files of this node and of the CA, for the caller to install in `into`, and the path of the socket.
    /// The list is empty if an earlier run has installed them.
    pub(super) fn draft(&self, into: &Path) -> Result<(Vec<SharedFile>, PathBuf)> {
        if into.join(CONFIG).exists() {
            return Ok((Vec::new(), self.resume(into)?));
        }
        install::refuse_existing(into)?;
        ensure!(
            !into.join("ca/ca.key").exists(),
            "{} holds the CA of another cluster. Move it away first",
            escape::path(into.join("ca"))
        );
        if let Some(profile) = &self.profile {
            profile.note_ambiguity();
        }
        let nodes = self.nodes()?;
        let vip = self.vip()?;
        let own = parse::nodes(&nodes)?.into_iter().find(|node| is_local(node.address));
        let own = own.context("--node: expected this server's address among the three; got none that it has")?;
        if vip.is_none() {
            self.ensure_phones_use_another(own.address)?;
        }
        // Let `holdfast init` generate the CA and this node's files in a temporary directory, and read them back.
        let draft = tempfile::tempdir_in(into).context("creating a temporary directory")?;
        let init = Init {
            cluster: self.cluster.clone(),
            nodes,
            vip,
            out: draft.path().join("cluster"),
            store: self.store.clone(),
            mount: self
                .mount
                .clone()
                .or(self.profile.is_none().then(|| "/srv/holdfast".into())),
            interface: None,
            socket: None,
            log_mib: self.log_mib,
            profile: self.profile.clone(),
            public_address: self.public_address,
            virtual_machines: self.virtual_machines,
            priorities: self.priorities.clone(),
        };
        init.create(|node| *node == own)?;
        let read = |directory: &str, name: &str| fs::read_to_string(init.out.join(directory).join(name));
        let mut all = Vec::new();
        for (directory, name, mode) in [
            ("", "ca/ca.key", 0o600),
            ("", "ca/ca.pem", 0o644),
            (&own.name, "ca.pem", 0o644),
            (&own.name, "node.pem", 0o644),
            (&own.name, "node.key", 0o600),
            (&own.name, WEB_TOKEN, 0o600),
        ] {
            all.push(file(name, mode, read(directory, name)?));
        }
        let listen = SocketAddr::new(any_address(own.address), WEB_PORT).to_string();
        let web = [
            ("web", "listen", &*listen),
            ("web", "cert", "node.pem"),
            ("web", "key", "node.key"),
            ("web", "token_file", WEB_TOKEN),
        ];
        let (text, config) = edit::with_values(
            &into.join(CONFIG),
            &read(&own.name, CONFIG)?,
            if self.web { &web } else { &[] },
        )?;
        let text = self.with_suitable_timers(&config, text)?;
        drop(draft);
        if let Some(vip) = &config.vip {
            ensure!(
                !install::is_in_use(vip.address)?,
                "the VIP {} is in use. If it is the address of a running PBX, pass --no-vip now, and give the address \
                 to `holdfast migrate`",
                vip.address
            );
            if let Some(profile) = &self.profile {
                let placeholders = Placeholders::new(vip.address, &config.mount.path, self.public_address)?;
                let profile = profile.load()?;
                let fill = |text: &str| placeholders.fill(text);
                all.extend(profile.files(&fill));
                if !profile.needs_migration() {
                    all.push(profile.record(&profile.units()?, &fill).to_file());
                }
            }
        }
        // The configuration comes last, because a repeated command takes it as the sign that all files are installed.
        all.push(file(CONFIG, 0o600, text));
        say(&format!(
            "This server is {} ({}) of cluster {}.",
            own.name, own.address, config.cluster.name
        ))?;
        Ok((all, config.socket))
    }

    /// Returns the configuration's `text` with the timers that suit this machine and the PBX, unless an option has
    /// chosen them.
    fn with_suitable_timers(&self, config: &Config, text: String) -> Result<String> {
        if self.virtual_machines || !timers::is_virtual_machine() {
            return Ok(text);
        }
        let profile = self.profile.as_ref().map(Profile::load).transpose()?;
        let timeout = timers::suitable(true, timers::restores_calls(&config.units, profile.as_ref()));
        say(&format!(
            "This is a virtual machine, which a backup may pause. A node is therefore replaced only after {} s of silence. \
             `holdfast config timers` changes that.",
            timeout.as_secs()
        ))?;
        Ok(edit::with_timers(
            &config.file,
            &text,
            &config.timers.with_election_timeout(timeout),
        )?)
    }

    /// Fails if phones use `own`, the node's address, and prints how to add a second address. The phones' address will
    /// become the VIP, so the node needs another one.
    fn ensure_phones_use_another(&self, own: IpAddr) -> Result<()> {
        let parse = |answer: &str| {
            let address = without_prefix(answer).parse::<IpAddr>().ok();
            address.with_context(|| format!("expected an IP address; got {answer:?}"))
        };
        let mut phones = self.phones_use;
        if phones.is_none() && survey::is_used_by_phones(own) {
            say(&format!(
                "A PBX answers at {own}, which is this server's only address. The node's own address cannot become the VIP."
            ))?;
            // A script that names this server's address has made its choice.
            if self.nodes.len() < 3 || question::is_at_terminal() {
                phones = question::ask_for(&format!("Address that phones use [{own}]:"), parse)?.or(Some(own));
            }
        }
        if phones != Some(own) {
            return Ok(());
        }
        let new = question::ask_for(
            "Unused address in the same network, for this server itself:",
            |answer| {
                let new = parse(answer)?;
                ensure!(!install::is_in_use(new)?, "{new} is in use");
                Ok(new.to_string())
            },
        )?;
        let new = new.unwrap_or("NEW_ADDRESS".to_owned());
        say("\nThese commands add that address:")?;
        for line in network_files::commands_to_add(own, &new)? {
            say(&format!("  {}", escape::printable(&line)))?;
        }
        bail!(
            "this server needs an address of its own. Run those commands, log in at {new}, and repeat `holdfast setup` with that \
             as this server's address. If phones will not use {own}, pass --phones-use instead. Nothing was changed"
        )
    }

    /// Checks that the existing configuration matches `--node`, and returns the path of its socket.
    fn resume(&self, into: &Path) -> Result<PathBuf> {
        ensure!(
            left::state(&into.join(CONFIG)).is_none(),
            "this server has left its cluster. To begin again, see \"Uninstall\" in docs/install.md"
        );
        let config = holdfast_config::load(&into.join(CONFIG))?;
        let name = escape::path(&config.file);
        let is_known =
            |node: &holdfast_config::Node| config.cluster.nodes.iter().any(|known| known.address == node.address);
        ensure!(
            parse::nodes(&named(&self.nodes))?.iter().all(is_known),
            "{name} has other nodes than --node. To begin again, see \"Uninstall\" in docs/install.md"
        );
        say(&format!(
            "Continuing with {name}. Options do not change an existing configuration."
        ))?;
        Ok(config.socket)
    }

    /// Returns the three nodes as `holdfast init` takes them.
    fn nodes(&self) -> Result<Vec<String>> {
        let mut nodes = self.nodes.clone();
        ensure!(
            nodes.len() <= 3,
            "--node: expected two or three servers; got {}",
            nodes.len()
        );
        for which in ["second", "third"].iter().skip(nodes.len()) {
            let question = format!("Static address of the {which} server:");
            nodes.push(question::require(&question, "--node", |answer| {
                parse_answer(answer, &nodes, false)
            })?);
        }
        if nodes.len() == 2 {
            let own = match own_address(parse::nodes(&named(&nodes))?[0].control()) {
                Some(address) => address.to_string(),
                None => {
                    let offer = addresses::offer(&addresses::own());
                    let question = format!("Static address of this server, not the one that phones use{offer}:");
                    question::require(&question, "--node", |answer| parse_answer(answer, &nodes, true))?
                }
            };
            nodes.insert(0, own);
        }
        // Host names are used only in an interactive setup, because scripts and --priority rely on the default names.
        let is_free_to_name = self.nodes.is_empty() && self.priorities.is_empty() && question::is_at_terminal();
        if is_free_to_name && let Some(renamed) = with_host_names(&nodes) {
            return Ok(renamed);
        }
        Ok(named(&nodes))
    }

    /// Returns the VIP as `holdfast init` takes it, and asks if no option decides. With a profile, an answer is
    /// required.
    fn vip(&self) -> Result<Option<String>> {
        const QUESTION: &str = "Unused address for the VIP, such as 10.0.0.130/24";
        let parse = |answer: &str| {
            let (address, prefix) = parse::vip_here(answer, answer.contains(':'))?;
            let is_name = without_prefix(answer).parse::<IpAddr>().is_err();
            // A name is resolved later, in the family of the nodes' addresses.
            Ok(if is_name {
                answer.to_owned()
            } else {
                format!("{address}/{prefix}")
            })
        };
        match self.profile {
            _ if self.no_vip || self.vip.is_some() => Ok(self.vip.clone()),
            Some(_) => question::require(&format!("{QUESTION}:"), "--vip", parse).map(Some),
            None => question::ask_for(&format!("{QUESTION} (leave it empty if the PBX already runs):"), parse),
        }
    }
}

fn without_prefix(answer: &str) -> &str {
    answer.split_once('/').map_or(answer, |(address, _)| address)
}

/// Checks the answer that names a server. It may have a prefix length, as `ip address` shows it.
fn parse_answer(answer: &str, earlier: &[String], is_this_server: bool) -> Result<String> {
    let text = without_prefix(answer).to_owned();
    let node = parse::nodes(&named(std::slice::from_ref(&text)));
    let node = node.map_err(|error| match text.contains('=') || is_host_name(&text) {
        true => anyhow::Error::from(error),
        false => anyhow::anyhow!("expected an address such as 10.0.0.132, or NAME=ADDRESS; got {answer:?}"),
    })?;
    let address = node[0].address;
    ensure!(
        parse::nodes(&named(earlier))?
            .iter()
            .all(|other| other.control() != node[0].control()),
        "{address} is the address of another of the three servers"
    );
    ensure!(
        !is_this_server || is_local(address),
        "this server does not have {address}"
    );
    Ok(text)
}

/// Names each server after its host. Returns `None` if that would give an invalid name, or two equal ones.
fn with_host_names(nodes: &[String]) -> Option<Vec<String>> {
    let mut parsed = parse::nodes(&named(nodes)).ok()?;
    for (node, text) in parsed.iter_mut().zip(nodes).filter(|(_, text)| !text.contains('=')) {
        let typed = text.split(['.', ':']).next().filter(|_| is_host_name(text));
        if let Some(name) = typed
            .map(str::to_ascii_lowercase)
            .or_else(|| addresses::host_name(node.address))
        {
            node.name = name;
        }
    }
    let is_valid = |name: &str| {
        name.len() <= 32
            && name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    let names: BTreeSet<_> = parsed
        .iter()
        .map(|node| node.name.as_str())
        .filter(|name| is_valid(name))
        .collect();
    let rename = |(node, text): (&holdfast_config::Node, &String)| {
        format!("{}={}", node.name, text.rsplit('=').next().unwrap_or(text))
    };
    (names.len() == nodes.len()).then(|| parsed.iter().zip(nodes).map(rename).collect())
}

fn is_host_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic()) && text.matches(':').count() < 2
}

/// Turns each `ADDRESS` into `NAME=ADDRESS`, with the default name for its position: n1, n2 or n3.
fn named(nodes: &[String]) -> Vec<String> {
    let name = |(number, node): (u8, &String)| {
        if node.contains('=') {
            node.clone()
        } else {
            format!("n{number}={node}")
        }
    };
    (1..).zip(nodes).map(name).collect()
}

/// Returns the source address that this server uses to reach `peer`, without sending anything. It returns `None` if
/// that interface has a second address: either could be the PBX's, so the operator must choose.
fn own_address(peer: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((any_address(peer.ip()), 0)).ok()?;
    let own = socket.connect(peer).and_then(|()| socket.local_addr()).ok()?.ip();
    survey::is_only_address(own).then_some(own)
}
