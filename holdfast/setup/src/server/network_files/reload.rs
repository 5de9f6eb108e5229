//! Makes the running network manager forget a VIP that has left its files. It would otherwise add the VIP again whenever
//! the link comes back.
//!
//! A reload takes the addresses away that are in no file, including the agent's VIP. It may reset the links of a bond.
//! systemd-networkd also gives a DHCP lease up, and the server has no address until DHCP answers again. Where that rules
//! a reload out, status reports the VIP until the next boot.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use holdfast_cluster::server::{output, run, services};
use holdfast_system::escape;
use holdfast_system::safe_path::RootedPath;

use super::edit::Format;
use super::{assigning, is_leased, text_of};
use crate::server::preflight::network::interface_with;

/// This file exists from the edit of a network file until its reload. A boot empties /run, and so ends it too.
fn marker(vip: IpAddr) -> PathBuf {
    format!("/run/holdfast/not-reloaded-{vip}").into()
}

/// Returns true if the network manager still has a VIP that has left its files.
pub(crate) fn is_remembered(vip: IpAddr) -> bool {
    marker(vip).exists()
}

pub(super) fn set_remembered(vip: IpAddr, is_so: bool) -> Result<()> {
    let file = marker(vip);
    if is_so {
        services::write_file(&file, "", 0o644)?;
    } else if file.exists() {
        let removed = RootedPath::entry(&file).and_then(|file| file.remove_file());
        removed.with_context(|| format!("removing {}", escape::path(&file)))?;
    }
    Ok(())
}

/// The running program that has configured an interface from its files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Manager {
    Networkd,
    NetworkManager { interface: String },
}

impl Manager {
    /// Returns the manager of the interface that has this address. ifupdown is none, because it remembers nothing.
    pub(super) fn of(address: IpAddr) -> Option<Self> {
        let interface = interface_with(address).ok()??.name;
        let index = text_of(format!("/sys/class/net/{interface}/ifindex"));
        if text_of(format!("/run/systemd/netif/links/{}", index.trim())).contains("NETWORK_FILE=") {
            return Some(Self::Networkd);
        }
        let connection = output(&[
            "nmcli",
            "--get-values",
            "GENERAL.CONNECTION",
            "device",
            "show",
            &interface,
        ])
        .ok()?;
        (!connection.trim().is_empty()).then_some(Self::NetworkManager { interface })
    }

    /// Returns true if a reload leaves this address in place.
    pub(super) fn keeps(&self, address: IpAddr) -> bool {
        let is_in_file = assigning(address).iter().any(|(format, _)| *format != Format::Ifupdown);
        (is_in_file && !is_leased(address)) || Self::of(address).as_ref() != Some(self)
    }

    /// Puts an edited file of this format into effect.
    pub(super) fn reload(&self, format: Format) -> Result<()> {
        if format == Format::Netplan {
            run(&["netplan", "generate"])?;
        }
        match self {
            Self::Networkd => run(&["networkctl", "reload"]),
            Self::NetworkManager { interface } => {
                run(&["nmcli", "connection", "reload"])?;
                run(&["nmcli", "device", "reapply", interface])
            }
        }
    }
}
