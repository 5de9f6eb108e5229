//! `holdfast if-active`: runs a command only on the active node. All nodes can then schedule the same job, and it runs
//! only where the files are. `holdfast_system::jobs` explains how the job ends with the mount.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use holdfast_cluster::server::left::{self, Left};
use holdfast_cluster::terminal::target::Target;
use holdfast_config::binds::{Mounts, read_list};
use holdfast_config::defaults;
use holdfast_health::catalog::{Kind, Problem};
use holdfast_health::status::{Key, procedures};
use holdfast_proto::control::{NodeStatus, Role};
use holdfast_system::{escape, jobs, mounts};
use rustix::fs::statvfs;
use rustix::process::{Pid, getppid};

/// The exit code for a failure of `if-active` itself. With this code, systemd's `ExecCondition=` fails a unit instead
/// of skipping it.
pub const FAILED: u8 = 255;
/// This link exists while holdfast.service is enabled. Every user can see it, also from a sandbox.
const ENABLED: &str = "/etc/systemd/system/multi-user.target.wants/holdfast.service";

/// Run a command only on the active node, for the site's own scheduled jobs
///
/// On a standby, or if no daemon listens on the socket, it prints nothing and runs nothing. It does not ask whether the
/// PBX runs. When this node stops being active, COMMAND is killed with all its processes, before it can see the local
/// directories. A command of `holdfast` itself is not killed. After `holdfast leave`, the server that has kept the PBX
/// counts as the active node.
///
/// Exit code: that of COMMAND, or 0 if it was not run. Without COMMAND: 0 on the active node, 1 elsewhere. 255 means
/// that COMMAND could not be started, or that the role is unknown, as it is once holdfast.service is stopped and disabled.
#[derive(Args)]
#[command(after_help = "\
Examples:
  holdfast if-active -- /usr/local/bin/export-call-records
  holdfast if-active --shell || exit $(($? - 1)); mysqldump pbx | gzip >/mnt/nas/pbx.sql.gz")]
pub struct IfActive {
    /// The program and its arguments
    #[arg(value_name = "COMMAND", trailing_var_arg = true)]
    command: Vec<OsString>,
    /// Treat the calling shell as the job, and kill it like a COMMAND. This is for a script or a whole line of a crontab
    #[arg(long, conflicts_with = "command")]
    shell: bool,
    #[command(flatten)]
    target: Target,
}

/// Where this server has the PBX's current data.
#[derive(Debug, PartialEq)]
enum Data {
    Elsewhere,
    /// The server has kept the PBX after `holdfast leave`, or after a rollback by hand.
    Local,
    Mounted(PathBuf),
}

impl IfActive {
    pub fn run(self) -> Result<ExitCode> {
        let is_active = match self.find_data()? {
            Data::Elsewhere => false,
            Data::Mounted(mount) if self.shell => self.tie(Some(calling_shell()?), &mount)?,
            // Holdfast's own commands, such as a drill, must outlast the change of role that they cause.
            Data::Mounted(mount) if self.command.first().is_some_and(|program| !is_holdfast(program)) => {
                self.tie(None, &mount)?
            }
            Data::Local | Data::Mounted(_) => true,
        };
        match (self.command.split_first(), is_active) {
            (Some((program, arguments)), true) => {
                Err(holdfast_system::program::unlimited(program).args(arguments).exec())
                    .with_context(|| format!("starting {}", escape::path(program)))
            }
            (Some(_), false) | (None, true) => Ok(ExitCode::SUCCESS),
            (None, false) => Ok(ExitCode::FAILURE),
        }
    }

    /// Makes a process end with the mount. Returns false if the mount has ended already.
    fn tie(&self, process: Option<Pid>, mount: &Path) -> Result<bool> {
        let device = || anyhow::Ok(Mounts::read().context("reading the mount table")?.device_at(mount));
        let Some(marked) = device()? else { return Ok(false) };
        jobs::mark(process, marked).context("setting the job's limit on file locks, by which Holdfast finds it")?;
        // Whoever has ended the mount before the mark did not find this job, so everything is checked again.
        Ok(self.find_data()? == Data::Mounted(mount.to_owned()) && is_active_mount(mount) && device()? == Some(marked))
    }

    fn find_data(&self) -> Result<Data> {
        let socket = self.target.resolve()?;
        if let Err(error) = UnixStream::connect(&socket) {
            // A service's sandbox may forbid Unix sockets.
            let is_barred =
                error.kind() == ErrorKind::PermissionDenied || error.raw_os_error() == Some(libc::EAFNOSUPPORT);
            if is_barred || matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) {
                let config = self.target.config.as_deref().unwrap_or(defaults::CONFIG_FILE.as_ref());
                let left = left::state(config);
                if left.is_none() && is_barred && mounts::own()?.iter().any(|mount| mount.is_holdfast()) {
                    return find_in_mount_table(&socket);
                }
                return find_without_daemon(left.filter(|_| !left::is_unfinished()), is_disabled(&socket));
            }
        }
        let status = super::import::node_status(&socket)?;
        if status.role() != Role::Active || !status.writable || is_in_cut_over(&status) {
            return Ok(Data::Elsewhere);
        }
        // A job must not run on a directory whose bind mount is missing, because it would see the local files.
        let unbound = status.agent.iter().flat_map(|agent| &agent.unbound).next();
        if let Some(directory) = unbound {
            bail!(
                "this node is active, but {} does not show the replicated data; see `holdfast status`",
                escape::path(directory)
            );
        }
        let lacks_agent = Problem::find(&status.notices, Kind::AgentDisconnected).is_some();
        if lacks_agent && read_list(&socket).is_some() {
            return find_in_mount_table(&socket);
        }
        Ok(Data::Mounted(status.mount_path.into()))
    }
}

/// Returns true if the socket is that of the server's own service, which has been set up and will not start again.
fn is_disabled(socket: &Path) -> bool {
    socket == Path::new(defaults::SOCKET)
        && Path::new("/run/systemd/system").exists()
        && Path::new(defaults::CONFIG_FILE).exists()
        && !Path::new(ENABLED).is_symlink()
        && !left::is_unfinished()
}

/// A rollback by hand disables Holdfast on every server, and only the operator knows which of them has the current data.
fn find_without_daemon(left: Option<Left>, is_disabled: bool) -> Result<Data> {
    match left {
        Some(Left::WithPbx) => Ok(Data::Local),
        None if is_disabled => bail!(
            "the job was not run, because Holdfast is disabled on this server. If the PBX runs here without Holdfast, run \
             `echo pbx >/etc/holdfast/left`. If it runs elsewhere, run `echo standby >/etc/holdfast/left`"
        ),
        Some(Left::AsStandby) | None => Ok(Data::Elsewhere),
    }
}

/// Returns true while a migration has stopped the PBX. Its directories may then be neither the old nor the new ones.
fn is_in_cut_over(status: &NodeStatus) -> bool {
    status.orders.as_ref().is_some_and(|orders| {
        let running = procedures::of_node(orders, &status.name);
        Key::Stop.in_force(orders).is_some() && running.iter().any(|progress| progress.command.starts_with("migrate"))
    })
}

/// Decides without the daemon, by the directories that vip-agent has listed. This works for every user.
fn find_in_mount_table(socket: &Path) -> Result<Data> {
    let Some((mount, binds)) = read_list(socket) else {
        let mut all = mounts::own().context("reading the mount table")?.into_iter();
        ensure!(
            !all.any(|mount| mount.is_holdfast() && is_active_mount(&mount.point)),
            "vip-agent runs no PBX here, so this command needs root or the group holdfast"
        );
        return Ok(Data::Elsewhere);
    };
    let table = Mounts::read().context("reading the mount table")?;
    let is_bound = |directory: &PathBuf| table.is_bound(directory, &mount);
    if table.device_at(&mount).is_some() && binds.iter().all(is_bound) && is_active_mount(&mount) {
        return Ok(Data::Mounted(mount));
    }
    Ok(Data::Elsewhere)
}

/// Returns true if Holdfast's mount at this path answers, and is not that of a standby, where looking up a name fails with
/// `EAGAIN`. The mount's flags do not tell, because a service's sandbox may change them.
fn is_active_mount(mount: &Path) -> bool {
    let looked_up = mount.join(".if-active").symlink_metadata();
    statvfs(mount).is_ok() && !looked_up.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

fn is_holdfast(program: &OsString) -> bool {
    Path::new(program).ends_with("holdfast")
}

/// Returns the parent process. It must be a shell, because all its children will be killed with it.
fn calling_shell() -> Result<Pid> {
    let is_shell = |parent: &Pid| {
        let program = std::fs::read_link(format!("/proc/{}/exe", parent.as_raw_nonzero())).unwrap_or_default();
        let name = program.to_string_lossy();
        let name = name.trim_end_matches(" (deleted)");
        !parent.is_init() && (name.ends_with("sh") || name.ends_with("/busybox"))
    };
    getppid()
        .filter(is_shell)
        .context("--shell: the caller is not a shell of this user. Name the job as COMMAND instead")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_fails_after_a_rollback_until_the_operator_says_where_the_pbx_is() {
        assert!(find_without_daemon(None, true).is_err());
        assert_eq!(find_without_daemon(Some(Left::WithPbx), true).unwrap(), Data::Local);
        assert_eq!(
            find_without_daemon(Some(Left::AsStandby), true).unwrap(),
            Data::Elsewhere
        );
        assert_eq!(find_without_daemon(None, false).unwrap(), Data::Elsewhere);
    }
}
