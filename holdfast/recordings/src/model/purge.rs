//! A purge in the simulated world, which other work overlaps and the operator may interrupt.

use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Bytes;

use super::seams::{Cluster, Share};
use super::world::{Node, World};
use super::{now, prompts};
use crate::archive::{self, Archive};
use crate::purge::{Choice, Outcome, Purge};
use crate::{Error, Result, catalog, is_within};

impl Cluster {
    /// Purges a random path, and checks that exactly the recordings that the path names are removed.
    pub(super) fn purge(&self) -> Result<()> {
        let mut world = self.world();
        let entry = world.any_entry();
        let path = if world.random_below(4) == 0 {
            world.directory_path(if world.rearranges { entry.0 } else { entry.0 % 3 })
        } else {
            world.path_of(entry)
        };
        // `named` are the files that the purge may remove, and `certain` those that it must remove. `is_certain` leaves
        // out the files that users have deleted, because the daemon may have missed their last rename.
        let is_certain = |node: &Node| node.entry.is_some() || node.moved_to_archive.is_some();
        // A directory does not name the prompts in it.
        let is_spared = |at: &Bytes| *at != path && at.starts_with(b"mixed") && at.ends_with(b"prompt.wav");
        let named = Vec::from_iter((0..world.nodes.len()).filter(|ino| match world.path(*ino) {
            Some(at) => is_within(&at, &path) && world.is_recording(*ino) && !is_spared(&at),
            None => world.nodes[*ino].all_paths.iter().any(|at| is_within(at, &path)),
        }));
        let is_elsewhere = |node: &Node| {
            node.moved_to_archive
                .as_ref()
                .is_some_and(|(at, _)| !is_within(at, &path) || is_spared(at))
        };
        let mut certain = Vec::from_iter(
            named
                .iter()
                .copied()
                .filter(|ino| is_certain(&world.nodes[*ino]) && !is_elsewhere(&world.nodes[*ino])),
        );
        let is_unique = |ino: &&usize| {
            world
                .nodes
                .iter()
                .filter(|node| node.all_contents.contains(&world.nodes[**ino].content))
                .count()
                == 1
                && !world.nodes[**ino].is_written
        };
        let chosen = certain
            .iter()
            .find(is_unique)
            .copied()
            .filter(|_| world.random_below(3) == 0);
        let id = chosen.map(|ino| id_of(&world.nodes[ino].content));
        let choice = id
            .as_deref()
            .map_or([Choice::All, Choice::Only][world.random_below(2)], Choice::Id);
        certain.retain(|ino| chosen.is_none_or(|chosen| chosen == *ino));
        let contents = BTreeSet::from_iter(
            certain
                .iter()
                .map(|ino| &world.nodes[*ino])
                .filter(|node| node.all_contents.len() == 1 && !world.damaged.contains(&node.content))
                .map(|node| &node.content),
        );
        let is_ambiguous = choice == Choice::Only && path.ends_with(b".wav") && contents.len() > 1;
        (world.named, world.named_id) = (Some(named.clone()), id.clone());
        let dry_run = world.random_below(8) == 0;
        drop(world);
        let mut archives = vec![self.attach()?];
        for known in archive::all_known(self)?
            .into_iter()
            .filter(|_| self.world().random_below(4) > 0)
        {
            archives.extend(now(Archive::open(
                Box::new(Share(Rc::clone(&self.0), known.url.parse().unwrap())),
                known,
            )));
        }
        archives
            .iter()
            .try_for_each(|archive| now(archive.confirm_owner(self)))?;
        let state = |world: &World| {
            (
                world.records.clone(),
                world.disks.clone(),
                world.files(),
                world.versions.len(),
            )
        };
        let before = self.after_moves(|| state(&self.world()));
        let archives = Vec::from_iter(&archives);
        let mut purge = Purge::select(self, &[path], choice, &prompts())?;
        if !now(purge.check(self, &archives, false))?.is_empty() || dry_run {
            purge.preview(self)?;
            assert!(
                before == state(&self.world()),
                "rule 5: a refused purge changed something"
            );
            return Ok(());
        }
        assert!(!is_ambiguous, "rule 5: one name purged several recordings");
        let (mut is_complete, is_busy) = (true, self.world().random_below(2) == 0);
        loop {
            // The operator presses Ctrl-C. `check` then finds every recording that has not been reported.
            if self.world().random_below(6) == 0 {
                return Ok(());
            }
            if is_busy {
                self.work_during_purge(archives[0]);
            }
            let files = self.world().files();
            let Some(outcomes) = now(purge.remove_next(self, &archives))? else {
                break;
            };
            let world = &mut *self.world();
            let gone = Vec::from_iter(files.into_iter().filter(|ino| world.path(*ino).is_none()));
            let reported = Vec::from_iter(outcomes.iter().filter_map(|outcome| match outcome {
                Outcome::File(file) => Some(file.ino as usize),
                _ => None,
            }));
            assert!(
                gone == reported && gone.len() <= 1,
                "rule 7: removed {gone:?}, reported {reported:?}"
            );
            for outcome in &outcomes {
                is_complete &= world.note_purged(&named, outcome);
            }
        }
        let world = self.world();
        for ino in certain.into_iter().filter(|_| is_complete) {
            assert!(
                world.path(ino).is_none(),
                "rule 3: the purge left {:?}",
                world.path(ino)
            );
            let is_named = |content: &&Bytes| id.as_ref().is_none_or(|id| *id == id_of(content));
            for content in world.nodes[ino].all_contents.iter().filter(is_named) {
                let owners = world.nodes.iter().filter(|node| node.all_contents.contains(content));
                let is_left = world.addresses.iter().any(|disk| world.has(*disk, content));
                assert!(owners.count() > 1 || !is_left, "rule 5: the purge left {content:?}");
            }
        }
        Ok(())
    }

    /// Lets users, uploads and the deletion of local files go on between two steps of a purge.
    fn work_during_purge(&self, archive: &Archive) {
        let named = self.world().named.take();
        for _ in 0..3 {
            let mut world = self.world();
            let (choice, ino) = (world.random_below(6), world.any_file().unwrap_or(0));
            drop(world);
            match choice {
                0 => self.world().act(),
                1 => drop(self.expire(archive, ino)),
                _ => drop(self.upload(archive, ino)),
            }
        }
        self.world().named = named;
    }
}

fn id_of(content: &Bytes) -> String {
    catalog::copy_id(blake3::hash(content).as_bytes())
}

impl World {
    /// Notes that what a step of the purge has reported need no longer be restorable. Returns false if the step failed.
    fn note_purged(&mut self, named: &[usize], outcome: &Outcome) -> bool {
        for ino in named {
            let node = &mut self.nodes[*ino];
            match outcome {
                Outcome::Copy(listed) | Outcome::Shared(listed) if blake3::hash(&node.content) == listed.hash => {
                    node.moved_to_archive.take_if(|(path, _)| *path == listed.path);
                }
                // A recording that has changed since the plan must be left whole.
                Outcome::Failed(_, Error::Changed) => {}
                Outcome::Failed(..) => self.damaged.extend(node.all_contents.clone()),
                _ => {}
            }
        }
        !matches!(outcome, Outcome::Failed(..))
    }
}
