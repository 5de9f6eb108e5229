//! `holdfast recover`: lets one node go on after the other two are lost for good.
//!
//! It explains what may be missing, asks the operator, and makes this node's replica the beginning of a new *history*,
//! which is the identity of a file system. The other nodes' old stores are refused from then on. See
//! docs/internals/adr/0015-recovery-of-the-last.md.

mod alone;
mod empty;
mod statement;

use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_cluster::terminal::output::{complain, print};
use holdfast_cluster::terminal::question;
use holdfast_config::Config;
use holdfast_replicator::node::record_confirmation;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::meta::rocks::Rocks;
use holdfast_storage::open::kept::Kept;
use holdfast_storage::open::{self, Opened, recover};
use holdfast_storage::resync::is_copying;
use holdfast_storage::store::identity::Identity;
use holdfast_storage::types::LogIndex;
use holdfast_system::clock::Clock;
use holdfast_system::escape;
use rand::RngExt as _;
use serde_json::{Value, json};

pub(crate) use self::empty::start_empty;
pub use self::statement::describe_last_heard;
use self::statement::{next_steps, others, statement};
use crate::export::stopped_store::lock;

/// This file in the store's directory has one line for the beginning of a recovery, and one for its end.
const RECORD: &str = "recovered.jsonl";

/// Makes the cluster continue from this node's store. With `alone`, the node then serves without waiting for a
/// peer. Without `force` or `alone`, this only explains what would be lost.
pub(crate) fn continue_from_here(config: &Config, force: bool, alone: bool) -> Result<()> {
    let store = &config.store.path;
    let _store_lock = lock(store)?;
    let warnings = if alone {
        alone::check(config)?
    } else {
        alone::remote_warning(config)
    };

    // An interrupted recovery has been confirmed already, so it is finished without a question.
    let was_interrupted = (force || alone) && finish_interrupted(config)?;
    if was_interrupted && !alone {
        print(&next_steps(config, false))?;
        return Ok(());
    }

    // Explain what would be lost, and get the confirmation.
    let found = open_store(config)?;
    ensure!(
        !alone || found.last().0 > 0,
        "this node's store is empty, so there is nothing to serve. Check `store.path` and that its volume is mounted"
    );
    complain(&(statement(config, &found, alone)? + &warnings));
    if !force && !alone {
        complain("Nothing was changed. To recover, repeat the command with --force, or with --alone to serve at once.");
        return Ok(());
    }
    if alone {
        let [one, two] = others(config);
        ensure!(
            question::confirm(&format!("Are {one} and {two} off, and will they stay off?"))?,
            "the recovery was not confirmed; nothing was changed"
        );
    }
    ask_for_name(config)?;
    if alone {
        // Check again, because the questions may have been open for a long time.
        alone::check(config)?;
    }
    let epoch: u64 = rand::rng().random_range(1..=u64::MAX);
    let term = match &found {
        Found::Current(opened) => opened.recovered.hard_state.term,
        Found::Kept(kept) => kept.record.term,
    };
    // Record the recovery before any change, so that an interrupted one has its line too.
    let begun = json!({
        "recovery": "begun",
        "alone": alone,
        "last_index": found.last().0,
        "term": term.0,
        "stopped_in_order": matches!(&found, Found::Current(opened) if opened.clean),
        "epoch": format!("{epoch:016x}"),
    });
    record(config, begun)?;

    // The store changes from here on.
    let opened = match found {
        Found::Current(opened) => *opened,
        Found::Kept(kept) => kept.restore(rand::rng().random()).context(
            "the kept state was not brought back. Remove nothing from the store's directory. If its disk is full, \
             free 64 MiB elsewhere on it, and repeat the command",
        )?,
    };
    open::unmark(&opened)?;
    let store_id = rand::rng().random();
    record_confirmation(&opened, store_id, Clock::read().now_unix_ms)?;
    let last = recover::force(opened, epoch, store_id)?;
    if alone {
        let disk = RealDisk::open(store).with_context(|| format!("opening {}", escape::path(store)))?;
        recover::allow_alone(&disk, Rocks::open(&store.join("meta"))?, last, config.this as u64 + 1)?;
    }
    record(config, json!({"recovery": "done", "last_index": last.0}))?;
    print(&format!(
        "done: the cluster continues from this replica at log entry {last}; recorded in {}\n{}",
        escape::path(store.join(RECORD)),
        next_steps(config, alone)
    ))?;
    Ok(())
}

fn ask_for_name(config: &Config) -> Result<()> {
    let cluster = &config.cluster.name;
    let answer = question::ask("Type the name of the cluster to continue:")?;
    ensure!(
        answer == *cluster,
        "expected the cluster name {cluster:?}, got {answer:?}; nothing was changed"
    );
    Ok(())
}

/// Completes a recovery that was interrupted after its confirmation. Returns false if there is none.
fn finish_interrupted(config: &Config) -> Result<bool> {
    let store = &config.store.path;
    let disk = open_disk(store)?;
    let Some(identity) = Identity::read(&disk)? else {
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

fn open_disk(store: &Path) -> Result<RealDisk> {
    RealDisk::open(store).with_context(|| format!("opening the store directory {}", escape::path(store)))
}

/// The state from which the cluster would continue.
enum Found {
    Current(Box<Opened<RealDisk, Rocks>>),
    /// The store's resync is unfinished, and this is the consistent state that it has kept from before.
    Kept(Box<Kept<RealDisk, Rocks>>),
}

impl Found {
    fn last(&self) -> LogIndex {
        match self {
            Self::Current(opened) => opened.recovered.last,
            Self::Kept(kept) => kept.record.last,
        }
    }
}

/// Opens the store's current state if a recovery can start from it, and otherwise the state from before its resync.
fn open_store(config: &Config) -> Result<Found> {
    let store = &config.store.path;
    let disk = open_disk(store)?;
    let Some(identity) = Identity::read(&disk)? else {
        bail!(
            "there is no store in {} to recover from; check `store.path` and that its volume is mounted",
            escape::path(store)
        );
    };
    identity.must_be(&config.cluster.id, &config.cluster.nodes[config.this].name)?;
    let meta = Rocks::open(&store.join("meta"))?;
    let opened = open::open_to_read(disk.clone(), meta, identity.clone());
    let refusal = match opened.and_then(|opened| recover::check(&opened).map(|()| opened)) {
        Ok(opened) => return Ok(Found::Current(Box::new(opened))),
        Err(refusal) => refusal,
    };
    // The failed attempt has closed the metadata database, so it can be opened again.
    if let Some(kept) = Kept::open(disk.clone(), Rocks::open(&store.join("meta"))?, identity)? {
        return Ok(Found::Kept(Box::new(kept)));
    }
    ensure!(
        !is_copying(&disk)?,
        "the resync of this store is unfinished, and it has kept no earlier state, so it holds a mixture of old and new \
         data. Recover from another node's store or from a backup. `holdfast export` extracts the files that it has"
    );
    Err(refusal.into())
}

/// Appends a line to the file `RECORD`, which tells a later reader what was done here, and when.
#[expect(clippy::disallowed_methods, reason = "it is in the store")]
fn record(config: &Config, mut line: Value) -> Result<()> {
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
