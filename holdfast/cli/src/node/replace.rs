//! `holdfast node replace`: makes the new machine's identity, tells the cluster where it will be, prints the token.

use std::path::PathBuf;

use anyhow::{Context as _, bail};
use clap::Args;
use holdfast_config::tls_files;
use holdfast_proto::control::JoinToken;
use holdfast_proto::control::change_request::Change;

use super::change::{Here, change, find, member_at, who};
use super::{pem, token};
use crate::authority::{Authority, addresses_of};
use crate::clock::Clock;
use crate::init::folders;
use crate::output::print;

#[derive(Args)]
pub struct Replace {
    /// The name of the failed node, which the new machine takes over
    node: String,
    /// The new machine's static address, if it differs from the old one. PORT is the replication port, and the next
    /// port is the control port
    #[arg(long, value_name = "ADDR[:PORT]")]
    addr: Option<String>,
    /// The directory `ca` from `holdfast setup` or `holdfast init`, with ca.pem and ca.key
    #[arg(long, value_name = "DIR")]
    ca: PathBuf,
    /// Write the token into this file instead of showing it
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    here: Here,
}

impl Replace {
    #[expect(
        clippy::disallowed_methods,
        reason = "it is in the configuration or the installation"
    )]
    pub fn run(self) -> anyhow::Result<()> {
        let mut config = self.here.config()?;
        let now = Clock::read().now_unix_ms;
        let authority = Authority::load(&self.ca, now)?;
        let member = member_at(&config, &self.node, self.addr.as_deref())?;
        for node in config.cluster.nodes.iter_mut().filter(|node| node.name == self.node) {
            node.address = member.address.parse().unwrap_or(node.address);
        }
        let pair = authority.certify_at(&self.node, &addresses_of(&config, &self.node))?;
        // Before anything is changed.
        if let Some(why) = tls_files::refusal(&config.tls.ca, &pair.certificate, &self.node, now) {
            bail!(
                "the CA in {} is not trusted by {} ({why}); name this cluster's CA with --ca",
                self.ca.display(),
                config.tls.ca.display()
            );
        }
        // What the nodes trust, which is more than one authority while they change from one to the next.
        let trusted = holdfast_config::text::read_pem(&config.tls.ca);
        let trusted = trusted.with_context(|| format!("reading {}", config.tls.ca.display()))?;
        // What can't be written down would be lost.
        let out = self
            .out
            .as_deref()
            .map(|path| folders::create(path, 0o600))
            .transpose()?;
        let answer = change(&config, member, Change::Replace);
        if let (Err(_), Some(file)) = (&answer, &self.out) {
            // Empty; the error that led here is the one to report.
            let _ = std::fs::remove_file(file);
        }
        let answer = answer?;
        let there = find(&answer, &self.node)?.clone();
        let members = answer.members.iter().flat_map(|members| &members.nodes);
        let doors = members.filter(|member| member.name != self.node && !member.removed);
        let token = token::encode(&JoinToken {
            cluster: config.cluster.name.clone(),
            node: self.node.clone(),
            ca: pem::certificates(&trusted)?,
            certificate: pem::certificate(&pair.certificate)?,
            key: pem::key(&pair.key)?,
            doors: doors.cloned().collect(),
            address: there.address.clone(),
            revision: answer.members.as_ref().map_or(0, |members| members.revision),
        });
        let (node, address) = (&self.node, &there.address);
        print(&format!(
            "{node} will be a new machine at {address}.\n{}\n\n",
            who(&answer)
        ))?;
        let how = match self.out.as_deref().zip(out) {
            Some((path, file)) => {
                folders::fill(&file, path, &format!("{token}\n"))?;
                format!("holdfast join --file {}", path.display())
            }
            // As an argument it would be seen by all in the list of processes, and kept in the shell's history and sudo's log.
            None => format!("holdfast join --file -\n\nThen paste this token:\n\n{token}"),
        };
        print(&format!(
            "Prepare the new machine: give it the address {address}, install holdfast, and Docker or the same PBX packages\n\
             as on the other nodes, and leave {} empty. Then run as root:\n\n{how}\n\n\
             Keep the token secret, because it contains the private key of {node}. `holdfast status` shows the resync.\n",
            config.mount.path.display()
        ))?;
        Ok(())
    }
}
