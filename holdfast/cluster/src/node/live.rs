//! The parts of the configuration that the daemon reloads while it runs: the nodes' addresses and priorities, the
//! certificates, and the settings for recordings.
//!
//! The rest of `Current::config` keeps the values from the daemon's start, with two exceptions. `holdfast config apply`
//! changes the classes, and a daemon that has started without a VIP and units can adopt them once.
//!
//! The *membership* is the nodes' addresses, ports and `removed` flags, together with a revision. A node *adopts* a
//! peer's newer membership by writing it into its own file.

use crate::node::cadence::next_turn;
use crate::server::{files, profiles};
use anyhow::{Context as _, bail};
use bytes::Bytes;
use holdfast_config::tls_files::{End, first_end};
use holdfast_config::{Cluster, Config, Node, atomic_file, edit, settings, text};
use holdfast_fuse_mount::{ClassRule, SharedClasses};
use holdfast_proto::control::{Member, Members};
use holdfast_replicator::NodeId;
use holdfast_replicator::membership::{self, Adoption, MembershipError};
use holdfast_replicator::runtime::net::RetiredKeys;
use holdfast_replicator::runtime::net::reach::Reach;
use holdfast_replicator::runtime::net::tls::Tls;
use holdfast_replicator::runtime::register_file;
use holdfast_storage::meta::class::Class;
use holdfast_system::clock::unix_ms;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;

const POLL_EVERY: Duration = Duration::from_secs(1);
const ADOPTION_RETRY_AFTER: Duration = Duration::from_secs(10);

pub struct Live {
    current: watch::Sender<Arc<Current>>,
    /// The stamp of the files at the last check. The lock is held while they are read or written, which may take long.
    last_stamp: Mutex<Stamp>,
    /// Why the files could not be reloaded, and since when. The lock is held only briefly.
    fault: Mutex<Option<(String, u64)>>,
    /// Why a peer's membership could not be adopted, and since when.
    adoption_fault: Mutex<Option<(String, u64)>>,
    /// True while `adopt` writes a peer's membership into the file, or waits after a failure to do so.
    adopting: AtomicBool,
    /// The fingerprint of the key with which each peer has called from its configured address, by its name.
    callers: Mutex<BTreeMap<String, String>>,
    /// The configuration that `adopt_vip_and_units` has put into effect. It is unrelated to the adoption of a
    /// membership.
    adopted: OnceLock<Arc<Config>>,
    /// The mount's copy of `Current::config.classes`.
    pub classes: SharedClasses,
    pub remote: RemoteLink,
}

/// The current state of the link to a node on another network.
#[derive(Default)]
pub struct RemoteLink {
    pub limit: watch::Sender<Option<holdfast_replicator::runtime::net::RateLimit>>,
    /// The id of the standby for which all writes wait, because the other standby does not keep up with them.
    pub awaited: watch::Sender<Option<u64>>,
    /// The last measured round trip to each peer.
    pub round_trips: Mutex<BTreeMap<u64, Duration>>,
    pub timeline: Mutex<crate::node::timeline::Timeline>,
}

/// The configuration and the certificates that the daemon currently uses.
pub struct Current {
    pub config: Config,
    /// The cluster as it is in the file. Unlike `config.cluster`, it includes a change of this node's own address,
    /// which takes effect only at the next start.
    pub cluster: Cluster,
    pub tls: Tls,
    pub certificate_end: Option<End>,
    /// The whole configuration as it is in the file, if the file has been reloaded since the start.
    pub edited: Option<Config>,
    /// Fingerprints of the shared tables that take effect without a restart, for comparison with those of the peers.
    pub fingerprints: Vec<(String, String)>,
    /// The site's profile, if this program has another version of it.
    pub changed_profile: Option<String>,
}

/// Returns the configuration's classes in the form that the mount uses.
pub fn class_rules(config: &Config) -> Arc<[ClassRule]> {
    let rule = |rule: &holdfast_config::ClassRule| ClassRule {
        path: rule
            .path
            .components()
            .map(|part| Bytes::copy_from_slice(part.as_os_str().as_bytes()))
            .collect(),
        class: Class::named(&rule.class).expect("the configuration knows the same classes"),
    };
    config.classes.iter().map(rule).collect()
}

/// Returns a name and a fingerprint for each of `[alerts]`, `[recordings]` and `[archive]`. Each name includes the
/// version and the commit, because another build may have other keys and defaults.
fn fingerprints(config: &Config) -> Vec<(String, String)> {
    let monitoring = holdfast_config::monitoring::load(config).ok();
    let alerts = monitoring.is_some().then_some("alerts");
    let all = settings::of(config, &monitoring.unwrap_or_default());
    let of = |table| {
        let keys = all.iter().filter(|(key, _)| settings::section(key) == table);
        let text = String::from_iter(keys.flat_map(|(key, value)| [key.as_str(), "=", value, "\n"]));
        (
            format!(
                "{table} of {}/{}",
                env!("CARGO_PKG_VERSION"),
                holdfast_config::version::commit()
            ),
            format!("variant {:.8}", blake3::hash(text.as_bytes()).to_hex()),
        )
    };
    alerts.into_iter().chain(["recordings", "archive"]).map(of).collect()
}

/// The inode number, change time (seconds and nanoseconds) and length of each watched file. Any change to a file
/// changes the stamp.
type Stamp = Vec<Option<(u64, i64, i64, u64)>>;

fn stamp(config: &Config) -> Stamp {
    let profile = config.file.with_file_name(profiles::RECORD_FILE);
    let files = [
        &config.file,
        &config.tls.ca,
        &config.tls.cert,
        &config.tls.key,
        &profile,
    ];
    let of = |file: &&std::path::PathBuf| {
        let metadata = std::fs::metadata(file).ok()?;
        Some((metadata.ino(), metadata.ctime(), metadata.ctime_nsec(), metadata.len()))
    };
    files.iter().map(of).collect()
}

impl Current {
    fn load(config: Config, cluster: Cluster, retired: RetiredKeys) -> anyhow::Result<Self> {
        let files = &config.tls;
        // `holdfast config update` reports a record that cannot be read.
        let profile = profiles::Record::read(&config.file).ok().flatten();
        Ok(Self {
            changed_profile: profile.and_then(|record| record.changed_profile().map(str::to_owned)),
            tls: Tls::load(&files.ca, &files.cert, &files.key, retired)?,
            certificate_end: first_end(files),
            edited: None,
            fingerprints: fingerprints(&config),
            config,
            cluster,
        })
    }

    pub fn own(&self) -> &Node {
        &self.config.cluster.nodes[self.config.this]
    }

    /// Returns the configuration as it was last read from the file, whether or not it is in effect.
    pub fn file(&self) -> &Config {
        self.edited.as_ref().unwrap_or(&self.config)
    }

    /// Returns the other nodes that were not removed, each with its id.
    pub fn peers(&self) -> impl Iterator<Item = (u64, &Node)> {
        let nodes = (1..).zip(&self.config.cluster.nodes);
        nodes.filter(|(_, node)| !node.removed && node.name != self.own().name)
    }

    pub fn node(&self, name: &str) -> Option<&Node> {
        self.config.cluster.nodes.iter().find(|node| node.name == name)
    }

    pub fn is_removed(&self, name: &str) -> bool {
        self.node(name).is_some_and(|node| node.removed)
    }

    /// Returns this node's entry in the file if it has an address or ports that the daemon does not use yet.
    pub fn pending_move(&self) -> Option<&Node> {
        let wanted = &self.cluster.nodes[self.config.this];
        (wanted != self.own()).then_some(wanted)
    }

    pub fn reach(&self) -> Reach {
        Reach {
            addresses: self.peers().map(|(id, node)| (id, node.replication())).collect(),
            tls: self.tls.clone(),
            rate_limit: None,
        }
    }

    pub fn members(&self) -> Members {
        members(&self.cluster)
    }

    /// Returns the ids of all nodes that were not removed.
    pub fn member_ids(&self) -> Vec<NodeId> {
        let nodes = (1..).map(NodeId).zip(&self.config.cluster.nodes);
        nodes.filter(|(_, node)| !node.removed).map(|(id, _)| id).collect()
    }
}

fn members(cluster: &Cluster) -> Members {
    Members {
        revision: cluster.revision,
        nodes: cluster.nodes.iter().map(member).collect(),
    }
}

pub fn member(node: &Node) -> Member {
    Member {
        name: node.name.clone(),
        address: node.address.to_string(),
        replication_port: node.replication_port.into(),
        control_port: node.control_port.into(),
        removed: node.removed,
    }
}

impl Live {
    pub fn new(config: Config) -> anyhow::Result<Self> {
        let last_stamp = Mutex::new(stamp(&config));
        let cluster = config.cluster.clone();
        let classes = SharedClasses::default();
        classes.set(class_rules(&config));
        let retired = RetiredKeys::default();
        retired.set(register_file::retired_keys(&config.store.path));
        let (current, _) = watch::channel(Arc::new(Current::load(config, cluster, retired)?));
        Ok(Self {
            current,
            last_stamp,
            fault: Mutex::default(),
            adoption_fault: Mutex::default(),
            adopting: AtomicBool::new(false),
            callers: Mutex::default(),
            adopted: OnceLock::new(),
            classes,
            remote: RemoteLink::default(),
        })
    }

    pub fn current(&self) -> Arc<Current> {
        self.current.borrow().clone()
    }

    /// Returns the configuration that `adopt_vip_and_units` has put into effect.
    pub fn adopted(&self) -> Option<Arc<Config>> {
        self.adopted.get().cloned()
    }

    /// Puts the file's VIP and units into effect in a daemon that has started without either.
    pub fn adopt_vip_and_units(&self, file: &Config) -> anyhow::Result<()> {
        let _one_at_a_time = self.last_stamp.lock();
        let before = self.current();
        let config = Config {
            vip: file.vip.clone(),
            units: file.units.clone(),
            ..before.config.clone()
        };
        let mut next = Current::load(config.clone(), before.cluster.clone(), before.tls.retired.clone())?;
        next.edited = Some(file.clone());
        self.adopted.get_or_init(|| config.into());
        self.current.send_replace(Arc::new(next));
        Ok(())
    }

    /// Puts the file's classes into effect. A mere edit of the file does not do that, because a new class may turn
    /// files into recordings that expire.
    pub fn adopt_classes(&self) -> anyhow::Result<()> {
        let mut one_at_a_time = self.last_stamp.lock();
        self.reload_with_stamp(&mut one_at_a_time);
        let before = self.current();
        let Some(file) = before
            .edited
            .as_ref()
            .filter(|file| file.classes != before.config.classes)
        else {
            return Ok(());
        };
        let config = Config {
            classes: file.classes.clone(),
            ..before.config.clone()
        };
        let mut next = Current::load(config, before.cluster.clone(), before.tls.retired.clone())?;
        next.edited = Some(file.clone());
        self.classes.set(class_rules(&next.config));
        self.current.send_replace(Arc::new(next));
        Ok(())
    }

    pub fn changes(&self) -> watch::Receiver<Arc<Current>> {
        self.current.subscribe()
    }

    /// Returns why the configuration or the certificates on disk could not be reloaded, and since when.
    pub fn fault(&self) -> Option<(String, u64)> {
        self.fault.lock().clone()
    }

    /// Returns why a peer's membership could not be adopted, and since when.
    pub fn adoption_fault(&self) -> Option<(String, u64)> {
        self.adoption_fault.lock().clone()
    }

    pub(crate) fn note_caller(&self, node: String, key: String) {
        self.callers.lock().insert(node, key);
    }

    /// Returns the peers that have called since the last call of this function, each with the key that it used last.
    pub fn take_callers(&self) -> BTreeMap<String, String> {
        std::mem::take(&mut self.callers.lock())
    }

    /// Checks the files for changes periodically, until the runtime ends.
    pub async fn follow(self: Arc<Self>) {
        loop {
            next_turn(POLL_EVERY).await;
            let live = self.clone();
            // A hung disk must not block a thread of the async runtime.
            let check = move || {
                live.restrict_files();
                live.reload_with_stamp(&mut live.last_stamp.lock());
            };
            let _ = tokio::task::spawn_blocking(check).await;
        }
    }

    fn restrict_files(&self) {
        for (file, result) in files::private::restrict(&self.current().config.file) {
            let file = holdfast_system::escape::path(file);
            match result {
                Ok(()) => tracing::info!(file, "closed the file to other users, because it can hold a password"),
                // This recurs every second on a read-only file system.
                Err(error) => tracing::debug!(file, %error, "cannot close the file to other users"),
            }
        }
    }

    fn reload_with_stamp(&self, last_stamp: &mut Stamp) {
        let before = self.current();
        let stamp = stamp(&before.config);
        // After a failure, the reload is retried even if the stamp is the same. The fix may be a file at another path
        // or a corrected clock, and neither changes the stamp.
        if *last_stamp == stamp && self.fault().is_none() {
            return;
        }
        *last_stamp = stamp;
        // An error is only logged for debugging, because `load` below then fails too and reports it.
        if let Ok(true) = restore_membership(&before).inspect_err(|error| tracing::debug!("{error:#}")) {
            *last_stamp = self::stamp(&before.config);
        }
        match load(&before) {
            Ok(next) => {
                tracing::info!(
                    file = %before.config.file.display(),
                    revision = next.cluster.revision,
                    certificates_until = next.certificate_end.as_ref().map(|end| end.day.as_str()),
                    "reloaded the addresses and certificates; other changes in the file take effect at the next start"
                );
                set_fault(&self.fault, None);
                // If a peer's membership could not be adopted, the operator may now have written it into the file by
                // hand.
                set_fault(&self.adoption_fault, None);
                self.current.send_replace(Arc::new(next));
            }
            Err(error) => {
                let why = format!("{error:#}");
                if set_fault(&self.fault, Some(why.clone())) {
                    tracing::error!(
                        why,
                        "could not reload the configuration; the daemon keeps its current settings"
                    );
                }
            }
        }
    }

    /// Changes the membership in the file and puts it into effect.
    pub fn change(&self, change: impl FnOnce(&Members) -> Result<Members, MembershipError>) -> anyhow::Result<()> {
        let file = self.current().config.file.clone();
        let mut one_at_a_time = self.last_stamp.lock();
        // The file may have been edited since the last check.
        self.reload_with_stamp(&mut one_at_a_time);
        // A change to an invalid configuration would take effect only when that is fixed, which may be days from now.
        if let Some((why, _)) = self.fault() {
            bail!("nothing was changed, because the configuration or the certificates are invalid: {why}");
        }
        let mut cluster = holdfast_config::load_without_keys(&file)
            .map_err(holdfast_config::ConfigError::without_secrets)?
            .cluster;
        let changed = change(&members(&cluster))?;
        cluster.nodes = changed.nodes.iter().map(node).collect::<Result<_, _>>()?;
        cluster.revision = changed.revision;
        let text = edit::with_addresses(&file, &cluster)?;
        let original = text::read_bytes(&file).with_context(|| format!("reading {}", file.display()))?;
        if text::decode(&original) == text {
            return Ok(());
        }
        edit::replace(&file, &text).with_context(|| format!("writing {}", file.display()))?;
        self.reload_with_stamp(&mut one_at_a_time);
        let Some((why, _)) = self.fault() else { return Ok(()) };
        atomic_file::rewrite(&file, &original).with_context(|| format!("restoring {}", file.display()))?;
        self.reload_with_stamp(&mut one_at_a_time);
        bail!(
            "{} is unchanged, because the change would make it invalid: {why}",
            file.display()
        )
    }

    /// Adopts a peer's membership. Only one attempt runs at a time, and a failure delays the next.
    pub fn adopt(&self, from: &str, members: &Members, why: Adoption) {
        if self.adopting.swap(true, Ordering::AcqRel) {
            return;
        }
        self.adopt_now(from, members, why);
        if self.adoption_fault().is_some() {
            std::thread::park_timeout(ADOPTION_RETRY_AFTER);
        }
        self.adopting.store(false, Ordering::Release);
    }

    fn adopt_now(&self, from: &str, members: &Members, why: Adoption) {
        let own = NodeId(self.current().config.this as u64 + 1);
        match self.change(|ours| membership::adopted(ours, own, members, why)) {
            Ok(()) if self.current().cluster.revision >= members.revision => {
                set_fault(&self.adoption_fault, None);
                tracing::info!(
                    from,
                    revision = members.revision,
                    "adopted the nodes' addresses from a peer"
                );
            }
            Ok(()) => {}
            Err(error) => {
                let why = format!("{error:#}");
                // The peers are polled every second, so the error is logged only when it changes.
                if set_fault(&self.adoption_fault, Some(why.clone())) {
                    tracing::error!(
                        from,
                        why,
                        "could not adopt the nodes' addresses from a peer; the daemon keeps the current ones"
                    );
                }
            }
        }
    }
}

/// Stores the reason for a failure with the current time, or clears it. Returns true if the reason has changed.
fn set_fault(known: &Mutex<Option<(String, u64)>>, why: Option<String>) -> bool {
    let mut known = known.lock();
    let is_new = known.as_ref().map(|(known, _)| known) != why.as_ref();
    if is_new {
        *known = why.map(|why| (why, unix_ms()));
    }
    is_new
}

/// Converts a member to a node. The result is validated later as part of the whole file, before it is used.
pub fn node(member: &Member) -> anyhow::Result<Node> {
    let Member { name, address, .. } = member;
    let port = |port: u32| u16::try_from(port).with_context(|| format!("expected a port from 1 to 65535; got {port}"));
    Ok(Node {
        address: address
            .parse()
            .with_context(|| format!("expected an IP address, such as 10.0.0.2; got {address:?}"))?,
        replication_port: port(member.replication_port)?,
        control_port: port(member.control_port)?,
        removed: member.removed,
        name: name.clone(),
    })
}

/// Writes the membership in use back into the file if the file has an older one. Returns true if it did so.
///
/// The operator may have restored a file from before a `holdfast node` command. If that happened on all three nodes at
/// once, none of them would know the addresses of the others.
fn restore_membership(before: &Current) -> anyhow::Result<bool> {
    let file = &before.config.file;
    let found = holdfast_config::load_without_keys(file)
        .map_err(holdfast_config::ConfigError::without_secrets)?
        .cluster;
    if found.revision >= before.cluster.revision || !is_same_cluster(&found, &before.cluster) {
        return Ok(false);
    }
    edit::replace(file, &edit::with_addresses(file, &before.cluster)?)?;
    tracing::warn!(
        file = %file.display(),
        revision = found.revision,
        in_use = before.cluster.revision,
        "the configuration file had older addresses than those in use; wrote the current ones back into it"
    );
    Ok(true)
}

/// Returns true if both clusters have the same id and the same node names in the same order.
fn is_same_cluster(one: &Cluster, other: &Cluster) -> bool {
    let names = |cluster: &Cluster| cluster.nodes.iter().map(|node| node.name.clone()).collect::<Vec<_>>();
    one.id == other.id && names(one) == names(other)
}

/// Returns true if both configure the same node of the same cluster. That cannot change while the daemon runs.
pub fn is_same_member(one: &Config, other: &Config) -> bool {
    one.this == other.this && is_same_cluster(&one.cluster, &other.cluster)
}

fn load(before: &Current) -> anyhow::Result<Current> {
    let found = holdfast_config::load(&before.config.file).map_err(holdfast_config::ConfigError::without_secrets)?;
    let known = &before.config;
    anyhow::ensure!(
        is_same_member(&found, known),
        "{}: the names and order of the nodes and the cluster's id cannot change while the daemon runs",
        known.file.display()
    );
    anyhow::ensure!(
        found.cluster.revision >= before.cluster.revision,
        "{}: it has older addresses than those in use, and the current ones could not be written to it; check that the disk is not full",
        known.file.display()
    );
    let mut config = known.clone();
    let own = known.cluster.nodes[known.this].clone();
    config.cluster = found.cluster.clone();
    config.cluster.nodes[known.this] = own;
    config.tls = found.tls.clone();
    config.recordings = found.recordings.clone();
    // vip-agent decides at its start whether it runs units, so a change to or from priority 0 needs a restart.
    if found.never_serves() == known.never_serves() {
        config.priorities = found.priorities;
    }
    let mut current = Current::load(config, found.cluster.clone(), before.tls.retired.clone())?;
    current.edited = Some(found);
    Ok(current)
}
