//! `holdfast join`: turns this machine into a running node, from a token.
//!
//! There are two kinds of token. One from `holdfast setup` (`Token`) enrols a node in a new cluster, and one from
//! `holdfast node replace` (`JoinToken`) replaces a failed node. Until the cluster has accepted the token and sent its
//! configuration, the only file that is written is `join.key`.

use std::io::{BufRead, ErrorKind, Read as _};
use std::net::{IpAddr, TcpListener};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use holdfast_cluster::client::block_on;
use holdfast_cluster::procedure::{Context, Flags};
use holdfast_cluster::server::files::{self, file};
use holdfast_cluster::terminal::output::{complain, say};
use holdfast_cluster::terminal::question;
use holdfast_config::Config;
use holdfast_config::edit::{self, Elsewhere};
use holdfast_config::limits::FILE_BYTES_MAX;
use holdfast_config::text::{check_form, read_pem};
use holdfast_proto::control::{Configuration, JoinToken, SharedFile};
use holdfast_replicator::runtime::member_file;

use super::redeem::{self, Identity};
use super::token;
use crate::enrolment::{self, Token};
use crate::install;
use crate::procedures::join;
use crate::server::preflight::network::is_local;

#[derive(Args)]
pub struct Join {
    /// The token that `holdfast setup` or `holdfast node replace` printed on another node
    #[arg(required_unless_present = "file")]
    token: Option<String>,
    /// Read the token from this file, which may be the saved output of that command; - is standard input
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    file: Option<PathBuf>,
    /// The directory for the configuration and the keys
    #[arg(long, value_name = "DIR", default_value = "/etc/holdfast")]
    into: PathBuf,
    /// The directory of this node's replica [default: as on the other nodes]
    #[arg(long, value_name = "PATH")]
    store: Option<String>,
    /// The mount point [default: as on the other nodes]
    #[arg(long, value_name = "PATH")]
    mount: Option<String>,
    /// The daemon's socket [default: as on the other nodes]
    #[arg(long, value_name = "PATH")]
    socket: Option<String>,
    /// Open Holdfast's ports to the other nodes in firewalld or ufw, without asking
    #[arg(long)]
    open_ports: bool,
    /// Do not start the services
    #[arg(long)]
    no_start: bool,
}

impl Join {
    pub fn run(self) -> anyhow::Result<()> {
        let text = self.text()?;
        let into = std::path::absolute(&self.into).with_context(|| self.into.display().to_string())?;
        match Token::find(&text) {
            Some(token) => self.enrol(&token?, &into),
            None => self.replace(&token::decode(&text)?, &into),
        }
    }

    /// Joins a new cluster. The node's key is kept in `join.key` until the node has started, so that the command can be
    /// repeated after an interruption.
    #[expect(
        clippy::disallowed_methods,
        reason = "it is in the configuration or the installation"
    )]
    fn enrol(&self, token: &Token, into: &Path) -> anyhow::Result<()> {
        ensure!(
            is_local(token.node),
            "this token is for the server with the address {}. Use the line that `holdfast setup` printed for this one",
            token.node
        );
        let _lock = install::lock(into)?;
        let key_file = into.join(join::KEY_FILE);
        // If the token's CA is installed already, an earlier run got that far. It was interrupted if `join.key` still
        // exists.
        if read_pem(&into.join("ca.pem")).is_ok_and(|ca| token.pins(&ca)) {
            ensure!(
                key_file.exists(),
                "this machine has used its token and is a node already; see `holdfast status`"
            );
        } else {
            install::refuse_existing(into)?;
        }
        let mut with_backups = false;
        // The configuration is written last, so if it exists, an earlier run has written all files.
        let config = if into.join(install::CONFIG).exists() {
            install::write(into, &[], |config| install::check_machine(config, &say))?
        } else {
            let key = kept_key(into)?;
            let (ca, answer) = block_on(enrolment::enrol(token, &key))?;
            with_backups = answer
                .configuration
                .as_ref()
                .is_some_and(|configuration| configuration.backup_timer);
            let identity = [ca, answer.certificate, key];
            let (all, _) = self.files(into, &answer.node, identity, answer.configuration.unwrap_or_default())?;
            install::write(into, &all, |config| install::check_machine(config, &say))?
        };
        self.start(&config, with_backups)?;
        std::fs::remove_file(key_file).context("removing join.key")?;
        Ok(say(
            "This node has joined. `holdfast setup` continues on the first server.",
        )?)
    }

    /// Takes the place of a failed node. A secret is kept in `join.key` until the node has started, so that this
    /// machine can repeat the command with the same token.
    #[expect(
        clippy::disallowed_methods,
        reason = "it is in the configuration or the installation"
    )]
    fn replace(&self, token: &JoinToken, into: &Path) -> anyhow::Result<()> {
        let _lock = install::lock(into)?;
        let key_file = into.join(join::KEY_FILE);
        let [ca, ..] = redeem::identity(token);
        let is_repeated = key_file.exists() && read_pem(&into.join("ca.pem")).is_ok_and(|known| known == ca);
        if !is_repeated {
            install::refuse_existing(into)?;
        }
        let own: IpAddr = token
            .address
            .parse()
            .context("the token has no valid address for this machine")?;
        ensure_address_is_local(&token.node, own)?;
        // Store the secret before the token is redeemed with it.
        let was_begun = key_file.exists();
        let secret = kept_key(into)?;
        let identity = match into.join(install::CONFIG).exists() {
            true => Ok(installed_identity(into)?),
            false => block_on(redeem::redeem(token, own, &secret)),
        };
        // The cluster has refused the token, so the secret that this run has created is of no use.
        if !was_begun && identity.as_ref().is_err_and(|error| error.is::<redeem::Refused>()) {
            std::fs::remove_file(&key_file).context("removing join.key")?;
        }
        let identity = identity?;
        let theirs = block_on(redeem::configuration(token, own, &identity))?;
        let with_backups = theirs.backup_timer;
        let file = into.join(install::CONFIG);
        let (all, config) = match file.exists() {
            true => (Vec::new(), holdfast_config::load_without_keys(&file)?),
            false => self.replacement_files(into, token, identity, theirs)?,
        };
        let mut job = join::Job::new(&token.node, all);
        job.with_backups = with_backups;
        job.no_start = self.no_start;
        let yes = self.open_ports;
        let context = Context::new(&file, &config.socket, Flags { dry_run: false, yes })?;
        job.run(&context.undo_on_interrupt(join::NAME))?;
        Ok(say(
            "The resync begins automatically; `holdfast wait --timeout 8h` returns when the cluster is healthy.",
        )?)
    }

    /// Returns what `files` returns, and the member file. It fails if the node's address has changed since the token
    /// was created.
    fn replacement_files(
        &self,
        into: &Path,
        token: &JoinToken,
        identity: Identity,
        theirs: Configuration,
    ) -> anyhow::Result<(Vec<SharedFile>, Config)> {
        let (mut all, config) = self.files(into, &token.node, identity, theirs)?;
        let node = &token.node;
        let own = &token.address;
        let found = config.cluster.nodes[config.this].address;
        ensure!(
            own.parse() == Ok(found),
            "{node} was moved to {found} after this token for {own} was created. Use the token from the latest `holdfast node replace {node}`"
        );
        // The member file records that the cluster has data, so that this node does not help to create an empty file
        // system.
        let member = file(member_file::NAME, 0o644, member_file::contents(&config.cluster.id));
        all.insert(0, member);
        Ok((all, config))
    }

    /// Returns this node's files and its parsed configuration, derived from those of another node. The configuration is
    /// last in the list, so that it exists on disk only once all other files do.
    fn files(
        &self,
        into: &Path,
        node: &str,
        [ca, certificate, key]: Identity,
        theirs: Configuration,
    ) -> anyhow::Result<(Vec<SharedFile>, Config)> {
        let (text, config) = edit::for_node(&theirs.text, node, &into.join(install::CONFIG), &self.elsewhere())?;
        ensure_store_is_empty(&config.store.path)?;
        let mut all = vec![
            file("ca.pem", 0o644, ca),
            file("node.pem", 0o644, certificate),
            file("node.key", 0o600, key),
        ];
        all.extend(theirs.files);
        all.push(file(install::CONFIG, 0o600, text));
        Ok((all, config))
    }

    /// Returns the paths in which this node differs from the others.
    fn elsewhere(&self) -> Elsewhere {
        Elsewhere {
            store: self.store.clone(),
            mount: self.mount.clone(),
            socket: self.socket.clone(),
        }
    }

    /// Returns the text that contains the token, from the argument, a file or standard input.
    fn text(&self) -> anyhow::Result<String> {
        let Some(file) = &self.file else {
            return Ok(self.token.clone().unwrap_or_default());
        };
        let read = if file == Path::new("-") {
            if question::is_at_terminal() {
                complain("Paste the token:");
            }
            read_pasted_token(&mut std::io::stdin().lock())
        } else {
            holdfast_config::text::read(file)
        };
        read.with_context(|| format!("reading the token from {}", file.display()))
    }

    fn start(&self, config: &Config, with_backups: bool) -> anyhow::Result<()> {
        let node = &config.cluster.nodes[config.this].name;
        let cluster = &config.cluster.name;
        say(&format!(
            "{node} of cluster {cluster}: the configuration is in {}",
            self.into.display()
        ))?;
        install::offer_ports(config, |prompt| Ok(self.open_ports || question::confirm(prompt)?), &say)?;
        install::start(config, with_backups, self.no_start, &say)
    }
}

/// Returns the key in `join.key`. It writes a new one first, unless an earlier run has done so.
fn kept_key(into: &Path) -> anyhow::Result<String> {
    files::install(into, &[file(join::KEY_FILE, 0o600, enrolment::new_key()?)])?;
    read_pem(&into.join(join::KEY_FILE)).context("reading join.key")
}

/// Reads the identity that an interrupted `join` has written.
fn installed_identity(into: &Path) -> anyhow::Result<Identity> {
    let read = |name| read_pem(&into.join(name)).with_context(|| format!("reading {name} in {}", into.display()));
    Ok([read("ca.pem")?, read("node.pem")?, read("node.key")?])
}

/// Fails unless this machine has the address. It tries to bind it, as the daemon will.
fn ensure_address_is_local(node: &str, address: IpAddr) -> anyhow::Result<()> {
    match TcpListener::bind((address, 0)) {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == ErrorKind::AddrNotAvailable => bail!(
            "this machine does not have the address {address}, which the cluster expects for {node}. Configure that address, or create a new token with `holdfast node replace {node} --addr`"
        ),
        Err(error) => Err(error).with_context(|| format!("binding {address}")),
    }
}

/// Fails unless the store's directory is missing or empty. An existing store is neither overwritten nor taken for this
/// node's.
fn ensure_store_is_empty(store: &Path) -> anyhow::Result<()> {
    let entries = match std::fs::read_dir(store) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries.with_context(|| format!("reading the store's directory {}", store.display()))?,
    };
    for entry in entries {
        let name = entry.with_context(|| store.display().to_string())?.file_name();
        ensure!(
            name == "lost+found",
            "the store's directory {} is not empty (it contains {:?}). A new node needs an empty one, so move the contents away first",
            store.display(),
            name
        );
    }
    Ok(())
}

/// Reads until the token is complete, so that the operator does not have to end the input. A blank line ends an
/// incomplete token, and two blank lines end input that has none.
fn read_pasted_token(from: &mut impl BufRead) -> std::io::Result<String> {
    let mut from = from.take(FILE_BYTES_MAX as u64);
    let mut decoder = encoding_rs::UTF_8.new_decoder();
    let mut token = String::new();
    let mut blank_lines = 0;
    let mut has_text = false;
    while token.lines().count() < token::LINES_MAX && token::decode(&token).is_err() {
        let mut bytes = Vec::new();
        if from.read_until(b'\n', &mut bytes)? == 0 {
            break;
        }
        let mut line = String::with_capacity(decoder.max_utf8_buffer_length(bytes.len()).unwrap_or(0));
        // The capacity suffices for all bytes, and the token's checksum detects any that cannot be decoded.
        let _ = decoder.decode_to_string(&bytes, &mut line, false);
        check_form(&line)?;
        // A token from `holdfast setup` is complete in one line.
        if token.is_empty() && Token::find(&line).is_some() {
            return Ok(line);
        }
        let is_blank = line.trim().is_empty();
        has_text |= !is_blank;
        blank_lines = if is_blank && has_text { blank_lines + 1 } else { 0 };
        let blank_lines_max = if token.is_empty() { 1 } else { 0 };
        if blank_lines > blank_lines_max {
            break;
        }
        if !token.is_empty() || line.contains(token::HEAD) {
            token += &line;
        }
    }
    Ok(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pasted_input_ends_with_the_token_or_a_blank_line() {
        let whole = token::encode(&JoinToken {
            node: "n2".into(),
            key: vec![7; 200],
            ..JoinToken::default()
        });
        let saved = format!(
            "n2 will be new.\n\nPaste this:\n\n{}\n{}\nKeep it secret.\n",
            &whole[..60],
            &whole[60..]
        );
        let mut from = saved.as_bytes();
        assert_eq!(
            token::decode(&read_pasted_token(&mut from).unwrap()).unwrap().node,
            "n2"
        );
        assert_eq!(from, b"Keep it secret.\n");
        let utf16: Vec<u8> = format!("\u{feff}{saved}")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        assert_eq!(
            token::decode(&read_pasted_token(&mut &utf16[..]).unwrap())
                .unwrap()
                .node,
            "n2"
        );
        let mut from = "holdfast-join-1.abc\n\nmore\n".as_bytes();
        assert_eq!(read_pasted_token(&mut from).unwrap().trim(), "holdfast-join-1.abc");
        assert_eq!(from, b"more\n");
    }
}
