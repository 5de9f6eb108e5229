//! The crate's one error type; each variant names what was attempted.

use std::fmt::Display;
use std::io;
use std::net::IpAddr;
use std::process::ExitStatus;
use std::time::Duration;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("opening a netlink socket; vip-agent needs CAP_NET_ADMIN")]
    NetlinkSocket(#[source] io::Error),
    #[error("netlink: {doing}")]
    Netlink {
        doing: String,
        #[source]
        source: rtnetlink::Error,
    },
    #[error("netlink: {doing}: the kernel did not answer within {after:?}")]
    NetlinkSlow { doing: &'static str, after: Duration },
    #[error("netlink: listing the routes")]
    RouteListing(#[source] io::Error),
    #[error("{doing}: no answer within {after:?}")]
    NoAnswer { doing: String, after: Duration },
    #[error("{doing}: answered 503 Service Unavailable")]
    Busy { doing: String },
    #[error("there is no interface {name}, which [vip] names")]
    NoSuchInterface { name: String },
    #[error(
        "no interface has a static address in the network of the VIP {address}/{prefix}, and [vip] names no interface for it"
    )]
    NoInterfaceInNetwork { address: IpAddr, prefix: u8 },
    #[error("there is no default route, on whose interface the routed VIP {address} belongs")]
    NoDefaultRoute { address: IpAddr },
    #[error("interface {name} has no MAC address, so the VIP cannot be announced or probed on it")]
    NotEthernet { name: String },
    #[error("announcing {address} on interface {index}")]
    Announce {
        address: IpAddr,
        index: u32,
        #[source]
        source: io::Error,
    },
    #[error("probing the network for {address}")]
    Ask {
        address: IpAddr,
        #[source]
        source: io::Error,
    },
    #[error("the kernel's boot clock differs from vip-agent's, as it does in a time namespace")]
    GateClock,
    #[error("another BPF program runs before the gate on interface {index}; see `bpftool net show`")]
    GateNotFirst { index: u32 },
    #[error("starting `{command}`")]
    Spawn {
        command: String,
        #[source]
        source: io::Error,
    },
    #[error("the command is empty; expected [\"program\", \"argument\", ...]")]
    EmptyCommand,
    #[error("`{command}` failed with {status}{said}")]
    CommandFailed {
        command: String,
        /// The exit code, or `None` if a signal has ended the command.
        code: Option<i32>,
        status: String,
        /// The end of the message, which quotes the last line of the output. It is empty if there was no output.
        said: String,
    },
    #[error("`{command}` did not finish within {after:?}")]
    CommandSlow { command: String, after: Duration },
    #[error("systemd: {doing}")]
    Systemd {
        doing: String,
        #[source]
        source: Box<zbus::Error>,
    },
    #[error("systemd: {doing}: no answer within {after:?}")]
    SystemdSlow { doing: String, after: Duration },
    #[error("systemd unit {unit} went to state {state} instead of active; see `systemctl status {unit}`")]
    SystemdNotActive { unit: String, state: String },
    #[error("Docker: {doing}")]
    Docker {
        doing: &'static str,
        #[source]
        source: Box<bollard::errors::Error>,
    },
    #[error("DOCKER_HOST is {host:?}, which is not a Unix socket; set the unit's docker_socket")]
    DockerHost { host: String },
    #[error("{what}")]
    Unhealthy { what: String },
    #[error("{doing}")]
    Io {
        doing: String,
        #[source]
        source: io::Error,
    },
}

/// Returns the program of a command line, for use in a message. The arguments are left out, because messages reach
/// alerts and the status page, and an argument may be a password.
pub(crate) fn program_of(words: &[String]) -> String {
    words.first().cloned().unwrap_or_default()
}

impl Error {
    /// Returns a function for `map_err`, which adds to an I/O error what the agent was `doing`.
    pub(crate) fn io(doing: impl Display) -> impl Fn(io::Error) -> Self {
        move |source| Self::Io {
            doing: doing.to_string(),
            source,
        }
    }

    pub(crate) fn unhealthy(what: impl Display) -> Self {
        Self::Unhealthy { what: what.to_string() }
    }

    pub(crate) fn command_failed(command: String, status: ExitStatus, last_line: Option<String>) -> Self {
        Self::CommandFailed {
            command,
            code: status.code(),
            status: status.to_string(),
            said: last_line.map_or_else(String::new, |line| format!("; last output: {line}")),
        }
    }

    pub(crate) fn is_missing_interface(&self) -> bool {
        matches!(
            self,
            Self::NoSuchInterface { .. } | Self::NoInterfaceInNetwork { .. } | Self::NoDefaultRoute { .. }
        )
    }

    pub(crate) fn errno(&self) -> Option<i32> {
        match self {
            Self::Netlink {
                source: rtnetlink::Error::NetlinkError(refusal),
                ..
            } => refusal.to_io().raw_os_error(),
            Self::Io { source, .. } | Self::Spawn { source, .. } => source.raw_os_error(),
            _ => None,
        }
    }

    /// Returns true if the kernel lacked the time or the resources for a request. Such an error does not show that
    /// anything is wrong with the interface, route or service that the request was about.
    pub(crate) fn is_shortage(&self) -> bool {
        matches!(self, Self::NetlinkSlow { .. } | Self::RouteListing(_))
            || matches!(
                self.errno(),
                Some(libc::ENOBUFS | libc::ENOMEM | libc::EMFILE | libc::ENFILE | libc::EAGAIN)
            )
    }

    /// Returns true if a command has exited with 4, which means "status unknown" in the scripts of /etc/init.d.
    pub(crate) fn is_status_unknown(&self) -> bool {
        matches!(self, Self::CommandFailed { code: Some(4), .. })
    }

    /// Returns this error and all its sources as one line, for the status or the log.
    pub fn sentence(&self) -> String {
        let errors = std::iter::successors(Some(self as &dyn std::error::Error), |error| (*error).source());
        Vec::from_iter(errors.map(ToString::to_string)).join(": ")
    }
}

pub type Result<T> = std::result::Result<T, Error>;
