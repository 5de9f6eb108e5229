//! Notices about the configuration, the certificates and the clock.

use holdfast_config::tls_files::End;
use holdfast_config::units_fingerprint;
use holdfast_proto::control::Members;
use holdfast_replicator::clock::unix_ms;

use super::Notices;
use crate::report::catalog;
use crate::{alike, clocks, escape, words};

/// A certificate is reported this long before it expires.
const WARN_DAYS: i64 = 30;
const DAY_S: i64 = 24 * 60 * 60;

impl Notices<'_> {
    pub(super) fn configuration(&mut self) {
        self.files();
        self.pending_edits();
        self.log_size();
        self.peer_settings();
        let current = self.shared.live.now();
        if let Some(what) = current.certificate_end.as_ref().and_then(|end| expiry(end, unix_ms())) {
            let advice = "With an expired certificate, this node opens no new connections and its daemon does not start. \
                          Renew it as \"Certificates\" in docs/operations.md describes.";
            self.alarm(catalog::CERTIFICATE_EXPIRING, what, advice);
        }
    }

    /// The advice for a change that takes a restart, which depends on the role.
    fn how_to_restart(&self) -> &'static str {
        if self.serves() {
            "run `holdfast switchover`, which interrupts calls, and then `systemctl restart holdfast vip-agent` on this node"
        } else {
            "run `systemctl restart holdfast vip-agent` on this node while both other nodes are healthy"
        }
    }

    fn files(&mut self) {
        let live = &self.shared.live;
        if let Some((why, since)) = live.fault() {
            let advice = "The daemon keeps its previous configuration, but it would not start again. Fix what `holdfast \
                          config validate` reports before you restart it.";
            let what = format!("the configuration on disk is not in use: {why}");
            self.alarm(catalog::CONFIG_INVALID, what, advice).since_unix_ms = since;
        }
        if let Some((why, since)) = live.deaf() {
            let what = format!("it cannot adopt the newer node addresses of its peers: {why}");
            let advice = "If this node was removed or replaced, stop it. Otherwise fix the cause; its configuration file \
                          must be writable. It retries every ten seconds.";
            self.alarm(catalog::MEMBERSHIP_NOT_ADOPTED, what, advice).since_unix_ms = since;
        }
        let current = live.now();
        if let Some(wanted) = current.to_move_to() {
            let (address, still) = (wanted.address, current.own().address);
            let ports = format!("ports {} and {}", wanted.replication_port, wanted.control_port);
            let what = format!("it is configured to be at {address}, {ports}, but is still at {still}");
            let advice = "If this machine is moving, give it that address and run `systemctl restart holdfast`. If another \
                          machine has replaced it, run `systemctl disable --now holdfast vip-agent`.";
            self.alarm(catalog::ADDRESS_CHANGE_PENDING, what, advice);
        }
    }

    /// Addresses, certificates, `[web]` and `[alerts]` follow the file, so they are never pending.
    fn pending_edits(&mut self) {
        let current = self.shared.live.now();
        let (running, file) = (&*self.shared.config, current.edited.as_ref().unwrap_or(&current.config));
        let units_differ = match self.shared.units_config() {
            Some(in_use) => in_use.fingerprint != units_fingerprint(&file.units),
            None => running.units != file.units,
        };
        let sections = [
            ("`socket`", running.socket != file.socket),
            ("[cluster]", running.cluster.name != file.cluster.name),
            ("[store]", running.store != file.store),
            ("[mount]", running.mount != file.mount),
            ("[scrub]", running.scrub != file.scrub),
            ("[classes]", running.classes != file.classes),
            ("[floors]", running.floors != file.floors),
            ("[timers]", running.timers != file.timers),
            ("[vip]", running.vip != file.vip),
            ("[watchdog]", running.watchdog != file.watchdog),
            ("[[unit]]", units_differ),
        ];
        let edited = Vec::from_iter(sections.iter().filter(|(_, differs)| *differs).map(|(name, _)| *name));
        let how = match edited.as_slice() {
            [] => return,
            ["[[unit]]"] if self.shared.units_config().is_some() => {
                "run `systemctl reload vip-agent`, which restarts the units whose commands changed"
            }
            _ => self.how_to_restart(),
        };
        let (path, edited) = (escape::path(&running.file), words::list(&edited));
        let what = format!("changes to {edited} are not in effect yet, in {path}");
        self.alarm(catalog::CONFIG_PENDING, what, format!("Undo the edit, or {how}."));
    }

    fn log_size(&mut self) {
        let (actual, configured) = (self.shared.handle.log_bytes(), self.shared.config.store.log_bytes);
        // The two may differ by one segment, which is at most a sixteenth of the log.
        let exceeds = |one: u64, other: u64| one > other + other / 16;
        let advice = if exceeds(configured, actual) {
            format!(
                "The log grows at a start after a graceful stop, if the volume has room; the journal of the last start \
                 gives the reason. Make room, then {}.",
                self.how_to_restart()
            )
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
        self.inform(catalog::LOG_SIZE_DIFFERS, what, advice);
    }

    fn peer_settings(&mut self) {
        let shared = self.shared;
        let current = shared.live.now();
        let (own, members, settings) = (&shared.node().name, current.members(), shared.settings());
        let state = shared.peer_state();
        let answers = |(peer, _): &(&String, _)| !current.is_removed(peer) && !state.silent.contains_key(*peer);
        if let Some(what) = clocks::apart(state.peers.iter().filter(answers)) {
            let advice = "Fix the clock (`timedatectl`, `chronyc tracking`). Replication does not use it, but file times \
                          and call records would jump at a failover.";
            self.alarm(catalog::CLOCK_SKEW, what, advice);
        }
        for (peer, heard) in state.peers.iter().filter(|(peer, _)| !current.is_removed(peer)) {
            let differences = alike::differences(&settings, &heard.status.settings);
            if !differences.is_empty() {
                let what = format!("{peer} has different settings than {own}: {}", differences.join("; "));
                let advice = "The VIP or the PBX may be missing after a failover. Make the settings equal, as \"Change the \
                              configuration\" in docs/operations.md describes.";
                self.alarm(catalog::CONFIG_DIFFERS, what, advice)
                    .subject
                    .clone_from(peer);
            }
            let differs = |theirs: &Members| theirs.revision == members.revision && theirs.nodes != members.nodes;
            if heard.status.members.as_ref().is_some_and(differs) {
                let what = format!("{peer} has different node addresses in its configuration than {own}");
                let advice = "Make `[[cluster.nodes]]` identical on all nodes, or run `holdfast node move` for the node \
                              that has moved.";
                self.alarm(catalog::MEMBERSHIP_DIFFERS, what, advice)
                    .subject
                    .clone_from(peer);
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
