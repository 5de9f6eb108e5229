//! `holdfast node` and `holdfast join`: change the membership, addresses and certificates of the three nodes, while two
//! of them keep serving.

mod certify;
mod change;
mod join;
mod pem;
mod prepare;
mod redeem;
mod replace;
pub mod token;
mod uninstall;

use clap::Subcommand;
pub use join::Join;

use holdfast_cluster::commands::operate::Drain;

#[derive(Subcommand)]
pub enum Node {
    /// Replace a failed node with another machine, and print the token for `holdfast join`
    #[command(after_help = "Example:\n  holdfast node replace n2 --addr 10.0.0.142 --ca /media/ca")]
    Replace(replace::Replace),
    /// Change the address of a standby
    #[command(after_help = "Example:\n  holdfast node move n2 --addr 10.1.0.132")]
    Move(change::Move),
    /// Remove a failed node until it is replaced. Both remaining nodes are then needed for quorum
    #[command(after_help = "Example:\n  holdfast node remove n2")]
    Remove(change::Remove),
    /// Create a new certificate and key for a node. A running daemon uses them without a restart
    #[command(after_help = "Example:\n  holdfast node certify --ca /media/ca")]
    Certify(certify::Certify),
    /// Adapt this server's firewall, fail2ban and network files, and fetch the PBX's files that it lacks. Setup, join and migrate do this too
    #[command(after_help = "Example:\n  holdfast node prepare")]
    Prepare(prepare::Prepare),
    /// Keep a node from being active. If it is active, this causes a switchover, which interrupts calls briefly
    ///
    /// The command then waits until the PBX is healthy on the node that takes over, and exits with 1 if it fails there.
    ///
    /// It also exits with 1 if the other two nodes could not go on without this one. While one of them is catching up, it
    /// first waits for up to five minutes, or as `--timeout` and `--no-wait` say. The node stays drained after a failure.
    #[command(after_help = "Example:\n  holdfast node drain n2")]
    Drain {
        #[command(flatten)]
        idle: holdfast_cluster::commands::idle::WhenIdle,
        #[command(flatten)]
        drain: Drain,
        #[command(flatten)]
        wait: holdfast_cluster::commands::outcome::WaitForPbx,
    },
    /// Let a drained node become active again
    #[command(after_help = "Example:\n  holdfast node undrain n2")]
    Undrain(Drain),
    /// Fail if stopping Holdfast here would interrupt the service. The package runs this before it is removed
    #[command(hide = true)]
    BeforeUninstall(holdfast_cluster::terminal::target::Target),
}

impl Node {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Replace(replace) => replace.run(),
            Self::Move(command) => command.run(),
            Self::Remove(command) => command.run(),
            Self::Prepare(prepare) => prepare.run(),
            Self::Certify(certify) => certify.run(),
            Self::Drain { idle, drain, wait } => Ok(drain.drain_when(&idle, &wait)?),
            Self::Undrain(command) => Ok(command.undrain()?),
            Self::BeforeUninstall(target) => uninstall::ensure_harmless(&target),
        }
    }
}
