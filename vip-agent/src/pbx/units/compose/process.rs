//! The main process of a container, as the kernel sees it.
//!
//! Only `cgroup`, `status` and `children` are read from /proc. Unlike `stat` and `cmdline`, they take no lock that a
//! process can hold while it is stuck on the mount.

use std::fs;

use rustix::process::Pid;

/// Whether the process exists and is in this container. Docker names a container's cgroup after the container's id.
pub(super) fn is_in_container(process: Pid, id: &str) -> bool {
    fs::read_to_string(format!("/proc/{process}/cgroup")).is_ok_and(|cgroups| cgroups.contains(id))
}

/// Whether a signal has stopped the process or its only child. An init process or a wrapper script has one child,
/// which does the work.
pub(super) fn is_stopped(mut process: Pid) -> bool {
    loop {
        let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
        if status.lines().any(|line| line.starts_with("State:\tT")) {
            return true;
        }
        let children = fs::read_to_string(format!("/proc/{process}/task/{process}/children")).unwrap_or_default();
        match children.trim().parse().ok().and_then(Pid::from_raw) {
            Some(only_child) => process = only_child,
            None => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;
    use std::time::Duration;

    use rustix::process::{Signal, kill_process};
    use tokio::io::{AsyncBufReadExt, BufReader};
    use tokio::process::Command;

    use super::*;

    #[tokio::test]
    async fn a_stopped_program_is_found_behind_its_wrapper_script() {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", "sleep 60 & echo $!; wait"]).stdout(Stdio::piped());
        let mut shell = command.kill_on_drop(true).spawn().unwrap();
        let wrapper = Pid::from_raw(shell.id().unwrap().try_into().unwrap()).unwrap();
        let line = BufReader::new(shell.stdout.take().unwrap()).lines().next_line().await;
        let program = Pid::from_raw(line.unwrap().unwrap().parse().unwrap()).unwrap();

        assert!(!is_in_container(wrapper, "the-id-of-a-container"));
        assert!(!is_stopped(wrapper));
        kill_process(program, Signal::STOP).unwrap();
        let stopped = async {
            while !is_stopped(wrapper) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let found = tokio::time::timeout(Duration::from_secs(10), stopped).await;
        kill_process(program, Signal::KILL).unwrap();
        assert!(found.is_ok());
    }
}
