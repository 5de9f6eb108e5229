//! `holdfast node certify`: creates a new key and certificate. They replace those of this node, or go into a directory
//! for another node.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::Args;
use holdfast_cluster::terminal::output::print;
use holdfast_config::{Config, atomic_file, tls_files};
use holdfast_system::clock::Clock;

use super::change::Here;
use crate::authority::{Authority, Pair, addresses_of};
use crate::commands::init::directories::file;

#[derive(Args)]
pub struct Certify {
    /// The directory `ca` from `holdfast setup` or `holdfast init`, with ca.pem and ca.key
    #[arg(long, value_name = "DIR")]
    ca: PathBuf,
    /// Create the files for this other node, in --out
    #[arg(long, value_name = "NAME", requires = "out")]
    node: Option<String>,
    /// Write node.pem and node.key into this directory instead of replacing this node's files
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    #[command(flatten)]
    here: Here,
}

impl Certify {
    #[expect(
        clippy::disallowed_methods,
        reason = "it is in the configuration or the installation"
    )]
    pub fn run(self) -> anyhow::Result<()> {
        let config = self.here.config()?;
        let now = Clock::read().now_unix_ms;
        let own = &config.cluster.nodes[config.this].name;
        let node = self.node.as_ref().unwrap_or(own);
        if !config.cluster.nodes.iter().any(|known| known.name == *node) {
            let names: Vec<&str> = config.cluster.nodes.iter().map(|known| known.name.as_str()).collect();
            bail!("--node: expected one of {}; got {node:?}", names.join(", "));
        }
        let pair = certify_trusted(&Authority::load(&self.ca, now)?, &self.ca, &config, node)?;
        let Some(out) = &self.out else {
            install(&config.tls.cert, &config.tls.key, &pair)?;
            print(&format!(
                "{node} has a new certificate in {}. A running daemon uses it within a second, without a restart or an interruption.\n",
                config.tls.cert.display()
            ))?;
            return Ok(());
        };
        std::fs::create_dir_all(out).with_context(|| format!("creating {}", out.display()))?;
        file(&out.join("node.key"), 0o600, &pair.key)?;
        file(&out.join("node.pem"), 0o644, &pair.certificate)?;
        print(&format!(
            "The key and the certificate for {node} are in {}. Copy them over the files that its [tls] table names, the key first. \
             Its daemon uses them within a second, without a restart.\n",
            out.display()
        ))?;
        Ok(())
    }
}

/// Creates a node's key and certificate, and fails if the cluster would not accept them. `ca` is the directory of the
/// `authority`.
pub(super) fn certify_trusted(authority: &Authority, ca: &Path, config: &Config, node: &str) -> anyhow::Result<Pair> {
    let pair = authority.certify(node, &addresses_of(config, node))?;
    if let Some(why) = tls_files::refusal(&config.tls.ca, &pair.certificate, node, Clock::read().now_unix_ms) {
        bail!(
            "the CA in {} is not trusted by {} ({why}); name this cluster's CA with --ca",
            ca.display(),
            config.tls.ca.display()
        );
    }
    Ok(pair)
}

/// Replaces this node's key and certificate. Both are written before either is renamed into place. If the daemon reads
/// them between the two renames, it finds that they do not match and tries again.
fn install(cert: &Path, key: &Path, pair: &Pair) -> anyhow::Result<()> {
    atomic_file::write_all(&[
        (key, pair.key.as_bytes(), 0o600),
        (cert, pair.certificate.as_bytes(), 0o644),
    ])
    .with_context(|| format!("replacing {} and {}", key.display(), cert.display()))
}
