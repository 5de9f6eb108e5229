//! The simulated file system and archives, what users and faults do to them, and what is really true of each file.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use holdfast_proto::recordings::DirectoryMove;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::watch::Watchers;
use crate::{Version, is_within};

pub(super) const PERIOD_MS: u64 = 20;
/// The first three directories are at the top, and the others move between them.
pub(super) const DIRECTORIES: [&str; 5] = ["calls", "mixed", "tmp", "inbox", "old"];
const NAMES: [&str; 2] = ["call.wav", "prompt.wav"];
/// The disk below an empty mount point. The other disks are real archives.
pub(super) const SYSTEM_DISK: usize = 0;

/// A file that exists or has existed. Its position in `World::nodes` is its inode number.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Node {
    /// The file's directory and name, or `None` if it has been deleted.
    pub(super) entry: Option<(usize, &'static str)>,
    pub(super) content: Bytes,
    pub(super) modified_ms: u64,
    pub(super) changed_ms: u64,
    pub(super) used_ms: u64,
    /// True if the file has been used since the daemon last recorded that.
    pub(super) is_use_unrecorded: bool,
    /// True while the file is open for writing.
    pub(super) is_written: bool,
    /// True if the file has a further hard link.
    pub(super) is_linked: bool,
    pub(super) was_created_as_recording: bool,
    pub(super) all_paths: BTreeSet<Bytes>,
    pub(super) all_contents: BTreeSet<Bytes>,
    /// If Holdfast has deleted the file: the path that it would have now, and the disk of the archive at that time.
    pub(super) moved_to_archive: Option<(Bytes, usize)>,
}

#[derive(Clone, Default, PartialEq)]
pub(super) struct Object {
    pub(super) content: Bytes,
    pub(super) label: Option<crate::Hash>,
    /// True if the object can be neither read nor deleted.
    pub(super) is_frozen: bool,
}

pub(super) struct World {
    pub(super) rng: StdRng,
    pub(super) now_ms: u64,
    /// By how much the wall clocks are wrong.
    pub(super) clock_ahead_ms: i64,
    /// The MAC addresses of the servers.
    pub(super) servers: Vec<String>,
    pub(super) parents: [Option<usize>; 5],
    names: [&'static str; 5],
    next_move: u64,
    /// True if directories are also renamed, nested and removed in this history.
    pub(super) rearranges: bool,
    /// True if a file that Holdfast has deleted has moved with its directory since the last restore of the cluster.
    pub(super) has_renamed_archived_file: bool,
    pub(super) nodes: Vec<Node>,
    pub(super) versions: Vec<Version>,
    pub(super) records: BTreeMap<Bytes, Bytes>,
    /// The records that survive a crash.
    pub(super) durable: BTreeMap<Bytes, Bytes>,
    pub(super) disks: Vec<BTreeMap<String, Object>>,
    /// The disk to which each address leads.
    pub(super) addresses: Vec<usize>,
    /// The position of the configured address in `addresses`.
    pub(super) address: usize,
    pub(super) is_unmounted: bool,
    /// While this is set, no other node can confirm that it sees the archive.
    pub(super) is_standby_down: bool,
    /// The accesses that are left before the daemon crashes.
    pub(super) fuel: u32,
    /// While this is set, users do not act during accesses to the archive, and the share is not unmounted.
    pub(super) is_fault_free: bool,
    /// The files that the running purge names.
    pub(super) named: Option<Vec<usize>>,
    /// The id that the running purge was given.
    pub(super) named_id: Option<String>,
    pub(super) watchers: Watchers,
    /// The contents of which a fault or an unfinished purge has removed a copy.
    pub(super) damaged: BTreeSet<Bytes>,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed),
            now_ms: 1000,
            clock_ahead_ms: 0,
            servers: (0..3).map(|node| format!("{seed}:{node}")).collect(),
            parents: [None, None, None, Some(0), Some(0)],
            names: DIRECTORIES,
            next_move: 0,
            rearranges: false,
            has_renamed_archived_file: false,
            nodes: vec![Node::default()],
            versions: Vec::new(),
            records: BTreeMap::new(),
            durable: BTreeMap::new(),
            disks: vec![BTreeMap::new(); 2],
            addresses: vec![1],
            address: 0,
            is_unmounted: false,
            is_standby_down: false,
            fuel: u32::MAX,
            is_fault_free: false,
            named: None,
            named_id: None,
            watchers: Watchers::default(),
            damaged: BTreeSet::new(),
        }
    }

    /// Returns a random number below `end`.
    pub(super) fn random_below(&mut self, end: usize) -> usize {
        self.rng.random_range(0..end)
    }

    pub(super) fn assert_is_named_content(&self, hash: Option<crate::Hash>) {
        let id = hash.as_ref().map(crate::catalog::copy_id);
        assert!(
            self.named_id.is_none() || self.named_id == id,
            "rule 5: an id purged another content"
        );
    }

    /// Returns the disk of the configured archive.
    pub(super) fn disk(&self) -> usize {
        self.addresses[self.address]
    }

    pub(super) fn any_entry(&mut self) -> (usize, &'static str) {
        (
            self.random_below(DIRECTORIES.len()),
            NAMES[self.random_below(NAMES.len())],
        )
    }

    pub(super) fn path_of(&self, (directory, name): (usize, &str)) -> Bytes {
        [&self.directory_path(directory), &b"/"[..], name.as_bytes()]
            .concat()
            .into()
    }

    pub(super) fn directory_path(&self, directory: usize) -> Bytes {
        let name = self.names[directory];
        self.parents[directory].map_or(name.into(), |parent| self.path_of((parent, name)))
    }

    /// Renames a directory, or exchanges it with the one that has the name. With `may_remove`, an empty directory is
    /// removed instead, and an unrelated one is created at the new path.
    fn move_directory(&mut self, directory: usize, (parent, name): (usize, &'static str), may_remove: bool) {
        let (from, to) = (self.directory_path(directory), self.path_of((parent, name)));
        if is_within(&to, &from) || is_within(&from, &to) {
            return;
        }
        let other = (0..DIRECTORIES.len()).find(|other| self.directory_path(*other) == to);
        if let Some(other) = other {
            (self.parents[other], self.names[other]) = (self.parents[directory], self.names[directory]);
        }
        (self.parents[directory], self.names[directory]) = (Some(parent), name);
        let has_files = self
            .nodes
            .iter()
            .filter_map(|node| node.entry)
            .any(|entry| entry.0 == directory);
        if may_remove && other.is_none() && !has_files && !self.parents.contains(&Some(directory)) {
            return;
        }
        let moved = |path: &Bytes| {
            let replace = |old: &Bytes, new: &Bytes| is_within(path, old).then(|| [new, &path[old.len()..]].concat());
            replace(&from, &to).or(other.and(replace(&to, &from))).map(Bytes::from)
        };
        for node in &mut self.nodes {
            node.all_paths
                .extend(Vec::from_iter(node.all_paths.iter().filter_map(moved)));
            if let Some((path, _)) = &mut node.moved_to_archive
                && let Some(new) = moved(path)
            {
                (*path, self.has_renamed_archived_file) = (new, true);
            }
        }
        let rename = DirectoryMove {
            from,
            to,
            versions_end: 0,
        };
        for (key, value) in
            holdfast_fuse_mount::recordings::moves::records(rename, other.is_some(), &mut self.next_move)
        {
            self.records.insert(key, value.unwrap());
        }
    }

    pub(super) fn path(&self, ino: usize) -> Option<Bytes> {
        self.nodes[ino].entry.map(|entry| self.path_of(entry))
    }

    pub(super) fn files(&self) -> Vec<usize> {
        (0..self.nodes.len())
            .filter(|ino| self.nodes[*ino].entry.is_some())
            .collect()
    }

    pub(super) fn any_file(&mut self) -> Option<usize> {
        let files = self.files();
        files.get(self.random_below(files.len().max(1))).copied()
    }

    pub(super) fn is_recording(&self, ino: usize) -> bool {
        self.path(ino).is_some_and(|path| !is_within(&path, b"tmp"))
    }

    pub(super) fn may_expire(&self, ino: usize) -> bool {
        let (node, path) = (&self.nodes[ino], self.path(ino).unwrap_or_default());
        let is_prompt = path.starts_with(b"mixed") && path.ends_with(b"prompt.wav");
        let is_unused = !node.is_written && node.used_ms + PERIOD_MS <= self.now_ms;
        self.is_recording(ino) && !is_prompt && !node.is_linked && is_unused
    }

    pub(super) fn has(&self, disk: usize, content: &Bytes) -> bool {
        self.disks[disk].values().any(|object| object.content == content)
    }

    fn vacate(&mut self, entry: (usize, &str)) {
        self.nodes
            .iter_mut()
            .filter(|node| node.entry == Some(entry))
            .for_each(|node| node.entry = None);
    }

    /// Creates a file, which replaces any other of that name.
    pub(super) fn create(&mut self, entry: (usize, &'static str), like: Node) {
        self.vacate(entry);
        let was_created_as_recording = !self.path_of(entry).starts_with(b"tmp");
        self.nodes.push(Node {
            entry: Some(entry),
            was_created_as_recording,
            used_ms: self.now_ms,
            is_use_unrecorded: true,
            ..like
        });
        self.remember();
    }

    /// Performs one random action of a user or the PBX.
    pub(super) fn act(&mut self) {
        self.now_ms += 1;
        while self.rearranges && self.random_below(4) == 0 {
            let (directory, may_remove) = (3 + self.random_below(2), self.random_below(2) == 0);
            let entry = (
                self.random_below(DIRECTORIES.len()),
                DIRECTORIES[3 + self.random_below(2)],
            );
            self.move_directory(directory, entry, may_remove);
        }
        let (entry, now_ms, choice) = (self.any_entry(), self.now_ms, self.random_below(15));
        let content = Bytes::from(if self.random_below(4) == 0 {
            "mute".into()
        } else {
            now_ms.to_string()
        });
        let Some(ino) = self.any_file().filter(|_| choice < 10) else {
            return self.create(
                entry,
                Node {
                    content,
                    modified_ms: now_ms,
                    ..Node::default()
                },
            );
        };
        let path = self.path(ino).unwrap();
        let node = &mut self.nodes[ino];
        if choice < 4 {
            (node.used_ms, node.is_use_unrecorded, node.is_written) = (now_ms, true, choice == 0);
        }
        if !matches!(choice, 2 | 3 | 9) {
            node.changed_ms = now_ms;
        }
        match choice {
            0 => (node.content, node.modified_ms) = ([&node.content[..], &content].concat().into(), now_ms),
            1 => {
                let seal = Some(blake3::hash(&node.content).into());
                (node.content, node.modified_ms) = (content, now_ms);
                self.versions.push(Version {
                    ino: now_ms,
                    key: Bytes::new(),
                    of: crate::RecordingId(ino as u64),
                    path,
                    seal,
                });
            }
            // The file is played and closed.
            2 | 3 => {}
            4 => node.is_linked ^= true,
            5 => node.entry = None,
            6..9 => {
                self.vacate(entry);
                self.nodes[ino].entry = Some(entry);
            }
            _ => {
                let (directory, parent) = (3 + ino % 2, self.random_below(3));
                self.move_directory(directory, (parent, self.names[directory]), false);
            }
        }
        self.remember();
    }

    /// Adds the current path and content of each file to its history.
    fn remember(&mut self) {
        for ino in self.files() {
            let path = self.path(ino);
            let node = &mut self.nodes[ino];
            node.all_paths.extend(path);
            node.all_contents.insert(node.content.clone());
        }
        // There is one log, so a user's acknowledged change preserves all earlier ones.
        self.durable = self.records.clone();
    }

    /// Loses, corrupts or freezes the object of a recording.
    pub(super) fn damage(&mut self) {
        let (disk, choice, skipped) = (self.disk(), self.random_below(3), self.random_below(6));
        let mut objects = self.disks[disk].iter_mut().filter(|(_, object)| object.label.is_some());
        let Some((name, object)) = objects.nth(skipped) else {
            return;
        };
        let name = name.clone();
        self.damaged.extend((choice > 0).then(|| object.content.clone()));
        match choice {
            0 => object.is_frozen = true,
            1 => object.content = "????".into(),
            _ => drop(self.disks[disk].remove(&name)),
        }
    }

    /// Configures an earlier address, a new address of the same archive, or a new archive.
    pub(super) fn change_archive(&mut self) {
        let (disk, choice) = (self.disk(), self.random_below(3));
        self.address = self.addresses.len();
        match choice {
            0 => self.address = self.random_below(self.address),
            1 => self.addresses.push(disk),
            _ => {
                self.addresses.push(self.disks.len());
                self.disks.push(BTreeMap::new());
            }
        }
    }
}
