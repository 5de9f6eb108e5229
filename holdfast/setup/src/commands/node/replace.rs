//! `holdfast node replace`: creates the key and certificate for a new machine, gives the cluster its address, and
//! prints the token for `holdfast join`.
//!
//! The node's key stays on this node, in an *invitation*. The token holds a temporary certificate, with which the new
//! machine fetches that key (see `redeem`).

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use holdfast_cluster::commands::outcome::parse_timeout;
use holdfast_cluster::node::invitation::{Invitation, token_name};
use holdfast_cluster::terminal::output::print;
use holdfast_proto::control::JoinToken;
use holdfast_proto::control::change_request::Change;
use holdfast_replicator::runtime::net::key_fingerprint;
use holdfast_system::clock::Clock;

use super::certify::certify_trusted;
use super::change::{Here, change, describe_adoption, find, member_at};
use super::{pem, token};
use crate::authority::{Authority, Pair};
use crate::commands::init::directories;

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
    /// How long the token is valid
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_timeout)]
    expires: Duration,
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
        // Check that the cluster would accept the new certificate, before anything is changed.
        let pair = certify_trusted(&authority, &self.ca, &config, &self.node)?;
        // The token carries every CA that the nodes trust. There are several while the cluster changes from one CA to
        // the next.
        let trusted = holdfast_config::text::read_pem(&config.tls.ca);
        let trusted = trusted.with_context(|| format!("reading {}", config.tls.ca.display()))?;
        // Create the output file before the membership changes. If it could not be created afterwards, the token would
        // be lost.
        let out = self
            .out
            .as_deref()
            .map(|path| directories::create(path, 0o600))
            .transpose()?;
        let answer = change(&config, member, Change::Replace);
        if let (Err(_), Some(file)) = (&answer, &self.out) {
            // Remove the file, which is still empty. If that fails too, the first error is the one to report.
            let _ = std::fs::remove_file(file);
        }
        let answer = answer?;
        let new_member = find(&answer, &self.node)?.clone();
        let members = answer.members.iter().flat_map(|members| &members.nodes);
        // The token's `doors` are the nodes that the new machine may ask for the configuration.
        let peers = members.filter(|member| member.name != self.node && !member.removed);
        let mut token = JoinToken {
            cluster: config.cluster.name.clone(),
            node: self.node.clone(),
            ca: pem::certificates(&trusted)?,
            doors: peers.cloned().collect(),
            address: new_member.address.clone(),
            revision: answer.members.as_ref().map_or(0, |members| members.revision),
            ..JoinToken::default()
        };
        let own = &config.cluster.nodes[config.this].name;
        let lifetime_ms = u64::try_from(self.expires.as_millis()).unwrap_or(u64::MAX);
        token.issuer = own.clone();
        token.expires_unix_ms = now.saturating_add(lifetime_ms);
        let invited = authority.certify_token(&token_name(&self.node), self.expires)?;
        invite(&config.file, &token, &invited, pair)?;
        let validity = validity(&token, answer.knows_old_key());
        token.certificate = pem::certificate(&invited.certificate)?;
        token.key = pem::key(&invited.key)?;
        let token = token::encode(&token);
        let node = &self.node;
        let address = &new_member.address;
        print(&format!(
            "{node} will be a new machine at {address}.\n{}\n\n",
            describe_adoption(&answer)
        ))?;
        let how = match self.out.as_deref().zip(out) {
            Some((path, file)) => {
                directories::fill(&file, path, &format!("{token}\n"))?;
                format!("holdfast join --file {}", path.display())
            }
            // The token is pasted, not passed as an argument. An argument would be visible to all users in the process
            // list, and be kept in the shell's history and in sudo's log.
            None => format!("holdfast join --file -\n\nThen paste this token:\n\n{token}"),
        };
        print(&format!(
            "Prepare the new machine: give it the address {address}, install holdfast, and Docker or the same PBX packages\n\
             as on the other nodes, and leave {} empty. Then run as root:\n\n{how}\n\n\
             Keep the token secret. {validity}\n`holdfast status` shows the resync.\n",
            config.mount.path.display()
        ))?;
        Ok(())
    }
}

/// Leaves the node's key next to this node's configuration, where the daemon hands it to the holder of the token.
fn invite(config_file: &Path, token: &JoinToken, invited: &Pair, node: Pair) -> anyhow::Result<()> {
    let fingerprint = |pair: &Pair| {
        key_fingerprint(&pem::certificate(&pair.certificate)?.into()).context("reading a new certificate")
    };
    let invitation = Invitation {
        token: fingerprint(invited)?,
        expires_unix_ms: token.expires_unix_ms,
        revision: token.revision,
        fingerprint: fingerprint(&node)?,
        certificate: node.certificate,
        key: node.key,
        machine: None,
    };
    let directory = config_file.parent().unwrap_or(Path::new("."));
    let written = invitation.write(directory, &token.node);
    written.with_context(|| format!("saving the new key in {}; repeat the command", directory.display()))
}

/// Returns the sentences that tell the operator how long the token is valid, and what becomes of the old machine's key.
fn validity(token: &JoinToken, knows_old_key: bool) -> String {
    let old_key = match knows_old_key {
        true => "The old machine's key stops working once the new one runs.",
        false => "No node has recorded the old machine's key, so it cannot be retired: wipe that machine.",
    };
    format!(
        "It admits one machine until {}, while {} runs.\n{old_key}",
        Clock::read().at(token.expires_unix_ms),
        token.issuer
    )
}
