//! Checks rule 12 of `lib.rs` in random histories of three clusters that are configured with one archive. The first
//! has made the archive. The others are new clusters, or copies of the owner's disks.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::seams::Cluster;
use super::world::{Node, Object, PERIOD_MS, World};
use super::{Mutation, assert_found, assert_no_violation, now, prompts};
use crate::owner::OWNER;
use crate::purge::{Choice, Purge};
use crate::{Result, Volume as _, policy};

const CLUSTERS: usize = 3;
const STEPS: usize = 120;

struct Sites {
    clusters: Vec<Cluster>,
    /// The objects of the archive. A cluster has them as its disk 1 while it runs a step.
    archive: BTreeMap<String, Object>,
    /// The only cluster that may change the archive.
    owner: usize,
    /// The contents that any cluster has put under a legal hold.
    held: BTreeSet<Bytes>,
    /// The number of servers that have been added since the start.
    new_servers: usize,
}

impl Sites {
    fn new(seed: u64) -> Self {
        let cluster = |number: usize| {
            let mut world = World::new(seed * CLUSTERS as u64 + number as u64);
            // Each cluster's recordings have contents and identities of their own.
            world.now_ms += 1_000_000 * number as u64;
            world.nodes.resize(1 + 200 * number, Node::default());
            Cluster::new(world)
        };
        let mut sites = Self {
            clusters: (0..CLUSTERS).map(cluster).collect(),
            archive: BTreeMap::new(),
            owner: 0,
            held: BTreeSet::new(),
            new_servers: 0,
        };
        sites.run(0, |cluster| {
            cluster.without_faults(|archive| {
                let call = Node {
                    content: "first".into(),
                    ..Node::default()
                };
                cluster.world().create((0, "call.wav"), call);
                cluster.upload(archive, 1).unwrap();
            });
        });
        // In every other history, a release that knew no owners has made the archive.
        if seed.is_multiple_of(2) {
            sites.archive.remove(OWNER);
            let mut world = sites.clusters[0].world();
            world.records.retain(|key, _| !key.starts_with(b"mrec/owner/"));
            world.durable = world.records.clone();
        }
        sites
    }

    /// Lets one cluster work on the archive. Returns what `work` returns.
    fn run<T>(&mut self, number: usize, work: impl FnOnce(&Cluster) -> T) -> T {
        let cluster = &self.clusters[number];
        let mut world = cluster.world();
        // `seams` accepts the deletion of any content that the first node has had. This file checks those deletions.
        let contents = self.archive.values().map(|object| object.content.clone());
        world.nodes[0].all_contents.extend(contents);
        world.named = Some((0..world.nodes.len()).collect());
        world.disks[1] = std::mem::take(&mut self.archive);
        drop(world);
        let outcome = work(cluster);
        let mut world = cluster.world();
        self.archive = std::mem::take(&mut world.disks[1]);
        if world.fuel == 0 {
            world.records = world.durable.clone();
        }
        outcome
    }

    fn new_server(&mut self) -> String {
        self.new_servers += 1;
        format!("new:{}", self.new_servers)
    }

    /// Replaces one of the owner's servers, which must not cost it the archive.
    fn replace_server(&mut self) {
        let server = self.new_server();
        self.run(self.owner, |owner| {
            owner.without_faults(|archive| {
                let was_owner = now(archive.is_owned(owner)).unwrap();
                owner.world().servers.rotate_left(1);
                owner.world().servers[0] = server.clone();
                assert_eq!(
                    now(archive.is_owned(owner)).unwrap(),
                    was_owner,
                    "a new server changed the owner"
                );
                if was_owner && archive.has_new_server(owner) {
                    now(archive.renew_ownership(owner)).unwrap();
                }
            });
        });
    }

    /// Replaces a cluster with a copy of the owner's disks. A clone has new servers, and starts at once. Otherwise the
    /// copy has the owner's MAC addresses, and starts after the owner's next renewal.
    fn copy_owner(&mut self, number: usize, is_clone: bool) {
        // The daemon claims an archive as soon as it has opened it.
        self.run(self.owner, |owner| {
            owner.without_faults(|archive| drop(now(archive.is_owned(owner))));
        });
        let new_servers = Vec::from_iter((0..3).map(|_| self.new_server()));
        let original = self.clusters[self.owner].0.borrow();
        let mut copy = self.clusters[number].world();
        copy.records = original.durable.clone();
        copy.durable = original.durable.clone();
        copy.nodes = original.nodes.clone();
        copy.versions = original.versions.clone();
        if is_clone {
            copy.servers = new_servers;
            return;
        }
        copy.servers = original.servers.clone();
        drop((original, copy));
        for _ in 0..2 {
            self.run(self.owner, |owner| {
                owner.without_faults(|archive| drop(now(archive.renew_ownership(owner))));
            });
        }
    }

    fn step(&mut self) {
        let mut dice = self.clusters[0].world();
        let (number, choice) = (dice.random_below(CLUSTERS), dice.random_below(100));
        let fuel = match dice.random_below(5) {
            0 => dice.random_below(24) as u32,
            _ => u32::MAX,
        };
        drop(dice);
        let mut world = self.clusters[number].world();
        world.fuel = fuel;
        world.is_unmounted = false;
        drop(world);

        let before = (self.archive.clone(), self.clusters[number].world().files());
        match choice {
            0..18 => return self.clusters[number].world().act(),
            18..20 => return self.replace_server(),
            20..22 if number != self.owner => return self.copy_owner(number, choice == 20),
            20..26 => {
                let outcome = self.run(number, |cluster| {
                    now(cluster.attach()?.take_over(cluster, &async || {}))
                });
                // An interrupted takeover may have stopped the former owner, and may or may not have been recorded.
                if outcome.is_ok() || self.archive.get(OWNER) != before.0.get(OWNER) {
                    self.owner = number;
                }
                return;
            }
            _ => {
                let held = self.run(number, |cluster| work(cluster, choice));
                self.held.extend(held.ok().flatten());
            }
        }

        if number != self.owner {
            assert!(self.archive == before.0, "rule 12: a guest changed the archive");
            let files = self.clusters[number].world().files();
            assert_eq!(files, before.1, "rule 12: a guest deleted a file");
        }
        for content in &self.held {
            let is_stored = self.archive.values().any(|object| object.content == content);
            assert!(is_stored, "rule 9: {content:?} was held");
        }
    }
}

/// Performs one random piece of the daemon's or the operator's work. Returns the content that it has put on hold.
fn work(cluster: &Cluster, choice: usize) -> Result<Option<Bytes>> {
    let archive = &cluster.attach()?;
    let ino = cluster.world().any_file().unwrap_or(0);
    match choice {
        ..50 => cluster.upload(archive, ino)?,
        50..60 => {
            cluster.record_use()?;
            cluster.world().now_ms += 2 * PERIOD_MS;
            cluster.expire(archive, ino)?;
        }
        60..72 => drop(cluster.reindex(archive)?),
        72..76 => now(archive.renew_ownership(cluster))?,
        76..80 => {
            for listed in &mut cluster.copies() {
                listed.copy.indexed_path.clear();
                cluster.commit(None, vec![crate::catalog::put(listed.key.clone(), &listed.copy)])?;
                now(archive.audit(cluster, listed, false))?;
            }
        }
        80..90 => {
            if let Some(file) = cluster.file(ino as u64)?.filter(|file| file.is_recording) {
                cluster.add_hold(archive, file.path, "case")?;
                return Ok(Some(cluster.world().nodes[ino].content.clone()));
            }
        }
        90.. => {
            let mut purge = Purge::select(cluster, &["calls".into()], Choice::All, &prompts())?;
            while now(purge.remove_next(cluster, &[archive]))?.is_some() {}
        }
    }
    Ok(None)
}

/// Runs the history of one seed, and panics at a violation.
fn run(seed: u64) {
    let mut sites = Sites::new(seed);
    (0..STEPS).for_each(|_| sites.step());
}

#[test]
fn only_the_owner_changes_an_archive() {
    assert_no_violation(run, &[]);
}

#[test]
fn an_archive_without_an_owner_goes_to_the_cluster_that_has_used_it() {
    let mut sites = Sites::new(0);
    for (number, expected) in [(1, false), (0, true), (1, false)] {
        sites.run(number, |cluster| {
            cluster.without_faults(|archive| assert_eq!(now(archive.is_owned(cluster)).unwrap(), expected));
        });
    }
}

#[test]
fn a_takeover_withdraws_the_confirmation_of_a_retention_period() {
    Sites::new(1).run(1, |guest| {
        guest.without_faults(|archive| {
            policy::confirm(guest, &Default::default()).unwrap();
            now(archive.take_over(guest, &async || {})).unwrap();
            assert_eq!(policy::confirmed(guest).unwrap(), None);
        });
    });
}

#[test]
fn a_mutation_of_the_ownership_is_found() {
    for (mutation, violation) in [
        (Mutation::IgnoreTheOwner, "rule 12"),
        (Mutation::TrustACopiedRecord, "rule 12"),
        (Mutation::IgnoreTheServers, "rule 12"),
        (Mutation::TakeOverWithOldHolds, "rule 9"),
    ] {
        assert_found(run, mutation, violation);
    }
}
