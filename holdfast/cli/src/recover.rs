//! `holdfast recover`: two nodes are gone for good, and the third is to go on. Says what may be missing, asks, and makes
//! this node's replica the beginning of a new history; the others' old stores are refused from then on.

mod alone;
mod empty;

use std::fs::File;
use std::io::{BufRead as _, Write as _};
use std::path::PathBuf;

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use holdfast_admin::export::lock;
use holdfast_config::Config;
use holdfast_replicator::internal::record_confirmation;
use holdfast_replicator::node::last_changed::last_changed;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::meta::rocks::Rocks;
use holdfast_storage::open::recover;
use holdfast_storage::open::{self, Opened};
use holdfast_storage::store::identity::Identity;
use holdfast_storage::types::Ino;
use rand::RngExt as _;
use serde_json::{Value, json};

use crate::clock::Clock;
use crate::last_heard::LastHeard;
use crate::output::{complain, print};
use crate::paths::path;
use crate::{escape, words};

/// In the store's folder, one line for the beginning of a recovery, and one for its end.
const RECORD: &str = "recovered.jsonl";
const FILES_NAMED: usize = 20;

const HELP: &str = "\
Changes that only the two lost nodes had are lost permanently. Read \"Two nodes are lost\" in
docs/troubleshooting.md first.

Examples:
  holdfast recover
  holdfast recover --force
  holdfast recover --alone
  holdfast recover --empty";

#[derive(Args)]
#[command(after_help = HELP)]
pub struct Recover {
    /// The configuration of this node, whose daemon must be stopped, except with --empty
    #[arg(long, value_name = "FILE", default_value = holdfast_config::defaults::CONFIG_FILE)]
    config: PathBuf,
    /// Recover after a confirmation, and serve once a second node has the data. Without this flag or --alone, only show
    /// what would be lost
    #[arg(long)]
    force: bool,
    /// Recover after a confirmation, and serve at once from this one disk. Both other nodes must be off and stay off
    #[arg(long)]
    alone: bool,
    /// All three stores are lost: let the running nodes create an empty file system, after a confirmation
    #[arg(long, conflicts_with_all = ["force", "alone"])]
    empty: bool,
}

impl Recover {
    pub fn run(self) -> anyhow::Result<()> {
        let config = holdfast_config::load_without_keys(&self.config)?;
        if self.empty {
            return empty::run(&config);
        }
        let store = &config.store.path;
        let _held_until_the_end = lock(store)?;
        let warnings = if self.alone {
            alone::check(&config)?
        } else {
            String::new()
        };
        if self.go_on(&config)? && !self.alone {
            print(&next_steps(&config, false))?;
            return Ok(());
        }
        let opened = open_store(&config)?;
        recover::check(&opened)?;
        ensure!(
            !self.alone || opened.recovered.last.0 > 0,
            "this node's store is empty, so there is nothing to serve. Check `store.path` and that its volume is mounted"
        );
        complain(&(statement(&config, &opened, self.alone)? + &warnings));
        if !self.force && !self.alone {
            complain(
                "Nothing was changed. To recover, repeat the command with --force, or with --alone to serve at once.",
            );
            return Ok(());
        }
        if self.alone {
            let others: Vec<&str> = others(&config).collect();
            alone::confirm(others[0], others[1])?;
        }
        ask(&config.cluster.name)?;
        if self.alone {
            // The questions may have been open for a long time.
            alone::check(&config)?;
        }
        let epoch: u64 = rand::rng().random_range(1..=u64::MAX);
        // Before anything is changed: an interrupted one must not be without.
        let begun = json!({
            "recovery": "begun",
            "alone": self.alone,
            "last_index": opened.recovered.last.0,
            "term": opened.recovered.hard_state.term.0,
            "stopped_in_order": opened.clean,
            "epoch": format!("{epoch:016x}"),
        });
        record(&config, begun)?;
        open::unmark(&opened)?;
        let store_id = rand::rng().random();
        record_confirmation(&opened, store_id, Clock::read().now_unix_ms)?;
        let last = recover::force(opened, epoch, store_id)?;
        if self.alone {
            let disk = RealDisk::open(store).with_context(|| format!("opening {}", escape::path(store)))?;
            recover::allow_alone(&disk, Rocks::open(&store.join("meta"))?, last, config.this as u64 + 1)?;
        }
        record(&config, json!({"recovery": "done", "last_index": last.0}))?;
        print(&format!(
            "done: the cluster continues from this replica at log entry {last}; recorded in {}\n{}",
            escape::path(store.join(RECORD)),
            next_steps(&config, self.alone)
        ))?;
        Ok(())
    }
}

impl Recover {
    /// One that was interrupted when all had been applied and asked.
    fn go_on(&self, config: &Config) -> anyhow::Result<bool> {
        let store = &config.store.path;
        let disk =
            RealDisk::open(store).with_context(|| format!("opening the store directory {}", escape::path(store)))?;
        let Some(identity) = Identity::read(&disk)?.filter(|_| self.force || self.alone) else {
            return Ok(false);
        };
        if !recover::is_under_way(&disk)? {
            return Ok(false);
        }
        identity.must_be(&config.cluster.id, &config.cluster.nodes[config.this].name)?;
        let meta = Rocks::open(&store.join("meta"))?;
        let last = recover::go_on(&disk, meta, &identity)?;
        record(
            config,
            json!({"recovery": "done, after an interruption", "last_index": last.0}),
        )?;
        print(&format!(
            "done: the interrupted recovery is finished; the cluster continues from this replica at log entry \
             {last}\n"
        ))?;
        Ok(true)
    }
}

fn open_store(config: &Config) -> anyhow::Result<Opened<RealDisk, Rocks>> {
    let store = &config.store.path;
    let disk = RealDisk::open(store).with_context(|| format!("opening the store directory {}", escape::path(store)))?;
    let Some(identity) = Identity::read(&disk)? else {
        bail!(
            "there is no store in {} to recover from; check `store.path` and that its volume is mounted",
            escape::path(store)
        );
    };
    identity.must_be(&config.cluster.id, &config.cluster.nodes[config.this].name)?;
    let meta = Rocks::open(&store.join("meta"))?;
    Ok(open::open_to_read(disk, meta, identity)?)
}

fn statement(config: &Config, opened: &Opened<RealDisk, Rocks>, is_alone: bool) -> anyhow::Result<String> {
    let node = &config.cluster.nodes[config.this].name;
    let others: Vec<&str> = others(config).collect();
    let (one, two) = (others[0], others[1]);
    let last = opened.recovered.last;
    let changed = recover::last_change(&opened.log.reader(), last).map_or_else(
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
    let then = if is_alone {
        alone::consequences(node, one, two)
    } else {
        format!(
            "With --force, the cluster continues from this replica and refuses the old stores of {one} and {two}. Erase \
             both: if they start together and reach no new node, they serve their outdated data. Service resumes when \
             one new node has been resynced, so that every commit is on two disks again."
        )
    };
    let heard = match recover::outlived(opened.store.data.disk())? {
        Some(by) => format!(
            "WARNING: this store is obsolete. {} has served since an earlier recovery, and all that it wrote would be lost.",
            escape::printable(&by)
        ),
        None => last_heard(node, LastHeard::read(&config.store.path)),
    };
    Ok(format!(
        "{node}'s replica of cluster {} ends at log entry {last}, {changed}.\n{end}\n\nChanges that {one} and {two} \
         acknowledged but {node} did not receive will be lost permanently. This affects new files and the ends of \
         files that were being written.\n{files}{heard}\n\nIf the store of {one} or of {two} still exists, do not \
         continue. Bring that node back instead: two nodes form a quorum automatically, and nothing is lost.\n\n{then}",
        config.cluster.name
    ))
}

/// What this node lacked when nobody led any more.
pub(crate) fn last_heard(node: &str, heard: Option<LastHeard>) -> String {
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

/// Their names as far as this replica has carried out its log, and as the log gives them else.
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
    // Not counted: to find a name takes a search of its directory.
    names.extend(files.find_map(name).map(|_| "and more".to_owned()));
    names
}

fn others(config: &Config) -> impl Iterator<Item = &str> {
    let nodes = config.cluster.nodes.iter().enumerate();
    nodes
        .filter(|(at, _)| *at != config.this)
        .map(|(_, node)| node.name.as_str())
}

fn ask(cluster: &str) -> anyhow::Result<()> {
    eprint!("Type the name of the cluster to continue: ");
    std::io::stderr().flush()?;
    let mut line = String::new();
    std::io::stdin()
        .lock()
        .read_line(&mut line)
        .context("reading the name of the cluster")?;
    if line.trim() != cluster {
        bail!(
            "expected the cluster name {cluster:?}, got {:?}; nothing was changed",
            line.trim()
        );
    }
    Ok(())
}

/// For whoever has to know later what was done here, and when.
#[expect(clippy::disallowed_methods, reason = "it is the terminal or in the store")]
fn record(config: &Config, mut line: Value) -> anyhow::Result<()> {
    let path = config.store.path.join(RECORD);
    line["unix_ms"] = Clock::read().now_unix_ms.into();
    line["cluster"] = config.cluster.name.as_str().into();
    line["node"] = config.cluster.nodes[config.this].name.as_str().into();
    let mut file = std::fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(&path)
        .with_context(|| format!("opening {}", escape::path(&path)))?;
    writeln!(file, "{line}")
        .and_then(|()| file.sync_all())
        .and_then(|()| File::open(&config.store.path)?.sync_all())
        .with_context(|| format!("writing {}", escape::path(&path)))
}

fn next_steps(config: &Config, is_alone: bool) -> String {
    let (at_start, after_resync) = if is_alone {
        (
            " \n     The PBX then starts, unless `holdfast status` shows a drain or a stop.",
            "The quorum returns",
        )
    } else {
        ("", "Service resumes")
    };
    let others: Vec<&str> = others(config).collect();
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
    fn it_says_what_the_node_lacked_when_it_last_heard_a_leader() {
        let said = |leader: &str, lacked| {
            let heard = LastHeard {
                leader: leader.into(),
                unix_ms: 1_700_000_000_000,
                lacked,
            };
            last_heard("n1", Some(heard))
        };
        assert!(said("n1", 0).starts_with("n1 was the leader until"));
        assert!(said("n2", 0).contains("n1 was up to date then"));
        assert!(said("n2", 3 << 20).contains("n1 was 3.0 MiB behind then"));
    }
}
