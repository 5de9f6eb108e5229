//! `holdfast join`: from a token to a running node. Nothing is written before all is known to be right.

use std::io::{BufRead, ErrorKind, Read as _};
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use holdfast_config::Config;
use holdfast_config::edit::{self, Elsewhere};
use holdfast_config::limits::FILE_BYTES_MAX;
use holdfast_proto::control::control_client::ControlClient;
use holdfast_proto::control::{ConfigurationRequest, JoinToken, Member};
use holdfast_proto::route::Route;

use super::{pem, token};
use crate::error::Error;
use crate::init::folders::file;
use crate::local::block_on;
use crate::output::{complain, print};
use crate::words;

const ANSWER_WITHIN: Duration = Duration::from_secs(5);

#[derive(Args)]
pub struct Join {
    /// The token that `holdfast node replace` printed on another node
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
    /// Do not start the services
    #[arg(long)]
    no_start: bool,
}

/// What is to be in the folder.
struct Files {
    config: String,
    ca: String,
    certificate: String,
    key: String,
}

impl Join {
    pub fn run(self) -> anyhow::Result<()> {
        let token = token::decode(&self.text()?)?;
        let into = std::path::absolute(&self.into).with_context(|| self.into.display().to_string())?;
        for name in ["holdfast.toml", "ca.pem", "node.pem", "node.key"] {
            let path = into.join(name);
            ensure!(
                !path.exists(),
                "{} exists, so this machine is a node already, or was one. Move the contents of {} away first",
                path.display(),
                into.display()
            );
        }
        let own: IpAddr = token
            .address
            .parse()
            .context("the token has no valid address for this machine")?;
        is_here(&token.node, own)?;
        let text = configuration(&token, own)?;
        let (text, config) = edit::for_node(&text, &token.node, &into.join("holdfast.toml"), &self.elsewhere())?;
        let found = config.cluster.nodes[config.this].address;
        ensure!(
            found == own,
            "{} was moved to {found} after this token for {own} was created. Use the token from the latest `holdfast node replace {}`",
            token.node,
            token.node
        );
        is_free(&config.store.path)?;
        let files = Files {
            config: text,
            ca: token.ca.iter().map(|der| pem::of_certificate(der)).collect(),
            certificate: pem::of_certificate(&token.certificate),
            key: pem::of_key(&token.key),
        };
        write(&into, &files)?;
        print(&format!(
            "{} of cluster {}: the configuration is in {}\n",
            token.node,
            config.cluster.name,
            into.display()
        ))?;
        self.start(&config)
    }

    fn elsewhere(&self) -> Elsewhere {
        Elsewhere {
            store: self.store.clone(),
            mount: self.mount.clone(),
            socket: self.socket.clone(),
        }
    }

    fn text(&self) -> anyhow::Result<String> {
        let Some(file) = &self.file else {
            return Ok(self.token.clone().unwrap_or_default());
        };
        let read = if file == Path::new("-") {
            pasted(&mut std::io::stdin().lock())
        } else {
            holdfast_config::text::read(file)
        };
        read.with_context(|| format!("reading the token from {}", file.display()))
    }

    fn start(&self, config: &Config) -> anyhow::Result<()> {
        const START: [&str; 5] = ["systemctl", "enable", "--now", "holdfast", "vip-agent"];
        let words = START.join(" ");
        let by_hand =
            self.no_start || self.into != Path::new("/etc/holdfast") || !Path::new("/run/systemd/system").exists();
        if by_hand {
            let (words, also) = if self.no_start {
                let also = " (also enable vip-agent, which starts the PBX, if the other nodes run it)";
                ("systemctl enable --now holdfast", also)
            } else {
                (words.as_str(), "")
            };
            print(&format!(
                "Next, run `{words}`{also}, or start `holdfast serve --config {}` in another way.\nThe resync begins automatically; `holdfast wait --timeout 8h` returns when the cluster is healthy.\n",
                config.file.display()
            ))?;
            return Ok(());
        }
        complain(&words);
        let status = Command::new(START[0])
            .args(&START[1..])
            .status()
            .context("starting systemctl")?;
        ensure!(
            status.success(),
            "`{words}` failed ({status}); see `journalctl -u holdfast -u vip-agent`. The configuration is installed, so fix the cause and run that command again"
        );
        print(
            "Started. The resync begins automatically; `holdfast wait --timeout 8h` returns when the cluster is healthy.\n",
        )?;
        Ok(())
    }
}

/// From the first of the nodes that answers, as its own.
fn configuration(token: &JoinToken, own: IpAddr) -> anyhow::Result<String> {
    let mut why = Vec::new();
    for door in &token.doors {
        match block_on(async { Ok(ask(token, door, own).await) })? {
            Ok(text) => return Ok(text),
            Err(error) => why.push(format!("{} ({}): {error:#}", door.name, door.address)),
        }
    }
    bail!(
        "cannot fetch the configuration from any node of cluster {}:\n  {}",
        token.cluster,
        why.join("\n  ")
    )
}

async fn ask(token: &JoinToken, door: &Member, own: IpAddr) -> anyhow::Result<String> {
    let ca: String = token.ca.iter().map(|der| pem::of_certificate(der)).collect();
    let (certificate, key) = (pem::of_certificate(&token.certificate), pem::of_key(&token.key));
    let tls = holdfast_config::tls::client(&ca, Some((&certificate, &key)))?;
    let address: IpAddr = door
        .address
        .parse()
        .context("the token has no valid address for this node")?;
    let port = u16::try_from(door.control_port).context("the token has no valid port for this node")?;
    let route = Route {
        tls,
        from: own,
        to: SocketAddr::new(address, port),
        name: door.name.clone(),
    };
    let asked = async {
        let mut client = ControlClient::new(route.connect().await?);
        let answer = client.get_configuration(ConfigurationRequest {}).await;
        let answer = answer.map_err(|status| anyhow::anyhow!(words::refusal(&status)))?;
        let answer = answer.into_inner();
        ensure!(
            answer.revision >= token.revision,
            "it does not know the new node's address yet; try again in a few seconds"
        );
        anyhow::Ok(answer.text)
    };
    tokio::time::timeout(ANSWER_WITHIN, asked)
        .await
        .map_err(|_| anyhow::anyhow!("no answer within {} s", ANSWER_WITHIN.as_secs()))?
}

/// The daemon binds it.
fn is_here(node: &str, address: IpAddr) -> anyhow::Result<()> {
    match TcpListener::bind((address, 0)) {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == ErrorKind::AddrNotAvailable => bail!(
            "this machine does not have the address {address}, which the cluster expects for {node}. Configure that address, or create a new token with `holdfast node replace {node} --addr`"
        ),
        Err(error) => Err(error).with_context(|| format!("binding {address}")),
    }
}

/// A store that is there belongs to somebody: it isn't written over, and not taken for this node's.
fn is_free(store: &Path) -> anyhow::Result<()> {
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
fn pasted(from: &mut impl BufRead) -> std::io::Result<String> {
    let mut from = from.take(FILE_BYTES_MAX as u64);
    let (mut token, mut blank_lines, mut has_text) = (String::new(), 0, false);
    while token.lines().count() < token::LINES_MAX && token::decode(&token).is_err() {
        let mut line = Vec::new();
        if from.read_until(b'\n', &mut line)? == 0 {
            break;
        }
        // A token is ASCII, so dropping the other bytes reads it from UTF-16 too.
        let line: String = line
            .into_iter()
            .filter(|byte| matches!(byte, 1..128))
            .map(char::from)
            .collect();
        let is_blank = line.trim().is_empty();
        has_text |= !is_blank;
        blank_lines = if is_blank && has_text { blank_lines + 1 } else { 0 };
        if blank_lines > usize::from(token.is_empty()) {
            break;
        }
        if !token.is_empty() || line.contains(token::HEAD) {
            token += &line;
        }
    }
    Ok(token)
}

/// All of them, and checked as the daemon will; or none.
fn write(into: &Path, files: &Files) -> anyhow::Result<()> {
    std::fs::create_dir_all(into).with_context(|| format!("creating {}", into.display()))?;
    let all = [
        ("ca.pem", 0o644, &files.ca),
        ("node.pem", 0o644, &files.certificate),
        ("node.key", 0o600, &files.key),
        (
            "holdfast.toml",
            edit::safe_mode(0o644, "", &files.config),
            &files.config,
        ),
    ];
    let mut written = Vec::new();
    let write = || -> anyhow::Result<()> {
        for (name, mode, text) in all {
            let path = into.join(name);
            let made = file(&path, mode, text);
            // One that was there a moment later is another `join`'s.
            let is_theirs =
                matches!(&made, Err(Error::File { source, .. }) if source.kind() == ErrorKind::AlreadyExists);
            if !is_theirs {
                written.push(path);
            }
            made?;
        }
        holdfast_config::load(&into.join("holdfast.toml"))?;
        Ok(())
    };
    let outcome = { write }();
    if outcome.is_err() {
        for path in written {
            let _ = std::fs::remove_file(path);
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_pasted_ends_with_the_token_or_a_blank_line() {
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
        assert_eq!(token::decode(&pasted(&mut from).unwrap()).unwrap().node, "n2");
        assert_eq!(from, b"Keep it secret.\n");
        let utf16: Vec<u8> = format!("\u{feff}{saved}")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        assert_eq!(token::decode(&pasted(&mut &utf16[..]).unwrap()).unwrap().node, "n2");
        let mut from = "holdfast-join-1.abc\n\nmore\n".as_bytes();
        assert_eq!(pasted(&mut from).unwrap().trim(), "holdfast-join-1.abc");
        assert_eq!(from, b"more\n");
    }
}
