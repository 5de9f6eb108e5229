//! `node move` and `node remove`: asks the daemon to change the membership, and reports which nodes have adopted it.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use holdfast_cluster::client::{self, block_on};
use holdfast_cluster::error::Error;
use holdfast_cluster::terminal::output::{complain, print};
use holdfast_config::Config;
use holdfast_health::catalog::{Kind, Problem};
use holdfast_proto::control::change_request::Change;
use holdfast_proto::control::places_client::PlacesClient;
use holdfast_proto::control::{ChangeAnswer, ChangeRequest, Member};
use holdfast_system::escape::printable;

use crate::commands::init::parse;

/// The time limit for the daemon's answer, which includes its wait for its peers.
const WITHIN: Duration = Duration::from_secs(30);

#[derive(Args)]
pub struct Move {
    /// The node's name
    node: String,
    /// Its new static address. PORT is the replication port, and the next port is the control port
    #[arg(long, value_name = "ADDR[:PORT]")]
    addr: String,
    #[command(flatten)]
    here: Here,
}

#[derive(Args)]
pub struct Remove {
    /// The node's name
    node: String,
    #[command(flatten)]
    here: Here,
}

/// The node on which a command is called.
#[derive(Args)]
pub(super) struct Here {
    /// This node's configuration
    #[arg(long, value_name = "FILE", default_value = holdfast_config::defaults::CONFIG_FILE)]
    pub(super) config: PathBuf,
}

impl Here {
    pub(super) fn config(&self) -> Result<Config, Error> {
        Ok(holdfast_config::load_without_keys(&self.config)?)
    }
}

impl Move {
    pub fn run(self) -> anyhow::Result<()> {
        let config = self.here.config()?;
        let answer = change(&config, member_at(&config, &self.node, Some(&self.addr))?, Change::Move)?;
        let member = find(&answer, &self.node)?;
        let node = &self.node;
        let address = &member.address;
        let next = if answer.took.contains(node) {
            "configure that address, then run `systemctl restart holdfast`"
        } else {
            // The node has not adopted the change. After a restart it would fail to listen on its old address before it
            // could learn the new one.
            "configure that address, set it as that node's `address` in /etc/holdfast/holdfast.toml, then run `systemctl restart \
             holdfast`"
        };
        print(&format!(
            "{node} will be at {address}.\n{}\nNext, on {node}: {next}.\nUntil then it is unreachable, and the other two nodes keep serving. \
             Wait until `holdfast status` shows that it is back before you move another node.\n",
            describe_adoption(&answer),
        ))?;
        Ok(())
    }
}

impl Remove {
    pub fn run(self) -> anyhow::Result<()> {
        let config = self.here.config()?;
        let answer = change(&config, member_at(&config, &self.node, None)?, Change::Remove)?;
        print(&format!(
            "{} was removed.\n{}\nBoth remaining nodes are needed for quorum. To add a third node again, run `holdfast node replace {} --ca DIR`.\n",
            self.node,
            describe_adoption(&answer),
            self.node
        ))?;
        Ok(())
    }
}

/// Returns the member with the address from the command line. Without one, its address is empty, and the daemon keeps
/// the present one.
pub(super) fn member_at(config: &Config, node: &str, addr: Option<&str>) -> Result<Member, Error> {
    let Some(addr) = addr else {
        return Ok(Member {
            name: node.to_owned(),
            ..Member::default()
        });
    };
    let wrong = || {
        parse::expected(
            "--addr",
            "ADDRESS or ADDRESS:PORT, such as 10.0.0.131",
            &format!("{addr:?}"),
        )
    };
    let prefers_ipv6 = config.cluster.nodes[config.this].address.is_ipv6();
    let (address, port) = parse::address_and_port("--addr", addr, prefers_ipv6)?.ok_or_else(wrong)?;
    Ok(Member {
        name: node.to_owned(),
        address: address.to_string(),
        replication_port: port.map_or(0, u32::from),
        control_port: port.map_or(0, |port| u32::from(port) + 1),
        removed: false,
    })
}

/// Asks the daemon to move, replace or remove `member`.
pub(super) fn change(config: &Config, member: Member, change: Change) -> anyhow::Result<ChangeAnswer> {
    // Warn about unshared writes, which are acknowledged writes that only this member has. Their alarm ends with
    // its membership, and the operator may go on to wipe the machine.
    if change != Change::Move {
        let status = block_on(client::status(&config.socket))?;
        let nodes = status.nodes.iter().flat_map(|view| &view.status);
        let mut problems = nodes.flat_map(|node| &node.notices).map(Problem::from);
        if let Some(problem) =
            problems.find(|problem| problem.kind == Kind::StrandedWrites && problem.subject == member.name)
        {
            complain(&printable(&format!("WARNING: {}. {}", problem.summary, problem.advice)));
        }
    }
    let request = ChangeRequest {
        member: Some(member),
        change: change.into(),
    };
    let request = async |to| PlacesClient::new(to).change(request).await;
    Ok(client::ask(&config.socket, WITHIN, request)?)
}

/// Returns the member named `node` as it is after the change.
pub(super) fn find<'a>(answer: &'a ChangeAnswer, node: &str) -> anyhow::Result<&'a Member> {
    let nodes = answer.members.iter().flat_map(|members| &members.nodes);
    let mut nodes = nodes.filter(|member| member.name == node);
    nodes.next().context("the daemon's answer does not name the node")
}

/// Returns a line that names the nodes that have adopted the change, and a further line for each node that has not.
pub(super) fn describe_adoption(answer: &ChangeAnswer) -> String {
    let mut text = format!(
        "{} in effect on {}.",
        if answer.not_yet.is_empty() {
            "The change is"
        } else {
            "So far, the change is"
        },
        answer.took.join(", ")
    );
    for node in &answer.not_yet {
        text += &format!("\n  not yet on {node}");
    }
    text
}
