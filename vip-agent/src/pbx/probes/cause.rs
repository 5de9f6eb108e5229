//! Distinguishes a probe that the PBX has failed from one that this machine could not carry out.

use vip_agent_core::ProbeCause;

use crate::error::Error;

/// The exit code of sysexits.h with which a probe's command reports that the PBX works, but takes no new calls.
const EX_TEMPFAIL: i32 = 75;

/// Returns why this machine could not make a check. A full conntrack table drops a new TCP connection without an error,
/// so it explains a timeout too. A refused connection, a status code and an exit code are answers.
pub(crate) fn explain_shortage(error: &Error) -> Option<String> {
    explain_shortage_with(error, full_conntrack_table())
}

/// `full_table` is the limit of the conntrack table, if that is full.
fn explain_shortage_with(error: &Error, full_table: Option<u64>) -> Option<String> {
    let is_silence = matches!(error, Error::NoAnswer { .. } | Error::CommandSlow { .. })
        || matches!(error.errno(), Some(libc::EPERM | libc::ENOMEM | libc::ENOBUFS));
    match full_table.filter(|_| is_silence) {
        Some(limit) => Some(format!("the conntrack table is full with {limit} entries")),
        None => error.is_shortage().then(|| error.sentence()),
    }
}

/// Classifies the failure of a probe of this node's own PBX. No restart helps if the firewall forbids sending it.
pub(crate) fn cause_of(error: &Error) -> ProbeCause {
    match (error, explain_shortage(error)) {
        (
            Error::Busy { .. }
            | Error::CommandFailed {
                code: Some(EX_TEMPFAIL),
                ..
            },
            _,
        ) => ProbeCause::Busy,
        (_, Some(why)) => ProbeCause::Kernel(why),
        (Error::Io { .. }, _) if error.errno() == Some(libc::EPERM) => ProbeCause::Kernel(error.sentence()),
        _ => ProbeCause::Unit,
    }
}

/// Returns the limit of the conntrack table if that is at least 98% full. A full table hovers just below its limit,
/// because entries keep expiring.
fn full_conntrack_table() -> Option<u64> {
    let read = |name| {
        let text = std::fs::read_to_string(format!("/proc/sys/net/netfilter/nf_conntrack_{name}"));
        text.ok()?.trim().parse::<u64>().ok()
    };
    let count = read("count")?;
    let limit = read("max")?;
    (limit > 0 && count >= limit - limit / 50).then_some(limit)
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::ExitStatus;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_full_conntrack_table_excuses_a_timeout() {
        let no_answer = crate::pbx::probes::with_timeout(Duration::ZERO, "connecting", std::future::pending()).await;
        let slow_command = Error::CommandSlow {
            command: "probe".to_owned(),
            after: Duration::from_secs(1),
        };
        for error in [no_answer.unwrap_err(), slow_command] {
            let excuse = explain_shortage_with(&error, Some(4096));
            assert_eq!(excuse.as_deref(), Some("the conntrack table is full with 4096 entries"));
            assert_eq!(explain_shortage_with(&error, None), None);
        }
    }

    #[test]
    fn a_full_conntrack_table_does_not_excuse_a_bad_answer() {
        let exit_code = Error::command_failed("probe".to_owned(), ExitStatus::from_raw(1 << 8), None);
        let status_code = Error::unhealthy("answered 500");
        let refused = Error::Io {
            doing: "connecting".to_owned(),
            source: io::Error::from_raw_os_error(libc::ECONNREFUSED),
        };
        for error in [exit_code, status_code, refused] {
            assert_eq!(explain_shortage_with(&error, Some(4096)), None, "{error}");
        }
    }
}
