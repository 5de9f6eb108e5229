//! Reads the server's own settings that affect callers, such as its time zone, networks, routes and limits on open
//! files. The daemon compares them between the nodes.

mod networks;
mod routes;
mod time_zone;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_config::{Config, Vip, VipAddress};
use holdfast_health::status::parity::{Names, OpenFiles, Settings};
use holdfast_system::interfaces;
use tokio::task::spawn_blocking;

use crate::pbx::units::{Binds, Systemd, certbot};

/// The service whose limits a container inherits, unless its compose file or Docker's settings give it others.
const CONTAINERD: &str = "containerd.service";

#[derive(Clone)]
pub(crate) struct Server {
    own_address: IpAddr,
    node_addresses: Vec<IpAddr>,
    vips: Vec<VipAddress>,
    /// The paths in the units' `requires`.
    required: Vec<PathBuf>,
    /// The result of the last reading. A setting that cannot be read at the moment keeps its value from here.
    last: Settings,
}

impl Server {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            own_address: config.cluster.nodes[config.this].address,
            node_addresses: config.cluster.nodes.iter().map(|node| node.address).collect(),
            vips: config.vip.iter().flat_map(Vip::addresses).collect(),
            required: Vec::new(),
            last: Settings::default(),
        }
    }

    /// Looks for these paths from now on.
    pub(crate) fn require(&mut self, paths: impl Iterator<Item = PathBuf>) {
        self.required = paths.collect();
    }

    /// Reads all settings. `open_files` has the limits of the units, and `None` for each container that inherits its
    /// limit.
    pub(crate) async fn read(
        &mut self,
        binds: &Arc<Binds>,
        open_files: BTreeMap<String, Option<OpenFiles>>,
    ) -> Settings {
        let read_settings = || (time_zone::read(Path::new("/")), interfaces::list(), routes::list());
        if let Ok((zone, links, table)) = spawn_blocking(read_settings).await {
            self.last.zone = zone.or(self.last.zone.take());
            if let Ok(links) = links {
                self.last.networks = Some(networks::for_callers(&links, self.own_address, &self.vips));
                let compared = networks::compared_links(&links, self.own_address, &self.vips);
                let indexes: Vec<u32> = compared.iter().map(|link| link.index).collect();
                self.last.routes = table.map(|table| routes::for_callers(&table, &indexes, &self.node_addresses));
            }
        }
        // Only the active node sees the replicated directories.
        let mut required = self.required.clone();
        required.retain(|path| !binds.contains(path));
        let find_required = move || {
            required
                .iter()
                .map(|path| (path.display().to_string(), path.exists()))
                .collect()
        };
        if let Ok(has_path) = spawn_blocking(find_required).await {
            self.last.has_path = has_path;
        }
        let nodes = self.node_addresses.clone();
        if let Ok(names) = spawn_blocking(move || read_names(&nodes)).await {
            self.last.names = Some(names);
        }
        let mut inherited = None;
        if open_files.values().any(Option::is_none) {
            inherited = Systemd::new(CONTAINERD).open_files().await;
        }
        for (name, limit) in open_files {
            if let Some(limit) = limit.or(inherited) {
                self.last.open_files.insert(name, limit);
            }
        }
        self.last.runs_certbot = certbot::is_replicated(binds) && certbot::has_timer().await;
        self.last.clone()
    }
}

fn read_names(nodes: &[IpAddr]) -> Names {
    let read = |file: &str| String::from_utf8_lossy(&std::fs::read(file).unwrap_or_default()).into_owned();
    let mut resolver = read("/etc/resolv.conf");
    // This address is systemd-resolved, which lists the servers that it asks in a file of its own.
    if resolver.contains("127.0.0.53") {
        resolver = read("/run/systemd/resolve/resolv.conf");
    }
    Names::parse(&read("/etc/hosts"), &resolver, nodes)
}
