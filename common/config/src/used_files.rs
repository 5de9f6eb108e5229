//! Decides which of the local files that the PBX uses a standby needs too. vip-agent and the daemon share these rules.
//!
//! 1. Replicated data, Holdfast's own files, and the paths in a unit's `local_data`, `keep_local` and `compare` are
//!    left out. So is what belongs to one machine.
//! 2. Of a log, a cache or a temporary file, a standby needs only the directory.
//! 3. Any other file that the PBX writes is data, which must be replicated. SSH keys are the exception, because a PBX
//!    creates those once.

use std::path::{Path, PathBuf};

use holdfast_system::processes::Use;
use holdfast_system::transient;

use crate::{Config, Unit};

/// The most paths that are recorded.
pub const PATHS_MAX: usize = 10_000;
const PATH_BYTES_MAX: usize = 1024;

/// Programs create and remove directories in these, so only one that the PBX's settings name is needed.
const TEMPORARY: [&str; 3] = ["/dev/shm", "/tmp", "/var/tmp"];

/// The paths that belong to one machine, separated by white space. A final `*` stands for the rest of a name.
const OF_MACHINE: [&str; 7] = [
    // What the kernel provides, and what each boot creates.
    "/boot /dev /proc /run /snap /swap* /sys /var/lock /var/run",
    // The machine's identity. `server-differs` covers the time zone.
    "/etc/adjtime /etc/crypttab /etc/default/locale /etc/fstab /etc/holdfast /etc/hostname /etc/locale.* /etc/localtime
     /etc/machine-* /etc/mailname /etc/ssh/ssh_host_* /etc/ssh/sshd_* /etc/ssl/certs/ssl-cert-snakeoil.pem
     /etc/ssl/private/ssl-cert-snakeoil.key /etc/timezone",
    // Accounts and logins.
    "/etc/bash.bashrc /etc/environment /etc/group* /etc/gshadow* /etc/krb5.keytab /etc/ld.so.preload /etc/login.defs
     /etc/nologin /etc/nsswitch.conf /etc/pam.* /etc/passwd* /etc/profile* /etc/security /etc/shadow* /etc/shells
     /etc/sssd /etc/subgid* /etc/subuid* /etc/sudo* /var/lib/sss /var/lib/sudo",
    // The network. `server-differs` covers host names, name servers and the firewall.
    "/etc/NetworkManager /etc/cloud /etc/dhcp /etc/fail2ban /etc/firewalld /etc/gai.conf /etc/host.conf /etc/hosts*
     /etc/iptables /etc/netplan /etc/network /etc/nftables* /etc/resolv* /etc/ufw /etc/wireguard /var/lib/fail2ban",
    // What starts programs. A copy would run on the standby.
    "/etc/cron* /etc/incron* /etc/modprobe.d /etc/rc.local /etc/rc0.d /etc/rc1.d /etc/rc2.d /etc/rc3.d /etc/rc4.d
     /etc/rc5.d /etc/rc6.d /etc/rcS.d /etc/sysctl* /etc/systemd /etc/udev /var/spool/cron /var/spool/incron",
    // Packages, and what they generate or may leave out.
    "/etc/apt /etc/dpkg /etc/ld.so.cache /etc/ssl/certs/ca-certificates.crt /usr/lib/locale
     /usr/share/doc /usr/share/locale /usr/share/man /usr/share/zoneinfo /var/lib/apt /var/lib/dpkg /var/lib/ucf",
    // The state of other services.
    "/var/lib/apache2 /var/lib/containerd /var/lib/dbus /var/lib/docker /var/lib/exim4 /var/lib/logrotate /var/lib/nginx
     /var/lib/postfix /var/lib/systemd /var/mail /var/spool/exim4 /var/spool/mail /var/spool/mqueue* /var/spool/postfix",
];
/// The names that belong to one machine in any directory: caches, logins and licences. A first `*` stands for the
/// beginning of a name.
const NAMES_OF_MACHINE: &str = "__pycache__ .cache .npm .pm2 .rnd *.cache *.pyc .asterisk_history .fs_cli_history \
                                .mysql_history .psql_history .python_history .bash* .profile \
                                authorized_keys* licences licenses *.lic *.licence *.license *.zl";

/// What a standby needs because the PBX has used a path.
#[derive(Debug, PartialEq, Eq)]
pub enum Need<'a> {
    Nothing,
    /// It needs the same file.
    Copy,
    /// It needs this directory, and the PBX must be able to write there.
    Directory(&'a Path),
    /// The file is data, so its directory should be replicated.
    Data,
}

/// The rules above, for one configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scope {
    /// Only the active node sees these directories, and they may hang.
    pub replicated: Vec<PathBuf>,
    left_out: Vec<PathBuf>,
    of_machine: Vec<&'static str>,
}

/// Returns the file in which vip-agent lists the used paths for the daemon with this socket.
pub fn sightings_file(socket: &Path) -> PathBuf {
    socket.with_extension("units").join("used")
}

pub fn is_temporary(path: &Path) -> bool {
    TEMPORARY.iter().any(|place| path.starts_with(place))
}

fn matches(pattern: &str, text: &[u8]) -> bool {
    match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
        (Some(end), _) => text.ends_with(end.as_bytes()),
        (_, Some(beginning)) => text.starts_with(beginning.as_bytes()),
        _ => (text.strip_prefix(pattern.as_bytes())).is_some_and(|rest| rest.is_empty() || rest[0] == b'/'),
    }
}

/// Docker names the directories of containers and layers like this, wherever its data is.
fn is_docker_id(name: &[u8]) -> bool {
    name.len() == 64 && name.iter().all(u8::is_ascii_hexdigit)
}

impl Scope {
    pub fn new(config: &Config, units: &[Unit]) -> Self {
        let mut left_out = vec![config.store.path.clone(), config.file.clone(), config.tls.key.clone()];
        // The configuration has a directory of its own, unless it lies directly in one such as /etc.
        left_out.extend(
            config
                .file
                .parent()
                .filter(|own| own.iter().count() > 2)
                .map(Path::to_owned),
        );
        let mut replicated = vec![config.mount.path.clone()];
        for unit in units {
            replicated.extend_from_slice(&unit.binds);
            left_out.extend_from_slice(&unit.keep_local);
            left_out.extend(
                unit.local_data
                    .iter()
                    .filter(|path| path.starts_with('/'))
                    .map(PathBuf::from),
            );
            left_out.extend(unit.compared().into_iter().map(|(_, path)| path));
        }
        Self {
            replicated,
            left_out,
            of_machine: OF_MACHINE.iter().flat_map(|group| group.split_whitespace()).collect(),
        }
    }

    /// Applies rule 1.
    pub fn contains(&self, path: &Path) -> bool {
        let text = path.as_os_str().as_encoded_bytes();
        let is_of_machine =
            |name: &[u8]| is_docker_id(name) || NAMES_OF_MACHINE.split(' ').any(|pattern| matches(pattern, name));
        let mut others = self.replicated.iter().chain(&self.left_out);
        path.is_absolute()
            && text.len() <= PATH_BYTES_MAX
            && (is_temporary(path) || !self.of_machine.iter().any(|pattern| matches(pattern, text)))
            && !others.any(|above| path.starts_with(above))
            && !text.split(|byte| *byte == b'/').any(is_of_machine)
    }

    /// Applies all rules to a file.
    pub fn need<'a>(&self, file: &'a Path, usage: Use) -> Need<'a> {
        let Some(directory) = file.parent().filter(|_| !is_temporary(file) && self.contains(file)) else {
            return Need::Nothing;
        };
        let outermost = |is_wanted: fn(&[u8]) -> bool| {
            let name = |path: &'a Path| path.file_name().unwrap_or_default().as_encoded_bytes();
            file.ancestors().filter(|path| is_wanted(name(path))).last()
        };
        if file.starts_with("/var/cache") {
            // Programs create the deeper directories themselves.
            let own = directory.ancestors().find(|path| path.iter().count() <= 4);
            return Need::Directory(own.unwrap_or(directory));
        }
        if transient::is_place(file) || transient::is_name(file) {
            return Need::Directory(directory);
        }
        let hidden = outermost(|name| name.starts_with(b"."));
        let cache = outermost(|name| matches!(name, b"cache" | b"temp" | b"tmp")).filter(|cache| *cache != file);
        match (usage, cache, hidden) {
            (Use::Read, ..) => Need::Copy,
            (Use::Data, ..) => Need::Data,
            (_, _, Some(hidden)) if hidden.ends_with(".ssh") => Need::Copy,
            (_, Some(cache), _) => Need::Directory(cache),
            // Tools keep their state in hidden files, which they create when needed.
            (_, _, Some(_)) => Need::Nothing,
            (Use::Written, ..) if outermost(|name| matches!(name, b"log" | b"logs")).is_none() => Need::Data,
            _ => Need::Directory(directory),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_needs_what_is_read_and_the_directories_of_what_is_written() {
        let mut config = crate::load_without_keys("../../deploy/examples/holdfast.toml".as_ref()).unwrap();
        config.units[0].binds = vec!["/etc/pbx".into()];
        config.units[0].local_data = vec!["/opt/own".into()];
        let scope = Scope::new(&config, &config.units);
        let directory = |path: &'static str| Need::Directory(path.as_ref());
        for (path, usage, expected) in [
            ("/etc/pbx/sip.conf", Use::Read, Need::Nothing),
            ("/etc/pbx2/sip.conf", Use::Read, Need::Copy),
            ("/opt/own/state", Use::Data, Need::Nothing),
            ("/etc/ssh/ssh_host_rsa_key", Use::Read, Need::Nothing),
            ("/etc/ssh/ssh_config", Use::Read, Need::Copy),
            ("/etc/cron.d/site", Use::Read, Need::Nothing),
            ("/root/.ssh/authorized_keys2", Use::Read, Need::Nothing),
            ("/opt/codec/g729.lic", Use::Read, Need::Nothing),
            ("/opt/agi/__pycache__/a", Use::Written, Need::Nothing),
            ("/opt/agi/vendor/psr/log/Logger.php", Use::Read, Need::Copy),
            ("/opt/agi/logs/calls", Use::Written, directory("/opt/agi/logs")),
            ("/opt/agi/cache/a/b", Use::Written, directory("/opt/agi/cache")),
            ("/db/logs/redo", Use::Data, Need::Data),
            ("/db/error.log", Use::Read, directory("/db")),
            ("/var/log/pbx/full", Use::Data, directory("/var/log/pbx")),
            ("/var/cache/pbx/a/b", Use::Read, directory("/var/cache/pbx")),
            ("/srv/faxes/1.tiff", Use::Written, Need::Data),
            ("/srv/state/call_history", Use::Written, Need::Data),
            ("/home/pbx/.ssh/id_rsa", Use::Written, Need::Copy),
            ("/home/pbx/.config/tool", Use::Written, Need::Nothing),
            ("/home/pbx/.my.cnf", Use::Read, Need::Copy),
        ] {
            assert_eq!(scope.need(path.as_ref(), usage), expected, "{path}");
        }
        for place in ["/var/tmp/mysql", "/dev/shm/mysql"].map(Path::new) {
            assert!(scope.contains(place) && scope.need(&place.join("table"), Use::Data) == Need::Nothing);
        }
        assert!(!scope.contains(&config.tls.key) && !scope.contains(&config.mount.path.join("a")));
    }
}
