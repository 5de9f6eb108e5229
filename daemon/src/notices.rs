//! What an operator should know of this node: what is wrong, since when, what happens next, what to do.

use super::alike;
use super::clocks;
use super::orders::OrderBook;
use super::repair::Damage;
use super::shared::Shared;
use crate::report::catalog;
use crate::words;
use holdfast_config::tls_files::End;
use holdfast_proto::control::{AgentReport, Members, Notice};
use holdfast_replicator::clock::unix_ms;
use holdfast_replicator::disk_health::Fault;
use holdfast_replicator::fitness::UNAPPLIED_MAX;
use holdfast_replicator::roles::Role;
use holdfast_replicator::view::View;

/// So long before a certificate runs out status says so.
const WARN_DAYS: i64 = 30;
const DAY_S: i64 = 24 * 60 * 60;
const KEPT_MS: u64 = 24 * 60 * 60 * 1000;

fn notice(id: &str, what: String, advice: &str, since_unix_ms: u64, serious: bool) -> Notice {
    Notice {
        what,
        advice: advice.into(),
        since_unix_ms,
        serious,
        id: id.into(),
        subject: String::new(),
    }
}

/// A moment of CLOCK_BOOTTIME as wall time.
fn wall(moment_ms: u64, now_ms: u64) -> u64 {
    unix_ms().saturating_sub(now_ms.saturating_sub(moment_ms))
}

pub(crate) fn of(
    shared: &Shared,
    view: &View,
    agent: Option<&AgentReport>,
    mount_fault: Option<(String, u64)>,
    agent_gone: Option<u64>,
    now: u64,
) -> Vec<Notice> {
    let mut found = Vec::new();
    // A past event is reported for a day, or until `holdfast clear`.
    let is_news = |at_ms: u64| now < at_ms + KEPT_MS && !shared.orders.is_cleared(wall(at_ms, now));
    if let Some(peer) = shared.handle.lineage().outlived() {
        found.push(notice(catalog::STORE_OBSOLETE,
            format!("what this node has is from before `holdfast recover`: {peer} and another node have gone on from there without it"),
            "It serves nothing any more, and never will with this store. Save what only it has, if anything (stop it, then `holdfast export`); start it with an empty store, and it gets a copy by itself: see `A new replica` in the runbook.",
            0,
            true,
        ));
    } else if let Some(why) = &view.halted {
        found.push(notice(catalog::NODE_HALTED, format!("stopped by itself: {why}"), "This node serves nothing until it is repaired: save its log output, mend its disk, restart the daemon; if that doesn't help, see `A new replica` in the runbook. The two others go on.", 0, true));
    }
    if let Some(at) = shared.handle.lineage().elsewhere().filter(|_| view.leader.is_none()) {
        found.push(notice(catalog::STORE_EMPTY,
            format!("this node's store is empty, and {at} had the data: without it no empty file system is begun"),
            "Start that node; this one gets a copy by itself. If its data is lost, too, and you mean to begin with nothing: stop the daemon on each node with an empty store, remove the folder `store.path` there, and start them.",
            0,
            true,
        ));
    }
    if shared.handle.is_recovering() {
        found.push(notice(catalog::RECOVERY_WAITING,
            "this replica was made the only one by `holdfast recover`, and waits for the first of its new peers".into(),
            "Nothing is served before one has a whole copy. `holdfast node replace NAME --ca DIR` here lets a new machine in; a lost node that still has its configuration is started with an empty store. It gets its copy by itself.",
            0,
            true,
        ));
    }
    if let Some(trouble) = &view.disk {
        let advice = match trouble.fault {
            Fault::Unreadable(_) => {
                "It doesn't take the active role until its daemon is started anew: look at the disk first (kernel log, `smartctl`)."
            }
            Fault::Full => {
                "The others don't wait for it. Enlarge the volume that holds its store, or remove what else lies there (`df`, and `df -i`: inodes): it goes on by itself. While it waits it keeps the log; when that is full, too, it falls behind."
            }
            Fault::Mending => "It can take the active role again after half a minute without trouble.",
            Fault::Stalled | Fault::Mute | Fault::Slow(_) => {
                "While both others are here nobody waits for it, and if it is active it gives the role away by itself. Look at the disk (kernel log, `smartctl`) and at what else uses it."
            }
        };
        found.push(notice(
            catalog::DISK_ERROR,
            trouble.fault.to_string(),
            advice,
            unix_ms().saturating_sub(trouble.for_ms),
            trouble.fault != Fault::Mending,
        ));
    }
    if let Some((why, since)) = mount_fault {
        found.push(notice(
            catalog::MOUNT_FAILED,
            format!("the mount failed: {why}"),
            "It is tried again twice a second; until it works this node can't take over.",
            since,
            true,
        ));
    }
    let mount_lost_ms = shared.inner().mount_lost_ms;
    if let Some(at_ms) = mount_lost_ms.filter(|at_ms| is_news(*at_ms)) {
        found.push(notice(catalog::MOUNT_LOST,
            format!("{} was unmounted or covered by something else while this node was active", shared.config.mount.path.display()),
            "The PBX was restarted on a new mount, here or on a standby. Find out what did it, then run `holdfast clear`.",
            wall(at_ms, now),
            true,
        ));
    }
    for directory in &shared.inner().foreign_mounts {
        found.push(notice(
            catalog::FOREIGN_MOUNT,
            format!("another file system is mounted on {directory:?}, so what is written there is not replicated"),
            "Stop the PBX, save those files, unmount it and copy the files into the directory.",
            0,
            true,
        ));
    }
    if agent.is_none() && shared.needs_agent() {
        found.push(notice(
            catalog::AGENT_DISCONNECTED,
            "vip-agent isn't connected".into(),
            "Start it (`systemctl start vip-agent`): without it this node can't take over.",
            agent_gone.unwrap_or(0),
            true,
        ));
    }
    if let Role::Suspended { grace_until_ms, .. } = view.role {
        let left = grace_until_ms.saturating_sub(now);
        found.push(notice(catalog::LEASE_EXPIRED,
            format!("no majority answers: requests wait, the address is released, the PBX is left running for {:.1} s more", left as f64 / 1000.0),
            "If a majority is back by then everything goes on here; else this node stops the PBX, and the other side elects a new active node.",
            0,
            true,
        ));
    }
    if view.full && matches!(view.role, Role::Active { .. } | Role::Suspended { .. }) {
        found.push(notice(catalog::DISK_FULL,
            "the disk of this node or of the better standby is below its reserve, of bytes or of inodes: writes that add something answer \"no space left\""
                .into(),
            "Remove files, or enlarge the volume that holds the store (`df` and `df -i` on each node say which); deleting still works, and so does, with a log of 512 MiB or more, writing over what is there, for a while.",
            0,
            true,
        ));
    }
    if !view.has_room && !matches!(view.role, Role::Active { .. } | Role::Suspended { .. }) {
        found.push(notice(catalog::DISK_FULL,
            "this node's disk is below the reserve, of bytes or of inodes".into(),
            "Writes go on while the other standby has room; without that one they would answer \"no space left\". Enlarge the volume that holds the store (`df` and `df -i`), or remove files.",
            0,
            true,
        ));
    }
    if view.forgetful {
        found.push(notice(catalog::UNCLEAN_SHUTDOWN,
            "this node stopped without a clean end and isn't yet sure to hold all that it had received".into(),
            "It takes no part in elections until it has caught up with an active node, all three nodes are here, or ten seconds have passed with one other (half a minute, if the third is heard and not elected): then the durable logs decide.",
            0,
            false,
        ));
    }
    if let Some(dropped) = shared
        .handle
        .dropped()
        .filter(|dropped| !shared.orders.is_cleared(dropped.at_unix_ms))
    {
        let count = words::count(dropped.changed.entries, "change");
        let what = if dropped.for_a_copy {
            format!(
                "{count} or more at the end of this node's log were given up when its store was copied, and it isn't known whether the others had them"
            )
        } else {
            format!(
                "{count} or more at the end of this node's log, which no majority had, were dropped when it followed the active node"
            )
        };
        found.push(notice(catalog::UNCOMMITTED_WRITES_DROPPED,
            what,
            &format!(
                "That happens to an active node that is cut off. All nodes hold the same, and nothing that was fsynced is missing; a write that waits for less (see `holdfast classes`) may have been answered all the same. They belonged to: {}.",
                shared.dropped_files(&dropped)
            ),
            dropped.at_unix_ms,
            false,
        ));
    }
    // What it names is to be looked at once; nothing that could still happen ends it.
    let alone = view.durable_alone_ms.map(|since| {
        let how = "the durable logs alone decided, without the third node";
        (since, how, "What was written")
    });
    // Who was active before, a node that has crashed doesn't know.
    let together = view.crashed_together_ms.map(|since| {
        let how = "the longest of the three logs decided";
        (since, how, "If the active node was one of them, what was written")
    });
    if let Some((since, how, what)) = alone.or(together).filter(|(since, ..)| is_news(*since)) {
        found.push(notice(catalog::UNSYNCED_WRITES_LOST,
            format!("after a crash of several nodes {how}"),
            &format!(
                "{what} in the last moment before the crash and never synced may be missing, new files with it. Files being written then: {}. This is reported for a day, or until `holdfast clear`; the log keeps it.",
                shared.last_changed_files()
            ),
            wall(since, now),
            true,
        ));
    }
    found.extend(of_damage(&shared.damage(), &shared.orders));
    let differences = shared.software_differences();
    if !differences.is_empty() {
        found.push(notice(catalog::SOFTWARE_DIFFERS,
            format!("this node would not start the same software as the active node: {}", differences.join("; ")),
            "Make it equal to the active node: pull or load the same images, and copy the files. Until then this node takes over only if no matching node can.",
            0,
            true,
        ));
    }
    if let Some(found_apart) = shared.divergence() {
        let what = match &found_apart.odd_one_out {
            Some(odd) => format!("{odd} doesn't hold the same as the two others"),
            None => "the replicas don't hold the same".into(),
        };
        found.push(notice(catalog::REPLICAS_DIFFER,
            what,
            "`holdfast check` says where, `holdfast check --repair` mends it; if that says that all is the same, `holdfast scrub` on each node verifies what the comparison goes by. Until then the odd one out becomes active only if no other can. See `A difference` in the runbook.",
            found_apart.since_unix_ms,
            true,
        ));
    }
    let scrub = shared.scrubber.message();
    if !scrub.trouble.is_empty() {
        found.push(notice(
            catalog::SCRUB_FAILED,
            scrub.trouble,
            "The scrub is tried again once a minute. Look at the disk (kernel log, `smartctl`).",
            0,
            true,
        ));
    }
    for id in &view.left_behind {
        found.push(notice(catalog::RESYNC_NEEDED,
            format!("{} fell behind what the log still holds", shared.name_of(*id)),
            "Its daemon has what differs copied from this node by itself, and catches up then; its own status says how far that is.",
            0,
            false,
        ));
    }
    for id in shared.offers_of_copies() {
        if view.peers.get(&id).is_some_and(|peer| peer.strange) {
            let name = shared.name_of(id);
            found.push(notice(catalog::RESYNC_BLOCKED,
                format!("{name} says that this node needs a copy of its store, and has itself another store than this node knows"),
                "Nothing is copied over this node's store. Find out which of the two has the right data: see `A new replica` in the runbook.",
                0,
                true,
            ));
        }
    }
    if let Some(why) = shared.no_copy() {
        found.push(notice(
            catalog::RESYNC_BLOCKED,
            format!("this node needs a copy of the active node's store, and that isn't begun: {why}"),
            "Mend what is said; it is tried again every second.",
            0,
            true,
        ));
    }
    for (id, peer) in &view.peers {
        if peer.strange {
            found.push(notice(catalog::STORE_CHANGED,
                format!(
                    "{} came back with another store than before; what it says is ignored",
                    shared.name_of(*id)
                ),
                if matches!(view.role, Role::Active { .. }) {
                    "If it was emptied or its disk was replaced: its daemon has this node's store copied by itself. If `store.path` is wrong there, or its volume isn't mounted: stop holdfast there and put that right. Never give it an older copy of a store."
                } else {
                    "It gets a copy from the active node by itself, or is heard again when the third node knows it with that store. If neither comes: see `A new replica` in the runbook."
                },
                0,
                view.leader.is_none(),
            ));
        }
        if shared.live.now().is_removed(&shared.name_of(*id)) {
            continue;
        }
        if let Some((entries, at_ms)) = peer.forgot.filter(|(_, at_ms)| is_news(*at_ms)) {
            found.push(notice(catalog::DISK_LOST_WRITES,
                format!(
                    "{} was started without {} that it had confirmed to be on its disk",
                    shared.name_of(*id),
                    words::count(entries, "change")
                ),
                "It has got them again. But such a node can lose what was acknowledged: see `A disk that forgets` in the runbook.",
                wall(at_ms, now),
                true,
            ));
        }
        if let Some((why, since)) = &peer.down {
            found.push(notice(
                catalog::REPLICATION_LINK_DOWN,
                format!("no replication to {}: {why}", shared.name_of(*id)),
                "It is tried again twice a second.",
                wall(*since, now),
                false,
            ));
        }
    }
    let current = shared.live.now();
    found.extend(
        current
            .certificate_end
            .as_ref()
            .and_then(|end| of_certificate(end, unix_ms())),
    );
    found.extend(of_files(shared));
    if let Some(step) = &view.handover {
        found.push(notice(
            catalog::SWITCHOVER_IN_PROGRESS,
            format!("the role is being handed over: {step}"),
            "It ends by itself.",
            0,
            false,
        ));
    }
    found
}

/// What the configuration file says and what is in use.
fn of_files(shared: &Shared) -> Vec<Notice> {
    let mut found = Vec::new();
    if let Some((why, since)) = shared.live.fault() {
        found.push(notice(catalog::CONFIG_INVALID,
            format!("what the configuration's files say isn't in use: {why}"),
            "This daemon goes on with what it had before, and wouldn't start again. Don't restart it before they are mended (`holdfast config validate FILE`): they are looked at every second.",
            since,
            true,
        ));
    }
    if let Some((why, since)) = shared.live.deaf() {
        found.push(notice(catalog::MEMBERSHIP_DIFFERS,
            format!("the other nodes have newer addresses of the nodes, and they aren't taken over here: {why}"),
            "This node goes on with those that it has. If it was taken out of the cluster or replaced: stop it. Else mend what is said (its configuration file must be writable): it is tried again every ten seconds.",
            since,
            true,
        ));
    }
    let current = shared.live.now();
    if let Some(wanted) = current.to_move_to() {
        found.push(notice(catalog::ADDRESS_CHANGE_PENDING,
            format!(
                "this node is to be at {}, ports {} and {}, and is still at {}",
                wanted.address,
                wanted.replication_port,
                wanted.control_port,
                current.own().address
            ),
            "The others look for it there. If this machine is to move: give it that address, then `systemctl restart holdfast`. If another machine was put in its place: stop this one (`systemctl disable --now holdfast vip-agent`), or two will have one address.",
            0,
            true,
        ));
    }
    found.extend(of_log(shared.handle.log_bytes(), shared.config.store.log_bytes));
    let (own, settings) = (current.members(), shared.settings());
    let inner = shared.inner();
    let here = |(peer, _): &(&String, _)| !current.is_removed(peer) && !inner.silent.contains_key(*peer);
    if let Some(what) = clocks::apart(inner.peers.iter().filter(here)) {
        let advice = "Files get the active node's time: with this node they would jump, call records, too. Nothing else depends on it. Put the clock right (`timedatectl`, `chronyc tracking`).";
        found.push(notice(catalog::CLOCK_SKEW, what, advice, 0, true));
    }
    for (peer, heard) in &inner.peers {
        if current.is_removed(peer) {
            continue;
        }
        let differences = alike::differences(&settings, &heard.status.settings);
        if !differences.is_empty() {
            found.push(notice(catalog::CONFIG_DIFFERS,
                format!("{peer} has other settings than this node: {}", differences.join("; ")),
                "They must be the same on all three, or the PBX or its address may be missing after a change of the active node. Mend the file that is wrong and restart its daemon and vip-agent (`systemctl restart holdfast vip-agent`), a standby's first; on the active node that ends all calls, so call `holdfast switchover` before, at night.",
                0,
                true,
            ));
        }
        let differs = |theirs: &&Members| theirs.revision == own.revision && theirs.nodes != own.nodes;
        if heard.status.members.as_ref().filter(differs).is_some() {
            found.push(notice(catalog::MEMBERSHIP_DIFFERS,
                format!("{peer} has other addresses of the nodes in its configuration than this node"),
                "`[[cluster.nodes]]` must be the same on all three. Put them right by hand, or call `holdfast node move` for the node that moved.",
                0,
                true,
            ));
        }
    }
    found
}

/// A segment, a sixteenth of a log at most, is what the two may differ by.
fn of_log(has: u64, configured: u64) -> Option<Notice> {
    let is_more = |one: u64, other: u64| one > other + other / 16;
    let advice = if is_more(configured, has) {
        "It is made longer when the daemon starts after an orderly stop, if its volume then has as much free as the longer log takes and adds together, and a quarter more (`df`): make room, then `systemctl restart holdfast` (on the active node that ends all calls: `holdfast switchover` first, at night). The log output of the last start says what was in the way."
    } else if is_more(has, configured) {
        "A log is never made shorter, and a longer one does no harm: put the number that it has into the configuration. Only a new store gets a shorter one (see `A new replica` in the runbook)."
    } else {
        return None;
    };
    let what = format!(
        "this node's log has {} MiB, and `store.log_mib` is {}",
        has >> 20,
        configured >> 20
    );
    Some(notice(catalog::LOG_SIZE_DIFFERS, what, advice, 0, false))
}

fn of_damage(damage: &Damage, orders: &OrderBook) -> Vec<Notice> {
    let mut found = Vec::new();
    if let Some((_, why)) = damage.left.first_key_value() {
        found.push(notice(catalog::CORRUPT_BLOCKS,
            format!(
                "{} on this node's disk {} damaged and not mended yet: {why}",
                words::count(damage.left.len() as u64, "block"),
                if damage.left.len() == 1 { "is" } else { "are" }
            ),
            "Reads of them fail here; mending is tried again twice a minute. `holdfast scrub` names them. If this node is active, move the role to one that is sound.",
            damage.left_since_unix_ms,
            true,
        ));
    }
    if damage.mended > 0 && !orders.is_cleared(damage.mended_unix_ms) {
        found.push(notice(
            catalog::CORRUPTION_REPAIRED,
            format!(
                "{} on this node's disk had rotted, and a peer has given the right bytes back",
                words::count(damage.mended, "block")
            ),
            "Nothing is lost. Look at the disk's health (`smartctl`): what rots once rots again.",
            damage.mended_unix_ms,
            false,
        ));
    }
    found
}

fn of_certificate(end: &End, now_unix_ms: u64) -> Option<Notice> {
    let now_s = i64::try_from(now_unix_ms / 1000).unwrap_or(i64::MAX);
    let (file, day, left_s) = (end.file.display(), &end.day, end.unix_s.saturating_sub(now_s));
    let what = match left_s / DAY_S {
        _ if left_s < 0 => format!("the certificate {file} ran out on {day}"),
        0 => format!("the certificate {file} runs out today or tomorrow, on {day}"),
        1 => format!("the certificate {file} runs out on {day}, in a day"),
        days if days <= WARN_DAYS => format!("the certificate {file} runs out on {day}, in {days} days"),
        _ => return None,
    };
    let advice = "From then on this node connects to nobody anew and its daemon doesn't start; connections that stand go on. Renew it in time: see `Certificates` in the runbook.";
    Some(notice(catalog::CERTIFICATE_EXPIRING, what, advice, 0, true))
}

pub(crate) fn cannot_take_over(
    shared: &Shared,
    view: &View,
    agent: Option<&AgentReport>,
    mount_fault: Option<&(String, u64)>,
    offer: Option<String>,
) -> Vec<String> {
    let mut because = Vec::new();
    match agent {
        None if shared.needs_agent() => because.push("vip-agent isn't connected".into()),
        Some(report) if !report.eligible => because.extend(report.not_eligible_because.clone()),
        _ => {}
    }
    if shared.is_drained() {
        because.push("it is drained".into());
    }
    if !shared.software_differences().is_empty() {
        because.push("its software differs from the active node's".into());
    }
    because.extend(mount_fault.map(|(why, _)| format!("the mount failed: {why}")));
    because.extend(view.halted.as_ref().map(|_| "it stopped by itself".into()));
    because.extend(view.disk.as_ref().map(|trouble| trouble.fault.to_string()));
    if view.forgetful {
        because.push("it is catching up after a stop without a clean end".into());
    }
    if view.lag.is_far() {
        because.push(format!(
            "it is catching up: {} of the log are missing",
            words::bytes(view.lag.bytes)
        ));
    }
    because.extend(offer.map(|active| format!("{active} says that it needs a copy of the store")));
    if view.unapplied.bytes > UNAPPLIED_MAX {
        let (backlog, now_ms) = (&view.unapplied, view.at_ms);
        because.push(applying(
            backlog.bytes,
            backlog.left_ms(now_ms),
            backlog.still_ms(now_ms),
        ));
    }
    if !view.has_room {
        because.push("its disk is below the reserve, of bytes or of inodes".into());
    }
    if shared.odd_one_out().as_ref() == Some(&shared.node().name) {
        because.push("it doesn't hold the same as the two others: `holdfast check --repair`".into());
    }
    because
}

/// Times of 0: it isn't known how long it takes; it does become less.
fn applying(bytes: u64, left_ms: u64, still_ms: u64) -> String {
    let outlook = match (left_ms, still_ms) {
        (0, 0) => String::new(),
        (_, 0) => format!(", about {} left", words::seconds(left_ms)),
        _ => format!(", and for {} that hasn't become less", words::seconds(still_ms)),
    };
    format!(
        "it is still applying {} of what it has received{outlook}: its disk is slower than the others', or it was just started",
        words::bytes(bytes)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_says_how_long_it_takes_or_that_it_stands_still() {
        assert!(applying(200 << 20, 0, 0).contains("200.0 MiB of what it has received: its disk"));
        assert!(applying(200 << 20, 2500, 0).contains("received, about 2.50 s left: "));
        assert!(applying(200 << 20, 2500, 7000).contains("received, and for 7.00 s that hasn't become less: "));
    }

    #[test]
    fn a_certificate_is_warned_of_from_thirty_days_before_its_end() {
        let end = End {
            file: "node.pem".into(),
            unix_s: 100 * DAY_S,
            day: "1970-04-11".into(),
        };
        let what = |now_s: i64| of_certificate(&end, u64::try_from(now_s).unwrap() * 1000).map(|notice| notice.what);
        assert_eq!(what(69 * DAY_S), None);
        let text = what(70 * DAY_S).unwrap();
        assert!(text.ends_with("runs out on 1970-04-11, in 30 days"), "{text}");
        assert!(what(99 * DAY_S).unwrap().ends_with("in a day"));
        assert!(what(100 * DAY_S).unwrap().contains("today or tomorrow"));
        assert!(what(100 * DAY_S + 1).unwrap().ends_with("ran out on 1970-04-11"));
    }
}
