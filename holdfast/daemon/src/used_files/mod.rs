//! Makes sure that a standby has the local files that the PBX uses (docs/upgrades.md#files-that-the-pbx-uses).
//!
//! The active node builds the *record* from what vip-agent has seen the units open (`discover`). Each node that can
//! serve fetches the record, compares its own disk with it, copies what it safely can, and reports the rest. `record`
//! has the rules, and `replica` the work on the disk. This file runs the rounds and talks to the peers.

mod discover;
mod disk;
mod install;
mod record;
mod replica;
mod report;
mod site_links;
mod state;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use holdfast_cluster::node::cadence::next_turn;
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::orders::Register;
use holdfast_cluster::node::peers::Peers;
use holdfast_cluster::node::sync::blocking;
use holdfast_cluster::server::file_copy::{Replaced, USED_MESSAGE_BYTES_MAX};
use holdfast_config::Config;
use holdfast_health::status::Key;
use holdfast_health::status::serving::units_are_healthy;
use holdfast_monitoring::Monitor;
use holdfast_proto::software::software_client::SoftwareClient;
use holdfast_proto::software::{FileState, ListUsedRequest, ReadUsedRequest, UsedCopy, UsedFile, UsedFiles as Listed};
use holdfast_system::clock::boottime_ms;
use holdfast_system::{escape, packages};
use parking_lot::Mutex;
use tonic::Status;
use tonic::transport::Channel;

use self::record::{Record, bytes_of, path_from};
use self::replica::{Replica, sightings_stamp};
use self::state::Compared as _;
use crate::agent::AgentLink;

/// How often the signs of a change are checked, which are vip-agent's list and the active node's revision.
const POLL_EVERY: Duration = Duration::from_secs(1);
/// How often the recorded paths are examined.
const ROUND_EVERY_MS: u64 = 5000;
/// How often the active node searches the settings and the directories.
const SEARCH_EVERY_MS: u64 = 30_000;
/// How often it searches the disk for links, unless the PBX uses a new path.
const LINKS_EVERY_MS: u64 = 300_000;
/// A round ends its copies after this time, so that status shows that the others are missing.
const COPIES_WITHIN_MS: u64 = 4000;
const ANSWER_WITHIN: Duration = Duration::from_secs(20);
/// This many entries fit into one request.
const OFFERED_MAX: usize = 1000;
/// A file that changes every minute must not push the other events out of the history.
const EVENTS_PER_DAY_MAX: u32 = 10;
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// What the rounds remember. Its lock lets one round run at a time.
#[derive(Default)]
struct Rounds {
    signs: Signs,
    /// The active node's revision that the record has followed.
    followed: u64,
    due_ms: u64,
    search_due_ms: u64,
    links_due_ms: u64,
    /// How often each path has been changed on this day since the boot.
    events: BTreeMap<PathBuf, u32>,
    day: u64,
}

/// A change of any of these starts a round.
#[derive(Clone, Copy, Default, PartialEq)]
struct Signs {
    is_active: bool,
    is_healthy: bool,
    sightings: Option<disk::Stamp>,
    /// The revision of the active peer's record, if there is such a peer.
    revision: Option<u64>,
    clear: Option<u64>,
}

pub(crate) struct UsedFiles {
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    register: Arc<Register>,
    agent: Arc<AgentLink>,
    monitor: Arc<Monitor>,
    rounds: tokio::sync::Mutex<Rounds>,
    /// This is never locked during a request to a peer, which may itself be asking this node.
    replica: Mutex<Option<Replica>>,
    revision: AtomicU64,
}

fn client(channel: Channel) -> SoftwareClient<Channel> {
    SoftwareClient::new(channel).max_decoding_message_size(USED_MESSAGE_BYTES_MAX)
}

impl UsedFiles {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        peers: Arc<Peers>,
        register: Arc<Register>,
        agent: Arc<AgentLink>,
        monitor: Arc<Monitor>,
    ) -> Self {
        Self {
            local,
            peers,
            register,
            agent,
            monitor,
            rounds: Default::default(),
            replica: Mutex::default(),
            revision: AtomicU64::new(0),
        }
    }

    /// Returns a number that changes with the record. It is 0 before the first round.
    pub(crate) fn revision(&self) -> u64 {
        self.revision.load(Ordering::Relaxed)
    }

    /// Runs a step on a blocking thread.
    async fn step<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&mut Replica, &Config) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let this = self.clone();
        blocking(move || {
            let current = this.local.live.current();
            let mut replica = this.replica.lock();
            work(
                replica.get_or_insert_with(|| Replica::load(&current.file().store.path)),
                current.file(),
            )
        })
        .await
    }

    pub(crate) async fn follow(self: Arc<Self>) {
        loop {
            let is_urgent = false;
            // A panic is reported as `internal-error`, and the next round begins anew.
            let _ = self.round(is_urgent).await;
            next_turn(POLL_EVERY).await;
        }
    }

    fn active_peer(&self) -> Option<String> {
        self.local.active().filter(|name| *name != self.local.node().name)
    }

    /// Compares this node with the record, if that is due. With `is_urgent`, it repeats every part and reports each
    /// difference at once.
    pub(crate) async fn round(self: &Arc<Self>, is_urgent: bool) -> Result<(), Status> {
        let mut rounds = self.rounds.lock().await;
        if self.local.live.current().file().own_units().is_empty() {
            self.agent.set_file_problems(Vec::new());
            return Ok(());
        }
        let is_active = self.local.is_active();
        let peer = self.active_peer();
        let is_healthy = self.agent.state().report.as_ref().is_some_and(units_are_healthy);
        let signs = Signs {
            is_active,
            is_healthy,
            // The list is in memory, so this does not wait for a disk.
            sightings: sightings_stamp(&self.local.config),
            revision: peer
                .as_ref()
                .and_then(|peer| Some(self.peers.last_status(peer)?.used_files)),
            clear: Some(self.register.inspect(|orders| Key::Clear.revision(orders))),
        };
        let now_ms = boottime_ms();
        if !is_urgent && signs == rounds.signs && now_ms < rounds.due_ms {
            return Ok(());
        }
        // An active node of release 0.5.0 keeps no record, so this node's may be outdated.
        if signs.revision == Some(0) {
            self.agent.set_file_problems(Vec::new());
            return Ok(());
        }
        // The files of packages are not what dpkg's database says meanwhile. But the PBX may begin to use others, so the
        // active node goes on recording.
        let is_updating = blocking(packages::is_updating).await?;
        if is_updating && !is_active {
            return Ok(());
        }
        if let Err(error) = self.step(|replica, config| replica.prepare(config)).await? {
            self.report_unchecked(&error.to_string());
            return Ok(());
        }
        let is_cleared = rounds.signs.clear.is_some_and(|earlier| Some(earlier) < signs.clear);
        let searches = is_active && is_healthy && (is_urgent || now_ms >= rounds.search_due_ms);
        rounds.signs = signs;
        rounds.due_ms = now_ms + ROUND_EVERY_MS;
        if is_active {
            rounds.followed = 0;
        }
        if searches {
            rounds.search_due_ms = now_ms + SEARCH_EVERY_MS;
        }
        let looks_for_links = searches && (is_urgent || now_ms >= rounds.links_due_ms);
        if looks_for_links {
            rounds.links_due_ms = now_ms + LINKS_EVERY_MS;
        }
        if is_cleared {
            self.step(move |replica, _| replica.clear(is_active)).await?;
        }

        if let Some((peer, revision)) = peer.zip(signs.revision)
            && revision != rounds.followed
        {
            match self.fetch_record(&peer).await {
                Ok(active) => {
                    rounds.followed = revision;
                    let removed = self.step(|replica, config| replica.follow(config, active)).await?;
                    self.record_event(&mut rounds, "removed its copy of", removed, &peer);
                }
                Err(error) if is_urgent => {
                    self.report_unchecked(&format!("asking {peer}: {error:#}"));
                    return Ok(());
                }
                // The active node may have died, and a failover goes by the last record.
                Err(_) => {}
            }
        }
        let store = self.local.handle.store().clone();
        let due = self.step(move |replica, config| {
            // A package's scripts may move the site's files away for a moment, so only a move examines those meanwhile.
            // A changed file may name others, which a standby must get together with it.
            let has_changed = (is_urgent || !is_updating) && replica.observe(is_active, is_updating);
            // A file on which a start has failed must not reach the standby, where the PBX may still work.
            if is_active && is_healthy {
                if looks_for_links {
                    replica.forget_links();
                }
                replica.discover(config, &store, searches || has_changed);
            }
            replica.due_copies(is_urgent)
        });
        self.copy_all(&mut rounds, due.await?).await?;
        self.conclude(is_urgent).await
    }

    /// Makes this node unfit for a planned move until a round has been completed.
    pub(crate) fn report_unchecked(&self, why: &str) {
        let unchecked = report::unchecked(why);
        let mut problems = self.agent.state().file_problems.clone();
        problems.retain(|problem| problem.subject != unchecked.subject);
        problems.push(unchecked);
        self.agent.set_file_problems(problems);
    }

    /// Stores the record, and publishes its revision and the problems.
    async fn conclude(self: &Arc<Self>, is_urgent: bool) -> Result<(), Status> {
        let is_active = self.local.is_active();
        let accounts = match self.active_peer().and_then(|peer| self.peers.last_status(&peer)) {
            Some(active) => active.accounts,
            None => self.agent.state().accounts.clone(),
        };
        let concluded = self.step(move |replica, config| {
            let users = accounts.into_iter().filter(|account| !account.group);
            replica.users.extend(users.map(|account| account.name));
            replica.generate();
            replica.save(&config.store.path);
            (replica.revision, replica.problems(is_active, is_urgent))
        });
        let (revision, problems) = concluded.await?;
        self.revision.store(revision, Ordering::Relaxed);
        self.agent.set_file_problems(problems);
        Ok(())
    }

    /// Returns the active node's record, after offering it the entries that this node knows better.
    async fn fetch_record(self: &Arc<Self>, peer: &str) -> Result<Record> {
        let list = async |offered: Vec<UsedFile>| {
            let request = |to| async { client(to).list_used(ListUsedRequest { offered }).await };
            anyhow::Ok(Record::from(
                self.peers.client.call(peer, ANSWER_WITHIN, request).await?,
            ))
        };
        let active = list(Vec::new()).await?;
        let compared = self.step(|replica, _| (Listed::from(&replica.record.offer_to(&active)), active));
        let (offer, mut active) = compared.await?;
        for files in offer.files.chunks(OFFERED_MAX) {
            active = list(files.to_vec()).await?;
        }
        Ok(active)
    }

    async fn fetch(&self, peer: &str, path: &Path) -> Result<UsedCopy> {
        let request = ReadUsedRequest { path: bytes_of(path) };
        let request = |to| async { client(to).read_used(request).await };
        Ok(self.peers.client.call(peer, ANSWER_WITHIN, request).await?)
    }

    /// Returns the wanted state's contents, with the name of a peer that has them. That is usually the active node.
    async fn find_copy(&self, path: &Path, wanted: FileState) -> Result<(String, UsedCopy)> {
        let mut sources = self.local.servers();
        sources.retain(|name| self.peers.last_status(name).is_some());
        sources.sort_by_key(|name| Some(name) != self.active_peer().as_ref());
        for source in sources {
            if let Ok(copy) = self.fetch(&source, path).await
                && copy
                    .state
                    .as_ref()
                    .is_some_and(|state| state.fingerprint() == wanted.fingerprint())
            {
                return Ok((source, copy));
            }
        }
        Err(anyhow!("no node that answers has that version"))
    }

    fn record_event(&self, rounds: &mut Rounds, verb: &str, mut paths: Vec<PathBuf>, source: &str) {
        let day = boottime_ms() / DAY_MS;
        if std::mem::replace(&mut rounds.day, day) != day {
            rounds.events.clear();
        }
        paths.retain(|path| {
            let count = rounds.events.entry(path.clone()).or_default();
            *count += 1;
            *count <= EVENTS_PER_DAY_MAX
        });
        self.monitor.record_used_files(verb, &paths, source);
    }

    /// Makes the automatic copies.
    async fn copy_all(self: &Arc<Self>, rounds: &mut Rounds, due: Vec<(PathBuf, FileState)>) -> Result<(), Status> {
        let until_ms = boottime_ms() + COPIES_WITHIN_MS;
        let mut copied: Vec<(String, PathBuf)> = Vec::new();
        let mut waiting = due;
        // A link may wait for another link, so the paths are tried again as long as that helps.
        loop {
            let count_before = copied.len();
            for (path, wanted) in std::mem::take(&mut waiting) {
                let source = match boottime_ms() < until_ms {
                    true => self.copy(path.clone(), wanted.clone()).await?,
                    false => None,
                };
                match source {
                    Some(source) => copied.push((source, path)),
                    None if wanted.is_link() => waiting.push((path, wanted)),
                    None => {}
                }
            }
            if copied.len() == count_before {
                break;
            }
        }
        for group in copied.chunk_by(|one, other| one.0 == other.0) {
            let paths: Vec<PathBuf> = group.iter().map(|(_, path)| path.clone()).collect();
            self.record_event(rounds, "copied", paths, &group[0].0);
        }
        if boottime_ms() >= until_ms {
            rounds.due_ms = 0;
        }
        Ok(())
    }

    /// Makes one automatic copy, and returns its source if that has worked.
    async fn copy(self: &Arc<Self>, path: PathBuf, wanted: FileState) -> Result<Option<String>, Status> {
        let checked = self.step(move |replica, _| replica.may_copy(&path, &wanted).then_some((path, wanted)));
        let Some((path, wanted)) = checked.await? else {
            return Ok(None);
        };
        let found = self.find_copy(&path, wanted).await;
        self.step(move |replica, config| {
            let (source, copy) = replica.note_outcome(&path, found)?;
            replica.copy(config, &path, &copy).then_some(source)
        })
        .await
    }

    /// Records these paths and a standby's entries, if this node is active.
    pub(crate) async fn add(self: &Arc<Self>, paths: Vec<Vec<u8>>, files: Vec<UsedFile>) -> Result<(), Status> {
        if (paths.is_empty() && files.is_empty()) || !self.local.is_active() {
            return Ok(());
        }
        self.step(|replica, config| {
            replica.prepare(config)?;
            replica.add(paths.into_iter().map(path_from));
            replica.take_offer(Record::from(Listed {
                files,
                ..Listed::default()
            }));
            Ok(())
        })
        .await?
    }

    pub(crate) async fn list(self: &Arc<Self>) -> Result<Listed, Status> {
        self.step(|replica, _| Listed::from(&replica.record)).await
    }

    pub(crate) async fn read(self: &Arc<Self>, path: Vec<u8>) -> Result<UsedCopy> {
        self.step(|replica, _| replica.read(&path_from(path))).await?
    }

    pub(crate) async fn differing(self: &Arc<Self>) -> Result<Vec<Vec<u8>>, Status> {
        self.step(|replica, _| replica.differing().map(|path| bytes_of(path)).collect())
            .await
    }

    /// Replaces these paths with what `source` has, for `holdfast pbx sync`. Returns where the previous files are.
    pub(crate) async fn replace(self: &Arc<Self>, paths: Vec<Vec<u8>>, source: &str) -> Result<String> {
        let _rounds = self.rounds.lock().await;
        let is_active = self.local.is_active();
        let kept = Arc::new(self.step(|_, config| Replaced::new(config)).await??);
        for path in paths.into_iter().map(path_from) {
            let name = escape::path(&path);
            let copy = self
                .fetch(source, &path)
                .await
                .with_context(|| format!("reading {name}"))?;
            let kept = kept.clone();
            let installed = self.step(move |replica, _| {
                replica.install(&path, &copy, &kept.place(&path))?;
                if is_active {
                    replica.record.adopt(&path);
                }
                anyhow::Ok(())
            });
            installed.await?.with_context(|| format!("writing {name}"))?;
        }
        Ok(kept.shown()?.unwrap_or_default())
    }
}
