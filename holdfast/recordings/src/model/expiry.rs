//! Checks rules 8 to 11 of `lib.rs` (expiry, legal holds and restores) in random histories. These include edited
//! settings, wrong clocks, failovers and the loss of the whole cluster.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use holdfast_proto::backups::CarriedList;
use holdfast_proto::recordings::{ExpiryPolicy, LegalHold};

use super::seams::Cluster;
use super::world::{Node, World};
use super::{Mutation, assert_found, assert_no_violation, now, prompts};
use crate::archive::Archive;
use crate::policy::{self, Deadline, PLAUSIBLE_FROM_MS, Permit, Timekeeper};
use crate::purge::expired::Survey;
use crate::purge::{Choice, HoldEdit, Outcome, Purge};
use crate::{File, Result, Volume as _, carried, catalog, deletions};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const STEPS: usize = 250;
const CASES: [&str; 2] = ["case 1", "case 2"];
/// Seeds that have found bugs, and therefore always run.
const KEPT_SEEDS: [u64; 1] = [2473];

/// A simulated cluster with its settings and its backup, and the facts against which the test checks each deletion.
struct Site {
    cluster: Cluster,
    timekeeper: Timekeeper,
    /// The retention period in the configuration file.
    period_ms: u64,
    /// The retention period that the operator has confirmed.
    confirmed_ms: Option<u64>,
    /// When the upload of each content was first tried.
    uploaded: BTreeMap<Bytes, u64>,
    /// The contents that are under a legal hold, each with every case for which it is held.
    held: BTreeSet<(Bytes, &'static str)>,
    /// The cases whose reasons the cluster has been given since its last restore.
    known_cases: BTreeSet<&'static str>,
    /// The contents that a purge or an expiry has begun to remove. A restore may leave them out.
    touched: BTreeSet<Bytes>,
    /// The paths and hashes that were reported as removed since the backup. A restore must leave them out.
    deleted: BTreeSet<(Bytes, crate::Hash)>,
    /// The time and the files of the last backup.
    backup: (u64, Vec<(File, Node)>),
    /// The holds and retention times in the last backup.
    carried: CarriedList,
}

impl Cluster {
    fn edit_holds(&self, archive: &Archive, mut selected: Purge, edit: &HoldEdit) -> Result<()> {
        while let Some((_, outcome)) = now(selected.hold_next(self, archive, edit)) {
            outcome?;
        }
        Ok(())
    }

    pub(super) fn add_hold(&self, archive: &Archive, path: Bytes, case: &str) -> Result<()> {
        let hold = LegalHold {
            reason: case.to_owned(),
            unix_ms: 1,
        };
        self.edit_holds(archive, Purge::select_for_hold(self, &[path])?, &HoldEdit::Add(hold))
    }

    fn release_hold(&self, archive: &Archive, text: &str) -> Result<()> {
        let everything = &[Bytes::new()];
        let selected = Purge::select_for_hold(self, everything)?;
        let reason = selected.reason_to_end(self, everything, text)?;
        carried::release(self, everything, &reason)?;
        self.edit_holds(archive, selected, &HoldEdit::End(reason))
    }
}

impl Site {
    fn wanted(&self, archive: &Archive) -> ExpiryPolicy {
        ExpiryPolicy {
            period_ms: self.period_ms,
            mixed: vec!["mixed".into()],
            include: vec!["mixed/**/call.*".into()],
            archive: archive.known.id.clone(),
            unix_ms: self.cluster.unix_ms(),
        }
    }

    fn permit(&mut self, archive: &Archive) -> Result<Permit> {
        let (wanted, boottime_ms) = (self.wanted(archive), self.cluster.world().now_ms);
        self.timekeeper.permit(&self.cluster, Some(&wanted), boottime_ms)
    }

    /// Returns the path and the content of each file, and each content of the archive without a path. It leaves out the
    /// silent calls, whose content `mute` is not unique.
    fn contents(&self) -> BTreeSet<(Option<Bytes>, Bytes)> {
        let world = self.cluster.world();
        let files = world
            .files()
            .into_iter()
            .map(|ino| (world.path(ino), world.nodes[ino].content.clone()));
        let objects = world.disks[1]
            .values()
            .filter(|object| object.label.is_some())
            .map(|object| (None, object.content.clone()));
        files
            .chain(objects)
            .filter(|(_, content)| content.iter().any(u8::is_ascii_digit))
            .collect()
    }

    /// Runs `work`, and checks that everything that it has deleted was allowed to go, even if it fails halfway.
    fn check_deletions(&mut self, is_expiry: bool, work: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let (before, outcome) = (self.contents(), work(self));
        for (path, content) in before.difference(&self.contents()) {
            let is_held = self.held.iter().any(|(held, _)| held == content);
            assert!(!is_held, "rule 9: {content:?} at {path:?} was held");
            if is_expiry {
                let age_ms = self.cluster.world().now_ms - self.uploaded[content];
                assert!(
                    self.confirmed_ms
                        .is_some_and(|confirmed_ms| age_ms >= confirmed_ms.max(self.period_ms)),
                    "rule 8: {content:?} expired early"
                );
                assert!(
                    !path.as_ref().is_some_and(is_prompt),
                    "rule 8: the prompt {path:?} expired"
                );
            }
            self.touched.insert(content.clone());
        }
        outcome
    }

    /// Carries out a purge, and notes in `touched` and `deleted` what it removes.
    fn remove(&mut self, archive: &Archive, mut purge: Purge) -> Result<()> {
        // The contents are noted in advance. Removing a copy whose upload never finished, or whose object is shared,
        // makes no content disappear, so `check_deletions` would not notice it.
        let is_planned = |content: &&Bytes| {
            purge
                .copies()
                .any(|listed| listed.copy.hold.is_none() && blake3::hash(content) == listed.hash)
        };
        self.touched.extend(self.uploaded.keys().filter(is_planned).cloned());
        let (files, mut outside) = (self.cluster.world().files(), BTreeSet::new());
        for ino in files {
            outside.extend(
                self.cluster
                    .file(ino as u64)?
                    .filter(|file| !file.is_recording)
                    .map(|file| file.id.0),
            );
        }
        while let Some(outcomes) = now(purge.remove_next(&self.cluster, &[archive]))? {
            let is_whole = !matches!(outcomes.last(), Some(Outcome::Failed(..)));
            for outcome in outcomes.into_iter().filter(|_| is_whole) {
                if let Outcome::File(file) = &outcome {
                    self.deleted
                        .extend(file.seal.map(|seal| (deletions::identity(file.id), seal)));
                }
                self.deleted.extend(match outcome {
                    Outcome::File(file) => file.seal.map(|seal| (file.path, seal)),
                    // The file has left the recordings and still exists, so a restore must bring it back.
                    Outcome::Copy(listed) if outside.contains(&listed.copy.recording) => None,
                    Outcome::Copy(listed) => {
                        crate::names::path_of(&listed.copy.object, &listed.hash).map(|path| (path, listed.hash))
                    }
                    _ => None,
                });
            }
        }
        Ok(())
    }

    /// Runs one pass of the expiry. `held` is a file that gets a legal hold after the plan is made and before it is
    /// carried out.
    fn expire(&mut self, archive: &Archive, held: Option<usize>) -> Result<()> {
        let Permit::Until(until) = self.permit(archive)? else {
            return Ok(());
        };
        let (deadline, mut survey) = (Deadline::new(&self.wanted(archive), until), Survey::default());
        let purge = survey
            .next_plan(&self.cluster, &deadline, usize::MAX)?
            .unwrap_or_default();
        let counted = survey.due + survey.later + survey.held + survey.protected + survey.stuck.len() as u64;
        assert_eq!(
            counted,
            self.cluster.copies().len() as u64,
            "rule 8: a copy is not accounted for"
        );
        survey
            .misdated
            .iter_mut()
            .try_for_each(|listed| policy::redate(&self.cluster, listed))?;
        held.map(|ino| self.hold(archive, ino)).transpose()?;
        self.check_deletions(true, |site| site.remove(archive, purge))
    }

    /// Ends the hold of one case on all recordings.
    fn release(&mut self, archive: &Archive, case: &str) -> Result<()> {
        self.held.retain(|(_, held_for)| *held_for != case);
        self.cluster.release_hold(archive, case)
    }

    fn hold(&mut self, archive: &Archive, ino: usize) -> Result<()> {
        if let Some(file) = self.cluster.file(ino as u64)?.filter(|file| file.is_recording) {
            let case = CASES[self.cluster.world().random_below(CASES.len())];
            self.cluster.add_hold(archive, file.path, case)?;
            self.known_cases.insert(case);
            let (world, copies) = (self.cluster.0.borrow(), self.cluster.copies());
            // A restore can make two recordings of one content, and only one of them is held.
            let is_unique = copies.iter().filter(|listed| Some(listed.hash) == file.seal).count() == 1;
            self.held
                .extend(is_unique.then(|| (world.nodes[ino].content.clone(), case)));
        }
        Ok(())
    }

    fn upload(&mut self, archive: &Archive, ino: usize) -> Result<()> {
        let world = self.cluster.world();
        self.uploaded
            .entry(world.nodes[ino].content.clone())
            .or_insert(world.now_ms);
        drop(world);
        self.cluster.upload(archive, ino)
    }

    /// Restores the backup into a new cluster. Only the backup and the archive tell that cluster what has happened
    /// since.
    fn restore(&mut self) {
        let (cluster, mut records) = (&self.cluster, Vec::new());
        cluster.without_faults(|archive| {
            now(deletions::archived(&*archive.store, |deletion| records.push(deletion))).unwrap();
        });
        let mut world = cluster.world();
        world.nodes.iter_mut().for_each(|node| node.entry = None);
        (world.records, world.versions, world.clock_ahead_ms) = Default::default();
        self.confirmed_ms = None;
        for (file, node) in &self.backup.1 {
            let names = [file.path.clone(), deletions::identity(file.id)];
            let is_omitted = records.iter().any(|deletion| {
                names.iter().any(|name| deletion.path == deletions::digest(name))
                    && deletion.covers(&file.attributes, self.backup.0)
            });
            let hash = blake3::hash(&node.content).into();
            if node.content.iter().any(u8::is_ascii_digit) {
                assert!(
                    is_omitted || !names.into_iter().any(|name| self.deleted.contains(&(name, hash))),
                    "rule 10: {file:?} came back from the backup of {}, despite {:?}",
                    self.backup.0,
                    Vec::from_iter(
                        records
                            .iter()
                            .filter(|deletion| deletion.path == deletions::digest(&file.path))
                    )
                );
                assert!(
                    !is_omitted
                        || self.touched.contains(&node.content)
                        || self.deleted.iter().any(|deleted| deleted.1 == hash),
                    "rule 10: {file:?} was left out"
                );
            }
            if !is_omitted {
                world.create(node.entry.unwrap(), node.clone());
            }
        }
        drop(world);
        carried::import(cluster, &self.carried).unwrap();
        cluster.take_archive_over();
        self.known_cases.clear();
        // A file that comes back at another path than its copy's is a recording of its own.
        let copies = cluster.copies();
        for (path, content) in self.contents() {
            if path.is_some_and(|path| {
                !copies
                    .iter()
                    .any(|listed| listed.path == path && blake3::hash(&content) == listed.hash)
            }) {
                self.held.retain(|(held, _)| *held != content);
            }
        }
        // The daemon scans the files before users get to them.
        for file in cluster.recordings(&Bytes::new()).unwrap().unwrap() {
            catalog::follow(cluster, &file).unwrap();
        }
        cluster.sync().unwrap();
    }

    /// The cluster and its archive are lost right after a backup, which alone brings back the holds and the times.
    fn lose_site(&mut self) -> Result<()> {
        let list = carried::export(&self.cluster, true)?;
        let mut world = self.cluster.world();
        (world.records, world.versions, world.clock_ahead_ms, world.disks[1]) = Default::default();
        world.fuel = u32::MAX;
        (self.confirmed_ms, self.backup, self.deleted) = Default::default();
        drop(world);
        carried::import(&self.cluster, &list)?;
        self.cluster.take_archive_over();
        self.known_cases.clear();
        self.cluster.sync()
    }

    /// Performs one random action.
    fn step(&mut self) -> Result<()> {
        let mut world = self.cluster.world();
        let (choice, ino, amount) = (
            world.random_below(100),
            world.any_file().unwrap_or(0),
            world.random_below(4),
        );
        world.fuel = if world.random_below(6) == 0 {
            world.random_below(28) as u32
        } else {
            u32::MAX
        };
        // Naming all files turns off the checks of deletions in `seams`, because `check_deletions` replaces them.
        (world.named, world.is_unmounted) = (Some((0..world.nodes.len()).collect()), false);
        let (entry, is_clock_right) = (world.any_entry(), world.clock_ahead_ms == 0);
        let path = world.path_of(entry);
        drop(world);
        let archive = &self.cluster.attach()?;
        match choice {
            0..20 => self.cluster.world().act(),
            20..45 => self.upload(archive, ino)?,
            45..60 => {
                self.permit(archive)?;
                self.cluster.world().now_ms += [HOUR_MS, DAY_MS / 2, DAY_MS, 2 * DAY_MS][amount];
                self.expire(archive, (choice == 45).then_some(ino))?;
            }
            60..66 if is_clock_right => {
                self.confirmed_ms = Some(
                    self.confirmed_ms
                        .map_or(self.period_ms, |confirmed_ms| confirmed_ms.min(self.period_ms)),
                );
                policy::confirm(&self.cluster, &self.wanted(archive))?;
                self.confirmed_ms = Some(self.period_ms);
            }
            60..70 => self.cluster.world().clock_ahead_ms = 0,
            70..74 => {
                // Without a confirmed policy, only a clock that is back by years can be told from a right one.
                let back = if policy::confirmed(&self.cluster)?
                    .is_some_and(|confirmed| confirmed.unix_ms + DAY_MS > self.cluster.unix_ms())
                {
                    -720
                } else {
                    -87_600
                };
                self.cluster.world().clock_ahead_ms = [87_600, -87_600, back, 20][amount] * HOUR_MS.cast_signed();
            }
            74..77 => self.period_ms = DAY_MS << amount,
            77..82 => self.hold(archive, ino)?,
            // The operator releases a case that this cluster has held something for, possibly a second time.
            82..84 if self.known_cases.contains(CASES[amount % 2]) => self.release(archive, CASES[amount % 2])?,
            82..84 => {}
            84..89 => self.check_deletions(false, |site| {
                site.remove(archive, Purge::select(&site.cluster, &[path], Choice::All, &prompts())?)
            })?,
            89..93 => self.check_deletions(false, |site| {
                site.cluster
                    .record_use()
                    .and_then(|()| site.cluster.expire(archive, ino))
            })?,
            93..98 => {
                let files = self.cluster.recordings(&Bytes::new())?.unwrap_or_default();
                self.carried = carried::export(&self.cluster, true)?;
                let world = self.cluster.world();
                self.backup = (
                    world.now_ms,
                    files
                        .into_iter()
                        .map(|file| (file.clone(), world.nodes[file.ino as usize].clone()))
                        .collect(),
                );
                self.deleted.clear();
            }
            98 => self.lose_site()?,
            _ => self.restore(),
        }
        Ok(())
    }

    /// Checks that every closed call expires after one period, once the holds are released and the clock is right.
    fn settle(&mut self) -> Result<()> {
        let mut world = self.cluster.world();
        (
            world.fuel,
            world.is_fault_free,
            world.is_unmounted,
            world.clock_ahead_ms,
        ) = (u32::MAX, true, false, 0);
        world.named = Some((0..world.nodes.len()).collect());
        let files = world.files();
        drop(world);
        let archive = &self.cluster.attach()?;
        files.iter().try_for_each(|ino| self.upload(archive, *ino))?;
        // The first release is refused if only the second case is left.
        for case in CASES {
            let outcome = self.release(archive, case);
            assert!(
                matches!(outcome, Ok(()) | Err(crate::Error::WhichReason(_))),
                "{outcome:?}"
            );
        }
        self.confirmed_ms = Some(self.period_ms);
        policy::confirm(&self.cluster, &self.wanted(archive))?;
        self.expire(archive, None)?;
        self.cluster.world().now_ms += self.period_ms + DAY_MS;
        self.expire(archive, None)?;
        let (wanted, mut survey) = (self.wanted(archive), Survey::default());
        survey.next_plan(
            &self.cluster,
            &Deadline::new(&wanted, wanted.unix_ms - wanted.period_ms - DAY_MS),
            usize::MAX,
        )?;
        assert_eq!(survey.due, 0, "rule 8: what is counted as due does not expire");
        let stuck = Vec::from_iter(survey.stuck.iter().map(|stuck| (&stuck.path, &stuck.why)));
        let (copies, world) = (self.cluster.copies(), self.cluster.world());
        for ino in world.files().into_iter().filter(|ino| world.is_recording(*ino)) {
            let node = &world.nodes[ino];
            let was_prompt = world
                .nodes
                .iter()
                .any(|other| other.all_contents.contains(&node.content) && other.all_paths.iter().any(is_prompt));
            assert!(
                node.is_written || node.is_linked || was_prompt,
                "rule 8: {:?} never expires: {stuck:?}, at {} of {:?}",
                world.path(ino),
                world.now_ms,
                Vec::from_iter(
                    copies
                        .iter()
                        .filter(|listed| blake3::hash(&node.content) == listed.hash)
                )
            );
        }
        Ok(())
    }
}

fn is_prompt(path: &Bytes) -> bool {
    path.starts_with(b"mixed") && path.ends_with(b"prompt.wav")
}

/// Runs the history of one seed, and panics at a violation.
fn run(seed: u64) {
    let mut site = Site {
        cluster: Cluster::new(World::new(seed)),
        timekeeper: Timekeeper::default(),
        period_ms: 4 * DAY_MS,
        confirmed_ms: None,
        uploaded: BTreeMap::new(),
        held: BTreeSet::new(),
        known_cases: BTreeSet::new(),
        touched: BTreeSet::new(),
        deleted: BTreeSet::new(),
        backup: (0, Vec::new()),
        carried: CarriedList::default(),
    };
    site.cluster.world().now_ms = PLAUSIBLE_FROM_MS + 365 * DAY_MS;
    site.restore();
    for _ in 0..STEPS {
        // A step may fail. The rules must hold all the same.
        let _ = site.step();
        let mut world = site.cluster.world();
        if world.fuel == 0 {
            // The daemon has crashed, which loses its memory and the records that were not synced.
            (world.records, site.timekeeper) = (world.durable.clone(), Timekeeper::default());
        }
    }
    site.settle().unwrap();
}

#[test]
fn expiry_holds_and_restores_follow_the_rules() {
    assert_no_violation(run, &KEPT_SEEDS);
}

#[test]
fn a_mutation_of_each_rule_is_found() {
    for (mutation, violation) in [
        (Mutation::TrustTheFile, "expired early"),
        (Mutation::TrustTheClock, "expired early"),
        (Mutation::DateByTheClock, "expired early"),
        (Mutation::DeletePrompts, "the prompt"),
        (Mutation::IgnoreHolds, "rule 9"),
        (Mutation::HoldOnlyInCatalog, "rule 9"),
        (Mutation::DropCarriedHolds, "rule 9"),
        (Mutation::ReleaseEveryReason, "rule 9"),
        (Mutation::RepeatEndsTheNextReason, "rule 9"),
        (Mutation::ForgetDeletions, "came back"),
        (Mutation::OmitByName, "was left out"),
    ] {
        assert_found(run, mutation, violation);
    }
}
