//! Checks the kernel, FUSE, cgroups, the clock and the host name.

use std::fs::{self, OpenOptions};
use std::io::ErrorKind;

use rustix::thread::{CapabilitySet, capabilities};

use super::finding::{Check, Finding};

pub(super) const CLOCK: Check = Check("clock");

pub(super) fn kernel() -> Finding {
    judge_kernel(&rustix::system::uname().release().to_string_lossy())
}

fn judge_kernel(release: &str) -> Finding {
    let check = Check("kernel");
    let mut numbers = release
        .split(|c: char| !c.is_ascii_digit())
        .map(|number| number.parse::<u32>().unwrap_or(0));
    match [(); 2].map(|()| numbers.next().unwrap_or(0)) {
        version if version < [6, 1] => check.failed(
            format!("Linux {release} is older than 6.1, which Holdfast requires."),
            "Install a newer kernel and reboot.",
        ),
        version if version < [6, 6] => check.ok(format!(
            "Linux {release} is supported. Before 6.6, a failover waits for the VIP to expire. Before 6.18, fsync \
             waits for replication, but sync and syncfs do not."
        )),
        version if version < [6, 18] => check.ok(format!(
            "Linux {release} is supported. Before 6.18, fsync waits for replication, but sync and syncfs do not."
        )),
        _ => check.ok(format!("Linux {release} is supported.")),
    }
}

#[expect(clippy::disallowed_methods, reason = "it is a device")]
pub(super) fn fuse() -> Finding {
    let check = Check("fuse");
    let is_root = rustix::process::geteuid().is_root();
    let may_mount = capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_ADMIN));
    match OpenOptions::new().read(true).write(true).open("/dev/fuse") {
        Err(error) if error.kind() != ErrorKind::PermissionDenied || is_root => check.failed(
            format!("/dev/fuse cannot be opened: {error}."),
            "Run `modprobe fuse`. In a container, pass the device /dev/fuse to it.",
        ),
        _ if !is_root => check.skipped(
            "Only root can test FUSE, the store and the path MTU.",
            "Run doctor as root.",
        ),
        _ if !may_mount => check.failed(
            "/dev/fuse exists, but this process lacks the capability to mount.",
            "Give the container CAP_SYS_ADMIN.",
        ),
        _ => check.ok("/dev/fuse can be opened, and root may mount."),
    }
}

pub(super) fn cgroups() -> Finding {
    let check = Check("cgroups");
    if holdfast_system::mounts::cgroups().is_some() {
        return check.ok("cgroup v2 is mounted.");
    }
    check.warning(
        "cgroup v2 is not mounted, so vip-agent cannot track and kill the processes of a unit.",
        "Boot with the kernel option systemd.unified_cgroup_hierarchy=1.",
    )
}

pub(super) fn clock() -> Finding {
    // SAFETY: `timex` is plain data, for which all zeros is a valid value.
    let mut state: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer is valid, and with `modes` zero the call only reads the clock's state.
    match unsafe { libc::adjtimex(&raw mut state) } {
        -1 => CLOCK.skipped(
            "The kernel does not tell whether the clock is synchronized.",
            "Check `timedatectl`.",
        ),
        libc::TIME_ERROR => CLOCK.warning(
            "The clock is not synchronized. File times and certificate checks depend on it.",
            "Install chrony, or run `timedatectl set-ntp true`.",
        ),
        _ => CLOCK.ok("The clock is synchronized."),
    }
}

/// Checks that the host name resolves without DNS. It reads the resolver's files instead of asking the resolver,
/// because a working name server would hide the fault.
pub(super) fn host_name() -> Finding {
    let check = Check("hostname");
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let read = |path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
    if resolves_without_dns(&name, &read("/etc/hosts"), &read("/etc/nsswitch.conf")) {
        return check.ok(format!("The host name {name} resolves without DNS."));
    }
    check.warning(
        format!("The host name {name} does not resolve without DNS. While DNS is down, Kamailio starts 10 s late."),
        format!(
            "Add {name} with this node's address to /etc/hosts, and list `files` before `dns` in /etc/nsswitch.conf."
        ),
    )
}

fn resolves_without_dns(name: &str, hosts: &str, nsswitch: &str) -> bool {
    let lines = |text| str::lines(text).filter_map(|line| line.trim_start().split('#').next());
    let mut names = lines(hosts).flat_map(|line| line.split_whitespace().skip(1));
    let is_listed = names.any(|listed| listed.eq_ignore_ascii_case(name));
    let sources = lines(nsswitch)
        .find_map(|line| line.strip_prefix("hosts:"))
        .unwrap_or("files dns");
    let mut local = sources.split_whitespace().take_while(|source| *source != "dns");
    local.any(|source| matches!(source, "myhostname" | "resolve") || (source == "files" && is_listed))
}

#[cfg(test)]
mod tests {
    use super::super::finding::Status;
    use super::*;

    #[test]
    fn the_host_name_must_be_known_before_dns_is_asked() {
        for (hosts, nsswitch, resolves) in [
            ("10.0.0.1 pbx1.example.com\tPBX1", "hosts: files dns", true),
            ("10.0.0.1 pbx1", "", true),
            ("10.0.0.1 pbx1", "hosts: dns files", false),
            ("10.0.0.1 pbx10 # pbx1", "hosts: files dns myhostname", false),
            ("", "hosts: files myhostname dns", true),
        ] {
            assert_eq!(
                resolves_without_dns("pbx1", hosts, nsswitch),
                resolves,
                "{hosts}, {nsswitch}"
            );
        }
    }

    #[test]
    fn versions_are_compared_as_numbers() {
        let releases = [
            "5.15.0-91-generic",
            "6.0.19",
            "6.1.0-18-amd64",
            "6.8.0",
            "6.12.9+bpo-amd64",
            "7.0",
        ];
        let supported = releases.map(|release| judge_kernel(release).status == Status::Ok);
        assert_eq!(supported, [false, false, true, true, true, true]);
    }
}
