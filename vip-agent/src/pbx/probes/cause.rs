//! Tells a probe that has failed from one that this machine could not make.

use vip_agent_core::internal::ProbeCause;

use crate::error::Error;

/// Returns why this machine could not make a check. A full conntrack table drops a new TCP connection without an error, so
/// it explains a timeout too. A refused connection, a status code and an exit code are answers.
pub(crate) fn shortage(error: &Error) -> Option<String> {
    let is_silence = matches!(error, Error::NoAnswer { .. } | Error::CommandSlow { .. })
        || matches!(error.errno(), Some(libc::EPERM | libc::ENOMEM | libc::ENOBUFS));
    match full_conntrack_table().filter(|_| is_silence) {
        Some(most) => Some(format!("the conntrack table is full with {most} entries")),
        None => error.is_shortage().then(|| error.sentence()),
    }
}

/// Classifies the failure of a probe of this node's own PBX. No restart helps if the firewall forbids sending it.
pub(crate) fn cause_of(error: &Error) -> ProbeCause {
    match (error, shortage(error)) {
        (Error::Busy { .. }, _) => ProbeCause::Busy,
        (_, Some(why)) => ProbeCause::Kernel(why),
        (Error::Io { .. }, _) if error.errno() == Some(libc::EPERM) => ProbeCause::Kernel(error.sentence()),
        _ => ProbeCause::Unit,
    }
}

/// Returns the table's limit. A full table hovers just below it, because entries keep expiring.
fn full_conntrack_table() -> Option<u64> {
    let read = |name| {
        let text = std::fs::read_to_string(format!("/proc/sys/net/netfilter/nf_conntrack_{name}"));
        text.ok()?.trim().parse::<u64>().ok()
    };
    let (count, most) = (read("count")?, read("max")?);
    (most > 0 && count >= most - most / 50).then_some(most)
}
