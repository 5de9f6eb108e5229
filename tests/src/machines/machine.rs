//! One machine: a systemd-nspawn container that boots systemd.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use rustix::process::Signal;

use crate::clock::wait_for;
use crate::process::{ProcessId, collect, run_ok};

const LIMIT: Duration = Duration::from_secs(30);
/// The time limit for a command. It is longer than a daemon's graceful stop may take.
const COMMAND_LIMIT: Duration = Duration::from_secs(160);
const UNITS: [&str; 2] = ["holdfast.service", "vip-agent.service"];
const SYSTEMD: &str = "etc/systemd/system";

pub struct Machine {
    name: String,
    dir: PathBuf,
    container: Mutex<Option<Child>>,
}

impl Machine {
    /// Mounts the machine's root as an overlay on the image, and creates a directory for the store outside that root.
    pub(super) fn prepare(dir: &Path, name: &str, image: &Path) -> Result<Self> {
        for directory in ["upper", "work", "root", "store"] {
            fs::create_dir_all(dir.join(directory))?;
        }
        let [upper, work, root] = ["upper", "work", "root"].map(|directory| dir.join(directory));
        // Without `redirect_dir`, a directory of the image cannot be renamed.
        let layers = format!(
            "lowerdir={},upperdir={},workdir={},redirect_dir=on",
            image.display(),
            upper.display(),
            work.display()
        );
        run_ok(
            Command::new("mount")
                .args(["-t", "overlay", "overlay", "-o", &layers])
                .arg(root),
            LIMIT,
        )?;
        fs::write(dir.join("root/etc/hostname"), name)?;
        fs::write(dir.join("root/etc/machine-id"), "")?;
        Ok(Self {
            name: name.to_owned(),
            dir: dir.to_owned(),
            container: Mutex::default(),
        })
    }

    /// Installs the package and the configuration as an operator would, and enables both services.
    pub(super) fn install(
        &self,
        package: &Path,
        files: &Path,
        configuration: &str,
        units: &[(&str, &str)],
    ) -> Result<()> {
        let root = self.dir.join("root");
        fs::copy(package, root.join("holdfast.deb"))?;
        let mut install = Command::new("chroot");
        run_ok(
            install.arg(&root).args(["dpkg", "--install", "/holdfast.deb"]),
            COMMAND_LIMIT,
        )?;
        for directory in ["var/lib/holdfast", "var/lib/portsip"] {
            fs::create_dir_all(root.join(directory))?;
        }
        for file in fs::read_dir(files)? {
            let file = file?;
            fs::copy(file.path(), root.join("etc/holdfast").join(file.file_name()))?;
        }
        let path = root.join("etc/holdfast/holdfast.toml");
        let text = fs::read_to_string(&path)?.replace("log_mib = 1024", "log_mib = 64");
        fs::write(&path, format!("{text}\n{configuration}"))?;
        for (name, text) in units {
            fs::write(root.join(SYSTEMD).join(name), text)?;
        }
        let wants = root.join(SYSTEMD).join("multi-user.target.wants");
        fs::create_dir_all(&wants)?;
        for name in UNITS {
            std::os::unix::fs::symlink(Path::new("/usr/lib/systemd/system").join(name), wants.join(name))?;
        }
        Ok(())
    }

    pub(super) fn boot(&self) -> Result<()> {
        let console = fs::File::create(self.dir.join("console"))?;

        let mut command = Command::new("sh");
        let enter = r#"while [ "$1" != -- ]; do mkdir -p "$1" && echo $$ >"$1/cgroup.procs" || exit; shift; done; shift; exec "$@""#;
        command
            .args(["-c", enter, "sh"])
            .args(cgroups(&self.dir))
            .args(["--", "systemd-nspawn"]);
        command.arg("--directory").arg(self.dir.join("root"));
        command.arg("--machine").arg(unique_name(&self.dir));
        command.arg(format!("--bind={}:/var/lib/holdfast", self.dir.join("store").display()));
        command.args(["--boot", "--private-network", "--bind=/dev/fuse", "--capability=all"]);
        // The agent records the files that the PBX opens.
        command.arg("--system-call-filter=fanotify_init fanotify_mark");
        command.args(["--register=no", "--keep-unit", "--console=pipe"]);
        if self.dir.join("root/usr/bin/docker").exists() {
            // Docker needs these system calls, and cgroups that it can write to.
            command
                .arg("--system-call-filter=@keyring bpf")
                .env("SYSTEMD_NSPAWN_UNIFIED_HIERARCHY", "1");
        } else if ["root/usr/sbin/asterisk", "root/usr/bin/freeswitch"]
            .iter()
            .any(|it| self.dir.join(it).exists())
        {
            // The agent needs the bpf system call for the gate, the packet filter that silences the VIP. Machines with
            // the base image lack that call, so they test operation without the gate.
            command.arg("--system-call-filter=bpf");
        }
        command
            .stdin(Stdio::null())
            .stdout(console.try_clone()?)
            .stderr(console);
        // The container gets its own process group, so that terminal signals for the test do not reach it.
        command.process_group(0);
        let child = command
            .spawn()
            .context("is the package systemd-container installed (`make setup`)?")?;
        let container = ProcessId::of(child.id().cast_signed()).context("the container has just ended")?;
        self.replace_container(Some(child));
        // At first, the child is still in our network namespace.
        let own = fs::read_link("/proc/self/ns/net")?;
        let is_apart = |pid: &i32| fs::read_link(format!("/proc/{pid}/ns/net")).is_ok_and(|it| it != own);
        let init = wait_for("the container's init", LIMIT, || {
            Ok(child_of(container.pid).filter(is_apart))
        })?;
        let both = [
            container,
            ProcessId::of(init).context("the container's init has just ended")?,
        ];
        Ok(fs::write(self.dir.join("processes"), serde_json::to_string(&both)?)?)
    }

    fn replace_container(&self, new: Option<Child>) -> Option<Child> {
        std::mem::replace(&mut self.container.lock(), new)
    }

    /// Returns the directory with the machine's `store`, its `root` and that overlay's `upper` layer.
    pub fn directory(&self) -> &Path {
        &self.dir
    }

    /// Freezes or thaws all processes of the machine. Its kernel and its clocks keep running.
    pub fn set_paused(&self, is_paused: bool) -> Result<()> {
        let freezer = cgroups(&self.dir)
            .map(|it| it.join("cgroup.freeze"))
            .find(|it| it.exists());
        Ok(fs::write(
            freezer.context("the machine has no cgroup v2")?,
            u8::from(is_paused).to_string(),
        )?)
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the host's process id for the machine's init process.
    pub(super) fn init(&self) -> Result<i32> {
        let running = processes(&self.dir).filter(|[_, init]| init.alive());
        let [_, init] = running.with_context(|| format!("{} is not running", self.name))?;
        Ok(init.pid)
    }

    /// The path under which this machine's files, including its mounts, are visible from outside.
    pub fn root(&self) -> Result<String> {
        Ok(format!("/proc/{}/root", self.init()?))
    }

    /// Runs a shell command on the machine, and returns its output without trailing whitespace.
    pub fn try_run(&self, script: &str) -> Result<String> {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.init()?.to_string()]);
        command.args(["--mount", "--pid", "--net", "--uts", "--ipc", "--", "sh", "-c", script]);
        Ok(run_ok(&mut command, COMMAND_LIMIT)?.trim_end().to_owned())
    }

    /// Runs a program of the host in the machine's network namespace. This works before the machine has finished
    /// booting.
    pub(super) fn try_run_early(&self, words: &[&str]) -> Result<()> {
        let mut command = Command::new("nsenter");
        command
            .args(["--target", &self.init()?.to_string(), "--net", "--"])
            .args(words);
        run_ok(&mut command, LIMIT).map(drop)
    }

    pub fn main_process(&self, unit: &str) -> Result<u32> {
        Ok(self
            .try_run(&format!("systemctl show --property MainPID --value {unit}"))?
            .parse()?)
    }

    /// Returns the systemd state of a unit, such as `active`, `inactive` or `failed`.
    pub fn unit_state(&self, unit: &str) -> Result<String> {
        self.try_run(&format!("systemctl is-active {unit} || true"))
    }

    pub(super) fn kill(&self) {
        kill_left_over(&self.dir);
        if let Some(mut container) = self.replace_container(None) {
            let _ = container.wait();
        }
    }
}

fn unique_name(dir: &Path) -> String {
    let [cluster, machine] = [dir.parent(), Some(dir)].map(|path| path.and_then(Path::file_name).unwrap_or_default());
    format!("{}-{}", cluster.display(), machine.display())
}

/// Returns the machine's cgroup in each hierarchy that systemd uses. If the machines shared one cgroup, they would also
/// share their services' cgroups, and freezing or killing a service would affect all three.
fn cgroups(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let roots = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified", "/sys/fs/cgroup/systemd"].map(Path::new);
    roots
        .into_iter()
        .filter(|root| root.join("cgroup.procs").exists())
        .map(|root| root.join(unique_name(dir)))
}

fn child_of(pid: i32) -> Option<i32> {
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
    let children = children.split_whitespace().filter_map(|child| child.parse().ok());
    // systemd-nspawn starts short-lived child processes first. Only the container's init has id 1 in a nested PID
    // namespace.
    children.into_iter().find(|child| {
        let status = fs::read_to_string(format!("/proc/{child}/status")).unwrap_or_default();
        let ids = status
            .lines()
            .find_map(|line| line.strip_prefix("NSpid:"))
            .unwrap_or_default();
        let ids: Vec<&str> = ids.split_whitespace().collect();
        ids.len() > 1 && ids.last() == Some(&"1")
    })
}

fn processes(dir: &Path) -> Option<[ProcessId; 2]> {
    serde_json::from_str(&fs::read_to_string(dir.join("processes")).ok()?).ok()
}

pub(super) fn kill_left_over(dir: &Path) {
    // Kill the recorded init process first, which ends all processes in the container, and then systemd-nspawn.
    for process in processes(dir).into_iter().flatten().rev() {
        let _ = process.signal(Signal::KILL);
        collect(process.pid);
    }
    for cgroup in cgroups(dir) {
        // A cgroup can be removed only after its processes have ended.
        let _ = wait_for("the machine's cgroup to be empty", Duration::from_secs(5), || {
            let _ = run_ok(
                Command::new("find")
                    .arg(&cgroup)
                    .args(["-depth", "-type", "d", "-delete"]),
                LIMIT,
            );
            Ok((!cgroup.exists()).then_some(()))
        });
    }
}
