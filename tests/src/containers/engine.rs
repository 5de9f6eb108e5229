//! A private Docker engine for one node of a lab. It shares nothing with any engine that runs on the host.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::clock::wait_for;
use crate::lab::Node;
use crate::process::{run_ok, wait_child};
use rustix::process::{Pid, Signal, kill_process};

use super::PATIENCE;
use crate::packages;

/// The directory in which Docker's packages are unpacked.
fn root() -> PathBuf {
    packages::unpack(&["docker.io", "containerd", "runc", "busybox-static"])
}

/// The directory in which the command `docker` is unpacked. Debian 13 has a separate package for it.
fn client_root() -> PathBuf {
    let root = root();
    if root.join("usr/bin/docker").exists() {
        return root;
    }
    packages::unpack(&["docker-cli"])
}

/// A `PATH` on which Docker's programs come first.
pub fn path() -> String {
    format!(
        "{client}/usr/bin:{engine}/usr/bin:{engine}/usr/sbin:{rest}",
        client = client_root().display(),
        engine = root().display(),
        rest = std::env::var("PATH").unwrap()
    )
}

/// Writes the tar archive of an image that contains BusyBox and a script that imitates a PBX service.
pub fn write_image(archive: &Path, version: &str) {
    let tree = tempfile::tempdir().unwrap();
    let bin = tree.path().join("bin");
    fs::create_dir(&bin).unwrap();
    // Docker mounts a volume at creation only if the image has that directory.
    fs::create_dir(tree.path().join("data")).unwrap();
    let mut candidates = ["bin/busybox", "usr/bin/busybox"]
        .into_iter()
        .map(|path| root().join(path));
    fs::copy(candidates.find(|path| path.exists()).unwrap(), bin.join("busybox")).unwrap();
    for program in ["sh", "cat", "rm", "sleep", "httpd"] {
        std::os::unix::fs::symlink("busybox", bin.join(program)).unwrap();
    }
    fs::write(tree.path().join("service.sh"), include_str!("service.sh")).unwrap();
    fs::write(tree.path().join("version"), version).unwrap();
    let mut tar = Command::new("tar");
    run_ok(
        tar.arg("-cf").arg(archive).arg("-C").arg(tree.path()).arg("."),
        PATIENCE,
    )
    .unwrap();
}

pub struct Engine {
    node: Node,
    /// The name of the parent cgroup of this engine's containers.
    cgroup: String,
    dockerd: Child,
    dockerd_command: Command,
    containerd: Child,
}

impl Engine {
    pub fn start(node: &Node) -> Self {
        let directory = node.dir().join("docker");
        fs::create_dir(&directory).unwrap();
        let (dir, cgroup) = (directory.display(), node.netns().name().to_owned());
        let command = |program: &str, config: &str, arguments: String| {
            fs::write(directory.join(format!("{program}.conf")), config).unwrap();
            let log = File::create(node.files().log(program)).unwrap();
            let mut command = node.command(program).unwrap();
            command.env("PATH", path()).args(arguments.split_whitespace());
            command
                .stdin(Stdio::null())
                .stderr(log.try_clone().unwrap())
                .stdout(log);
            command
        };
        let containerd = command(
            "containerd",
            "version = 2\ndisabled_plugins = ['io.containerd.grpc.v1.cri', 'io.containerd.internal.v1.opt']",
            format!("--config {dir}/containerd.conf --root {dir}/root --state {dir}/state --address {dir}/c.sock"),
        )
        .spawn()
        .unwrap();
        let mut dockerd_command = command(
            "dockerd",
            "{}",
            format!(
                "--config-file {dir}/dockerd.conf --containerd {dir}/c.sock --host unix://{dir}/docker.sock \
                 --data-root {dir}/data --exec-root {dir}/exec --pidfile {dir}/pid --storage-driver vfs \
                 --iptables=false --ip-forward=false --ip-masq=false --bridge none \
                 --exec-opt native.cgroupdriver=cgroupfs --cgroup-parent {cgroup}"
            ),
        );
        Self {
            node: node.clone(),
            cgroup,
            dockerd: dockerd_command.spawn().unwrap(),
            dockerd_command,
            containerd,
        }
    }

    /// Stops dockerd, which stops its containers.
    pub fn stop(&mut self) {
        self.signal(Signal::TERM);
        self.dockerd.wait().unwrap();
    }

    pub fn kill_containerd(&mut self) {
        self.containerd.kill().unwrap();
    }

    pub fn start_again(&mut self) {
        self.dockerd = self.dockerd_command.spawn().unwrap();
        self.wait_ready();
    }

    /// Sends one request to the Engine API, without the start-up time of `docker`. An empty answer is `null`.
    pub(crate) fn request(&self, line: &str, body: &str) -> anyhow::Result<serde_json::Value> {
        let mut stream = UnixStream::connect(self.node.dir().join("docker/docker.sock"))?;
        stream.set_read_timeout(Some(PATIENCE))?;
        write!(
            stream,
            "{line} HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        anyhow::ensure!(
            answer.split(' ').nth(1).is_some_and(|code| code.starts_with('2')),
            "{line}: {answer}"
        );
        Ok(match answer.split_once("\r\n\r\n") {
            None | Some((_, "")) => serde_json::Value::Null,
            Some((_, json)) => serde_json::from_str(json)?,
        })
    }

    pub fn wait_ready(&self) {
        let ready = wait_for("Docker to answer", PATIENCE, || self.try_docker("version").map(Some));
        ready.unwrap_or_else(|error| {
            panic!(
                "{error:#}\n{}",
                fs::read_to_string(self.node.files().log("dockerd")).unwrap_or_default()
            )
        });
    }

    /// Runs `docker` with these arguments, and returns its output.
    pub fn docker(&self, arguments: &str) -> String {
        self.try_docker(arguments).unwrap_or_else(|error| panic!("{error:#}"))
    }

    pub fn try_docker(&self, arguments: &str) -> anyhow::Result<String> {
        let host = format!("unix://{}/docker/docker.sock", self.node.dir().display());
        let mut command = self.node.command(client_root().join("usr/bin/docker"))?;
        command.args(["--host", &host]).args(arguments.split_whitespace());
        Ok(run_ok(&mut command, PATIENCE)?.trim().to_owned())
    }

    /// The names of the running containers, sorted.
    pub fn running(&self) -> Vec<String> {
        let mut names = Vec::from_iter(self.docker("ps --format {{.Names}}").lines().map(str::to_owned));
        names.sort();
        names
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.dockerd), signal).unwrap();
    }
}

/// Removes the containers, stops the engine and removes its cgroups. Taking the lab down would also kill the processes,
/// but would leave the containers' cgroups behind.
impl Drop for Engine {
    fn drop(&mut self) {
        let _ = self.node.kill_daemon("vip-agent");
        if matches!(self.dockerd.try_wait(), Ok(None)) {
            let _ = kill_process(Pid::from_child(&self.dockerd), Signal::CONT);
        }
        if let Ok(ids) = self.try_docker("ps --all --quiet") {
            let _ = self.try_docker(&format!("rm --force {ids}"));
        }
        for daemon in [&mut self.dockerd, &mut self.containerd] {
            if !matches!(daemon.try_wait(), Ok(None)) {
                continue;
            }
            let _ = kill_process(Pid::from_child(daemon), Signal::TERM);
            if wait_child(daemon, Duration::from_secs(20)).unwrap_or(false) {
                let _ = daemon.wait();
            }
        }
        let mut find = Command::new("find");
        find.args([
            "/sys/fs/cgroup",
            "-type",
            "d",
            "-path",
            &format!("*/{}*", self.cgroup),
            "-delete",
        ]);
        let _ = run_ok(&mut find, PATIENCE);
    }
}
