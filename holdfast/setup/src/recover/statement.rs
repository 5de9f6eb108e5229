//! The texts that the operator sees before and after `holdfast recover`.

use holdfast_cluster::server::paths::path;
use holdfast_config::Config;
use holdfast_health::status::words;
use holdfast_replicator::node::last_changed::last_changed;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::meta::rocks::Rocks;
use holdfast_storage::open::kept::last_change_of;
use holdfast_storage::open::{Opened, recover};
use holdfast_storage::types::Ino;
use holdfast_system::clock::Clock;
use holdfast_system::escape;

use super::Found;
use crate::kept;
use crate::server::last_heard::LastHeard;

const FILES_NAMED: usize = 20;

/// Returns the names of the other two nodes.
pub(super) fn others(config: &Config) -> [&str; 2] {
    let [one, two] = [1, 2].map(|step| (config.this + step) % 3);
    [one.min(two), one.max(two)].map(|node| config.cluster.nodes[node].name.as_str())
}

/// Explains what the recovery would lose, when not to run it, and what follows from it.
pub(super) fn statement(config: &Config, found: &Found, is_alone: bool) -> anyhow::Result<String> {
    let node = &config.cluster.nodes[config.this].name;
    let [one, two] = others(config);
    let loss = match found {
        Found::Current(opened) => loss_with_current_state(config, opened)?,
        Found::Kept(kept) => format!(
            "The resync of {node}'s replica of cluster {} is unfinished, so the cluster would continue from the consistent \
             state that {node} has kept from before it. That state {}.\n\nAll later changes will be lost permanently, \
             including those that the resync has already transferred.",
            config.cluster.name,
            kept::describe(&kept.record)
        ),
    };
    let instead = match found {
        Found::Current(_) => {
            "Bring that node back instead: two nodes form a quorum automatically, and nothing is lost."
        }
        Found::Kept(_) => "That store is newer: bring its node back and start this one, so that the resync can finish.",
    };
    let then = if is_alone {
        consequences(node, one, two)
    } else {
        format!(
            "With --force, the cluster continues from this replica and refuses the old stores of {one} and {two}. Erase \
             both: if they start together and reach no new node, they serve their outdated data. Service resumes when \
             one new node has been resynced, so that every commit is on two disks again."
        )
    };
    Ok(format!(
        "{loss}\n\nIf the store of {one} or of {two} still exists, do not continue. {instead}\n\n{then}"
    ))
}

fn loss_with_current_state(config: &Config, opened: &Opened<RealDisk, Rocks>) -> anyhow::Result<String> {
    let node = &config.cluster.nodes[config.this].name;
    let [one, two] = others(config);
    let last = opened.recovered.last;
    let changed = last_change_of(opened).map_or_else(
        || "written at an unknown time".to_owned(),
        |time| {
            let unix_ms = u64::try_from(time.secs).unwrap_or(0) * 1000;
            format!("written at {} by the active node's clock", Clock::read().at(unix_ms))
        },
    );
    let files = match last_files(opened) {
        files if files.is_empty() => String::new(),
        files => format!("Most recently changed files, newest first: {}.\n", files.join(", ")),
    };
    let end = if opened.clean {
        "It shut down gracefully, so it has everything that it received."
    } else {
        "It had an unclean shutdown, so changes that it received but had not synced may be missing."
    };
    let heard = match recover::outlived(opened.store.data.disk())? {
        Some(by) => format!(
            "WARNING: this store is obsolete. {} has served since an earlier recovery, and all that it wrote would be lost.",
            escape::printable(&by)
        ),
        None => describe_last_heard(node, LastHeard::read(&config.store.path)),
    };
    Ok(format!(
        "{node}'s replica of cluster {} ends at log entry {last}, {changed}.\n{end}\n\nChanges that {one} and {two} \
         acknowledged but {node} did not receive will be lost permanently. This affects new files and the ends of \
         files that were being written.\n{files}{heard}",
        config.cluster.name
    ))
}

fn consequences(node: &str, one: &str, two: &str) -> String {
    format!(
        "With --alone, {node} serves at once and its disk has the only copy. Until a second node has joined, a crash \
         loses the writes that were not synced, and a disk failure loses everything.\n\n{one} and {two} must be off and \
         stay off until their stores are erased. If both run and cannot reach {node}, they serve their own data with a \
         second PBX, and the two sets of data can never be merged. When the sides meet, {node} stops if the other \
         two serve now and go on doing so, or if they have served longer from now on; otherwise they stop."
    )
}

/// Describes what this node lacked when it last knew a leader.
pub fn describe_last_heard(node: &str, heard: Option<LastHeard>) -> String {
    let Some(LastHeard {
        leader,
        unix_ms,
        lacked,
    }) = heard
    else {
        return format!("If {node} was up to date when they failed (no lag in `holdfast status`), nothing is lost.");
    };
    let at = Clock::read().at(unix_ms);
    match lacked {
        _ if leader == node => format!("{node} was the leader until {at} and has every change up to then."),
        0 => {
            format!("{leader} was the leader until {at}, and {node} was up to date then. Only later changes are lost.")
        }
        lacked => format!(
            "{leader} was the leader until {at}, and {node} was {} behind then. Those changes and all later ones are \
             lost.",
            words::bytes(lacked)
        ),
    }
}

/// Returns the paths of the files that changed last. A file that the replica has not applied yet has only its name.
fn last_files(opened: &Opened<RealDisk, Rocks>) -> Vec<String> {
    let changed = last_changed(&opened.log.reader(), opened.recovered.last);
    let name = |ino: &Ino| match opened.store.inode(*ino) {
        Ok(inode) if inode.is_file() && inode.nlink > 0 => {
            path(&opened.store, *ino).ok().map(|path| format!("/{path}"))
        }
        Ok(_) => None,
        Err(_) => {
            let name = changed.named.get(ino)?;
            Some(format!("a new file named {}", escape::quoted(name)))
        }
    };
    let mut files = changed.files.iter();
    let mut names: Vec<String> = files.by_ref().filter_map(name).take(FILES_NAMED).collect();
    // The remaining files are not counted, because finding each name takes a search of its directory.
    names.extend(files.find_map(name).map(|_| "and more".to_owned()));
    names
}

pub(super) fn next_steps(config: &Config, is_alone: bool) -> String {
    let (at_start, after_resync) = if is_alone {
        (
            " \n     The PBX then starts, unless `holdfast status` shows a drain or a stop.",
            "The quorum returns",
        )
    } else {
        ("", "Service resumes")
    };
    let others = others(config);
    format!(
        "Next steps:\n  1. Start this node: `systemctl start holdfast vip-agent`.{at_start}\n  2. Run `holdfast node replace \
         {} --ca DIR` here, with --addr if the new machine has another address.\n     Run the command that it prints \
         on the new machine. {after_resync} when the resync has finished; `holdfast status` shows its progress.\n  \
         3. Repeat step 2 for {}.\n",
        others[0], others[1]
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_statement_says_what_the_node_lacked_when_it_last_heard_a_leader() {
        let describe = |leader: &str, lacked| {
            let heard = LastHeard {
                leader: leader.into(),
                unix_ms: 1_700_000_000_000,
                lacked,
            };
            describe_last_heard("n1", Some(heard))
        };
        assert!(describe("n1", 0).starts_with("n1 was the leader until"));
        assert!(describe("n2", 0).contains("n1 was up to date then"));
        assert!(describe("n2", 3 << 20).contains("n1 was 3.0 MiB behind then"));
    }
}
