//! `holdfast import`: copies an existing directory into the mount.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use holdfast_cluster::client::{self, ANSWER_WITHIN};
use holdfast_cluster::error::{Error, Result};
use holdfast_cluster::terminal::output::print;
use holdfast_cluster::terminal::target::Target;
use holdfast_proto::control::control_client::ControlClient;
use holdfast_proto::control::{NodeStatus, NodeStatusRequest};

const HELP: &str = "\
Run it on the active node. The final pass requires stopping the PBX, which interrupts calls.
Each pass deletes files from the target that are not in the source. See docs/migrate.md.

Examples:
  holdfast import /var/lib/portsip
  holdfast import /var/lib/portsip --final --report /root/import.txt

Exit codes:
  0  the target matches the source
  1  the import is incomplete; the output says what to do";

#[derive(Args)]
#[command(after_help = HELP)]
pub struct Import {
    /// The directory or mounted volume to import. It is never changed
    source: PathBuf,
    /// The target, relative to the mount. It must be empty before the first pass [default: the mount]
    #[arg(long, value_name = "DIR")]
    into: Option<PathBuf>,
    /// Run the final pass. Stop the PBX first: the pass fails if the source changes
    #[arg(long = "final")]
    last: bool,
    /// With --final, finish without the files that cannot be imported
    #[arg(long, requires = "last")]
    accept: bool,
    /// Compare every file by hash, even if its size and time are unchanged
    #[arg(long)]
    thorough: bool,
    /// Write all problems and notes to this file, one per line
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

impl Import {
    /// Runs one pass. The exit code is 0 if the target matches the source, and 1 if the import is incomplete.
    pub fn run(self) -> anyhow::Result<ExitCode> {
        let mount = self.mount()?;
        let import = crate::import::Import {
            source: &self.source,
            mount: &mount,
            into: &self.into.unwrap_or_default(),
            last: self.last,
            accept: self.accept,
            thorough: self.thorough,
            report: self.report.as_deref(),
            others: &[],
            keeps_markers: false,
        };
        let imported = import.run()?;
        print(&imported.summary)?;
        Ok(ExitCode::from(u8::from(!imported.is_whole)))
    }

    /// Returns the mount point of this machine's daemon. It fails unless this node is active.
    fn mount(&self) -> Result<PathBuf> {
        let status = node_status(&self.target.resolve()?)?;
        if status.writable {
            return Ok(status.mount_path.into());
        }
        let active = match status.leader.as_str() {
            "" => "no node is active, see `holdfast status`".to_owned(),
            leader => format!(
                "run it on {leader}, or run `holdfast switchover --to {}` first",
                status.name
            ),
        };
        Err(Error::NotHere {
            what: "the import",
            node: status.name,
            advice: active,
        })
    }
}

/// Asks the daemon at this socket about its own node.
pub(super) fn node_status(socket: &Path) -> Result<NodeStatus> {
    let request = async |to| ControlClient::new(to).get_node_status(NodeStatusRequest {}).await;
    client::ask(socket, ANSWER_WITHIN, request)
}
