//! Problems with the configuration, the certificates and the clock.

use holdfast_config::tls_files::End;
use holdfast_config::{summary, units_fingerprint};
use holdfast_health::catalog::Kind;
use holdfast_health::status::words;
use holdfast_proto::control::Members;
use holdfast_system::clock::unix_ms;
use holdfast_system::escape;

use super::Problems;
use crate::status::clocks;

/// A certificate is reported this long before it expires.
const WARN_DAYS: i64 = 30;
const DAY_S: i64 = 24 * 60 * 60;

impl Problems<'_> {
    pub(super) fn configuration(&mut self) {
        self.files();
        self.pending_edits();
        self.profile();
        self.log_size();
        self.peer_settings();
        let current = self.sources.local.live.current();
        if let Some(what) = current.certificate_end.as_ref().and_then(|end| expiry(end, unix_ms())) {
            self.raise(Kind::CertificateExpiring, what);
        }
    }

    fn files(&mut self) {
        let live = &self.sources.local.live;
        if let Some((why, since)) = live.fault() {
            let what = format!("the configuration on disk is not in use: {why}");
            self.raise(Kind::ConfigInvalid, what).since = since;
        }
        if let Some(why) = self.sources.installer.fault() {
            self.raise(
                Kind::ConfigNotApplied,
                format!("it cannot install the configuration of `holdfast config apply`: {why}"),
            );
        }
        if let Some((why, since)) = live.adoption_fault() {
            let what = format!("it cannot adopt the newer node addresses of its peers: {why}");
            self.raise(Kind::MembershipNotAdopted, what).since = since;
        }
        let current = live.current();
        if let Some(wanted) = current.pending_move() {
            let (address, still) = (wanted.address, current.own().address);
            let ports = format!("ports {} and {}", wanted.replication_port, wanted.control_port);
            let what = format!("it is configured to be at {address}, {ports}, but is still at {still}");
            self.raise(Kind::AddressChangePending, what);
        }
    }

    /// Reports edits of the file that are not in effect yet. Addresses, certificates, `[web]` and `[alerts]` are not
    /// compared here, because they are reloaded automatically.
    fn pending_edits(&mut self) {
        let current = self.sources.local.live.current();
        let (running, file) = (&*self.sources.local.running(), current.file());
        let units_differ = match self.sources.agent.units_config() {
            Some(in_use) => in_use.fingerprint != units_fingerprint(&file.units),
            None => running.units != file.units,
        };
        let sections = [
            ("`socket`", running.socket != file.socket),
            (
                "[cluster]",
                running.cluster.name != file.cluster.name || running.never_serves() != file.never_serves(),
            ),
            ("[store]", running.store != file.store),
            ("[mount]", running.mount != file.mount),
            ("[scrub]", running.scrub != file.scrub),
            ("[classes]", current.config.classes != file.classes),
            ("[floors]", running.floors != file.floors),
            ("[timers]", running.timers != file.timers),
            ("[vip]", running.vip != file.vip),
            ("[watchdog]", running.watchdog != file.watchdog),
            ("[[unit]]", units_differ),
        ];
        let edited = Vec::from_iter(sections.iter().filter(|(_, differs)| *differs).map(|(name, _)| *name));
        let how = match edited.as_slice() {
            [] => return,
            ["[[unit]]"] if self.sources.agent.units_config().is_some() => {
                "run `systemctl reload vip-agent`, which restarts the units whose commands changed"
            }
            ["[classes]"] => "run `holdfast config apply`",
            _ => "run `holdfast config apply` and `holdfast cluster restart`, which can interrupt calls",
        };
        let (path, edited) = (escape::path(&running.file), words::list(&edited));
        let what = format!("changes to {edited} are not in effect yet, in {path}");
        self.advise(Kind::ConfigPending, what, format!("Undo the edit, or {how}."));
    }

    /// Reports that this release has another version of the site's profile. That is the same on all nodes, so only the
    /// active one reports it.
    fn profile(&mut self) {
        let local = &self.sources.local;
        if let Some(name) = local
            .live
            .current()
            .changed_profile
            .as_ref()
            .filter(|_| local.is_active())
        {
            let what = format!("the profile {name} has changed");
            self.raise(Kind::ProfileChanged, what);
        }
    }

    fn log_size(&mut self) {
        let (actual, configured) = (
            self.sources.local.handle.log_bytes(),
            self.sources.local.config.store.log_bytes,
        );
        // The two may differ by one segment, which is at most a sixteenth of the log.
        let exceeds = |one: u64, other: u64| one > other + other / 16;
        let advice = if exceeds(configured, actual) {
            "The log grows at a start after a graceful stop, if the volume has room; the journal of the last start \
             gives the reason. Make room, then run `holdfast cluster restart --all`, which interrupts calls."
                .to_owned()
        } else if exceeds(actual, configured) {
            "A log never shrinks, and a larger one does no harm. Set `store.log_mib` to the actual size.".to_owned()
        } else {
            return;
        };
        let what = format!(
            "its log has {} MiB, but `store.log_mib` is {}",
            actual >> 20,
            configured >> 20
        );
        self.advise(Kind::LogSizeDiffers, what, advice);
    }

    fn peer_settings(&mut self) {
        let sources = self.sources;
        let current = sources.local.live.current();
        let (own, members, settings) = (&sources.local.node().name, current.members(), sources.agent.settings());
        let state = sources.peers.state();
        let answers = |(peer, _): &(&String, _)| !current.is_removed(peer) && !state.silent.contains_key(*peer);
        if let Some(what) = clocks::describe_skew(state.peers.iter().filter(answers)) {
            self.raise(Kind::ClockSkew, what);
        }
        for (peer, heard) in state.peers.iter().filter(answers) {
            let differences = summary::differences(&settings, &heard.status.settings);
            if !differences.is_empty() {
                let what = format!("{peer} has different settings than {own}: {}", differences.join("; "));
                self.raise(Kind::ConfigDiffers, what).subject.clone_from(peer);
            }
            let differs = |theirs: &Members| theirs.revision == members.revision && theirs.nodes != members.nodes;
            if heard.status.members.as_ref().is_some_and(differs) {
                let what = format!("{peer} has different node addresses in its configuration than {own}");
                self.raise(Kind::MembershipDiffers, what).subject.clone_from(peer);
            }
        }
    }
}

fn expiry(end: &End, now_unix_ms: u64) -> Option<String> {
    let now_s = i64::try_from(now_unix_ms / 1000).unwrap_or(i64::MAX);
    let (file, day, left_s) = (escape::path(&end.file), &end.day, end.unix_s.saturating_sub(now_s));
    Some(match left_s / DAY_S {
        _ if left_s < 0 => format!("the certificate {file} expired on {day}"),
        0 => format!("the certificate {file} expires within a day, on {day}"),
        1 => format!("the certificate {file} expires on {day}, in a day"),
        days if days <= WARN_DAYS => format!("the certificate {file} expires on {day}, in {days} days"),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_reported_from_thirty_days_before_it_expires() {
        let end = End {
            file: "node.pem".into(),
            unix_s: 100 * DAY_S,
            day: "1970-04-11".into(),
        };
        let what = |now_s: i64| expiry(&end, u64::try_from(now_s).unwrap() * 1000);
        assert_eq!(what(69 * DAY_S), None);
        assert!(what(70 * DAY_S).unwrap().ends_with("expires on 1970-04-11, in 30 days"));
        assert!(what(99 * DAY_S).unwrap().ends_with("in a day"));
        assert!(what(100 * DAY_S).unwrap().contains("within a day"));
        assert!(what(100 * DAY_S + 1).unwrap().ends_with("expired on 1970-04-11"));
    }
}
