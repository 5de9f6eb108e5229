//! Implements `Volume` and `Store` on the simulated `World`. Every access may crash, and every deletion is checked
//! against the rules in `lib.rs` when it happens.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeSet;
use std::rc::Rc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, LocalBoxStream, StreamExt as _, TryStreamExt as _};
use holdfast_fuse_mount::recordings::directories::{Directory, holds_recordings};
use holdfast_proto::recordings::Attributes;
use parking_lot::{Mutex, MutexGuard};

use super::Mutation;
use super::world::{Object, SYSTEM_DISK, World};
use crate::store::{Mode, Pieces, Rejection, Stat};
use crate::watch::Watch;
use crate::{Change, Error, File, Hash, RecordingId, Result, Store, Version, Volume, is_within};

/// The simulated volume. The mutex is the lock of `Volume::edit`.
pub(super) struct Cluster(pub(super) Rc<RefCell<World>>, pub(super) Mutex<()>);

/// The simulated store at one address, which is a position in `World::addresses`.
pub(super) struct Share(pub(super) Rc<RefCell<World>>, pub(super) usize);

/// Uses up one unit of `World::fuel`, and fails like a crashed daemon if none is left.
fn spend_fuel(world: &RefCell<World>) -> Result<RefMut<'_, World>> {
    let mut world = world.borrow_mut();
    world.fuel = world
        .fuel
        .checked_sub(1)
        .ok_or_else(|| Error::Unreachable("crashed".into()))?;
    Ok(world)
}

/// Returns the error of S3 for an object in cold storage.
fn cold_storage_error() -> Error {
    Error::Rejected(Rejection {
        status: 403,
        code: "InvalidObjectState".into(),
    })
}

impl Volume for Cluster {
    fn unix_ms(&self) -> u64 {
        let world = self.0.borrow();
        world.now_ms.saturating_add_signed(world.clock_ahead_ms)
    }

    fn servers(&self) -> BTreeSet<String> {
        self.0.borrow().servers.iter().cloned().collect()
    }

    fn edit(&self) -> MutexGuard<'_, ()> {
        self.1.try_lock().expect("the lock is not taken twice")
    }

    fn get(&self, key: &Bytes) -> Result<Option<Bytes>> {
        Ok(self.0.borrow().records.get(key).cloned())
    }

    fn scan(&self, prefix: Bytes) -> impl Iterator<Item = Result<(Bytes, Bytes)>> {
        let world = self.0.borrow();
        let found = world
            .records
            .range(prefix.clone()..)
            .take_while(|(key, _)| key.starts_with(&prefix));
        Vec::from_iter(found.map(|(key, value)| Ok((key.clone(), value.clone())))).into_iter()
    }

    fn commit(&self, unchanged: Option<&File>, changes: Vec<Change>) -> Result<()> {
        if let Some(file) = unchanged {
            self.file(file.ino)?
                .filter(|now| now.changed_ns == file.changed_ns)
                .ok_or(Error::Changed)?;
        }
        let mut world = spend_fuel(&self.0)?;
        world.watchers.note(&changes);
        for (key, value) in changes {
            world.records.remove(&key);
            world.records.extend(value.map(|value| (key, value)));
        }
        Ok(())
    }

    fn watch_copies(&self) -> Watch {
        self.0.borrow().watchers.watch()
    }

    fn sync(&self) -> Result<()> {
        spend_fuel(&self.0).map(|mut world| world.durable = world.records.clone())
    }

    fn file(&self, ino: u64) -> Result<Option<File>> {
        let world = self.0.borrow();
        let node = &world.nodes[ino as usize];
        let Some(entry) = node.entry else { return Ok(None) };
        let look_up = |directory: usize| -> Result<_> {
            Ok(world.parents[directory].map_or(
                Directory::Classified {
                    is_recordings: directory < 2,
                },
                Directory::Below,
            ))
        };
        Ok(Some(File {
            ino,
            id: RecordingId(ino),
            path: world.path_of(entry),
            changed_ns: node.changed_ms,
            seal: (!node.is_written).then(|| blake3::hash(&node.content).into()),
            attributes: Attributes {
                size: node.content.len() as u64,
                mtime_s: node.modified_ms as i64,
                ..Attributes::default()
            },
            links: 1 + u32::from(node.is_linked),
            is_recording: holds_recordings(entry.0, look_up)?
                && (node.was_created_as_recording || !Mutation::IgnoreRenamedIn.is_on()),
            is_written: node.is_written,
            is_in_use: node.is_written || node.is_use_unrecorded,
        }))
    }

    fn recordings(&self, path: &Bytes) -> Result<Option<Vec<File>>> {
        let files = self
            .0
            .borrow()
            .files()
            .into_iter()
            .filter_map(|ino| self.file(ino as u64).unwrap());
        let files = Vec::from_iter(files.filter(|file| file.is_recording && is_within(&file.path, path)));
        Ok((!files.is_empty() || !path.ends_with(b".wav")).then_some(files))
    }

    fn paths_starting_with(&self, start: &[u8]) -> Result<Vec<Bytes>> {
        let files = self.recordings(&Bytes::new())?.into_iter().flatten();
        Ok(Vec::from_iter(
            files.map(|file| file.path).filter(|path| path.starts_with(start)),
        ))
    }

    fn existing(&self, among: &BTreeSet<RecordingId>) -> Result<BTreeSet<RecordingId>> {
        Ok(among
            .iter()
            .copied()
            .filter(|id| self.0.borrow().path(id.0 as usize).is_some())
            .collect())
    }

    fn content(&self, ino: u64, offset: u64, len: usize) -> Result<Bytes> {
        Ok(spend_fuel(&self.0)?.nodes[ino as usize]
            .content
            .iter()
            .skip(offset as usize)
            .take(len)
            .copied()
            .collect())
    }

    fn unlink(&self, file: &File, changes: Vec<Change>) -> Result<()> {
        self.commit(Some(file), changes)?;
        let (world, ino) = (&mut *self.0.borrow_mut(), file.ino as usize);
        if let Some(named) = &world.named {
            assert!(
                named.contains(&ino) && !world.nodes[ino].is_linked,
                "rule 5: purged {file:?}"
            );
            world.assert_is_named_content(file.seal);
        } else {
            let content = &world.nodes[ino].content;
            let rule = if world.has(SYSTEM_DISK, content) { 2 } else { 4 };
            assert!(
                world.may_expire(ino) && !world.is_standby_down,
                "rule 4: deleted {file:?}"
            );
            assert!(
                world.has(world.disk(), content),
                "rule {rule}: the archive lacks {file:?}"
            );
            world.nodes[ino].moved_to_archive = Some((file.path.clone(), world.disk()));
        }
        world.nodes[ino].entry = None;
        world.durable = world.records.clone();
        Ok(())
    }

    fn kept_versions(&self) -> Result<Vec<Version>> {
        Ok(self.0.borrow().versions.clone())
    }

    fn release(&self, version: &Version) -> Result<()> {
        let mut world = spend_fuel(&self.0)?;
        assert!(
            world.named.as_ref().unwrap().contains(&(version.of.0 as usize)),
            "rule 5: released {version:?}"
        );
        world.assert_is_named_content(version.seal);
        world.versions.retain(|other| other.ino != version.ino);
        Ok(())
    }
}

impl Share {
    /// Returns the world and the disk that the address leads to. Users go on working while the daemon waits for the
    /// archive, and the share may be unmounted at any moment.
    fn access(&self) -> Result<(RefMut<'_, World>, usize)> {
        let mut world = spend_fuel(&self.0)?;
        match world.random_below(150) {
            _ if world.is_fault_free => {}
            0 => world.is_unmounted = true,
            1..8 if world.named.is_none() => world.act(),
            _ => {}
        }
        let disk = if world.is_unmounted {
            SYSTEM_DISK
        } else {
            world.addresses[self.1]
        };
        Ok((world, disk))
    }
}

#[async_trait(?Send)]
impl Store for Share {
    async fn stat(&self, name: &str) -> Result<Option<Stat>> {
        let (world, disk) = self.access()?;
        Ok(world.disks[disk].get(name).map(|object| Stat {
            size: object.content.len() as u64,
            modified_unix_s: 1,
            label: object.label,
        }))
    }

    async fn read(&self, name: &str) -> Result<Option<Pieces<'static>>> {
        let (world, disk) = self.access()?;
        match world.disks[disk].get(name) {
            Some(object) if object.is_frozen => Err(cold_storage_error()),
            found => Ok(found.map(|object| stream::iter([Ok(object.content.clone())]).boxed_local())),
        }
    }

    async fn put(&self, name: &str, label: Option<&Hash>, _: u64, content: Pieces<'_>, mode: Mode) -> Result<()> {
        let content = content.try_collect::<Vec<_>>().await?.concat().into();
        let (mut world, disk) = self.access()?;
        if mode == Mode::Create && world.disks[disk].contains_key(name) {
            return Err(Error::NameTaken);
        }
        world.disks[disk].insert(
            name.to_owned(),
            Object {
                content,
                label: label.copied(),
                is_frozen: false,
            },
        );
        Ok(())
    }

    async fn delete(&self, name: &str) -> Result<()> {
        let (mut world, disk) = self.access()?;
        if world.disks[disk].get(name).is_some_and(|object| object.is_frozen) {
            return Err(cold_storage_error());
        }
        if let Some(object) = world.disks[disk]
            .remove(name)
            .filter(|object| object.label.is_some() && disk != SYSTEM_DISK)
        {
            let mut named = world.named.iter().flatten();
            let is_named = named.any(|ino| world.nodes[*ino].all_contents.contains(&object.content));
            let is_known = world
                .nodes
                .iter()
                .any(|node| node.all_contents.contains(&object.content));
            assert!(is_known, "rule 5: deleted {name}, which has unknown content");
            assert!(is_named, "rule 5: deleted {name}, the object of another recording");
            world.assert_is_named_content(object.label);
        }
        Ok(())
    }

    fn list(&self, directory: &str) -> LocalBoxStream<'_, Result<String>> {
        let names = match self.access() {
            Ok((world, disk)) => world.disks[disk]
                .keys()
                .filter(|name| name.starts_with(directory))
                .cloned()
                .map(Ok)
                .collect(),
            Err(error) => vec![Err(error)],
        };
        stream::iter(names).boxed_local()
    }
}
