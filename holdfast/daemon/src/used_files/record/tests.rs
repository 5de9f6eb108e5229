//! Plays seeded histories of edits, failovers and absences on three nodes, whose disks are maps.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

const PATHS: [&str; 2] = ["/a", "/b"];

/// Each edit gives a file a new number.
fn state(number: u64) -> FileState {
    FileState {
        mode: 0o100644,
        digest: number.to_le_bytes().to_vec(),
        ..FileState::default()
    }
}

#[derive(Default)]
struct Node {
    disk: BTreeMap<PathBuf, FileState>,
    record: Record,
}

#[derive(Default)]
struct Site {
    nodes: [Node; 3],
    active: usize,
    /// The states that Holdfast has copied between nodes.
    copied: Vec<FileState>,
    /// The paths that somebody has deleted on a node that was active, or has become so.
    deleted: Vec<PathBuf>,
}

impl Site {
    fn edit(&mut self, node: usize, path: &str, number: Option<u64>) {
        let disk = &mut self.nodes[node].disk;
        match number {
            Some(number) => drop(disk.insert(path.into(), state(number))),
            None => self.deleted.extend(disk.remove(Path::new(path)).map(|_| path.into())),
        }
    }

    /// The PBX opens a path.
    fn open(&mut self, path: &Path) {
        let Node { disk, record } = &mut self.nodes[self.active];
        if let Some(state) = disk.get(path) {
            record.add(path, state.clone(), Purpose::Needed);
        }
    }

    fn round(&mut self, node: usize) {
        if node != self.active {
            let offer = self.nodes[node].record.offer_to(&self.nodes[self.active].record);
            let Node { disk, record } = &mut self.nodes[self.active];
            for (path, offered) in offer.entries {
                record.take_offer(&path, offered, disk.get(&path).cloned(), None);
            }
            let sent = UsedFiles::from(&self.nodes[self.active].record);
            let Node { disk, record } = &mut self.nodes[node];
            for (path, copy) in record.follow(sent.into()) {
                assert!(
                    self.copied.contains(&copy) && self.deleted.contains(&path),
                    "it removes an original"
                );
                disk.retain(|other, own| (other, &*own) != (&path, &copy));
            }
        }
        for path in PATHS.map(Path::new) {
            let sources: Vec<FileState> = self.nodes.iter().filter_map(|it| it.disk.get(path).cloned()).collect();
            let Node { disk, record } = &mut self.nodes[node];
            record.observe(path, disk.get(path).cloned(), None, node == self.active);
            let due = record
                .entries
                .get(path)
                .filter(|entry| entry.verdict(path, None) == Verdict::Copy);
            if let Some(wanted) = due
                .map(|entry| entry.wanted.clone())
                .filter(|wanted| sources.contains(wanted))
            {
                let replaced = disk.insert(path.to_owned(), wanted.clone());
                assert!(
                    replaced.is_none_or(|old| self.copied.contains(&old)),
                    "it replaces an edit"
                );
                record.note_copy(path, wanted.clone());
                self.copied.push(wanted);
            }
        }
    }

    fn settle(&mut self) {
        for _ in 0..3 {
            self.round(self.active);
            (0..3).for_each(|node| self.round(node));
        }
    }

    fn verdicts(&self, path: &str) -> [Option<Verdict>; 3] {
        let verdict = |node: &Node| Some(node.record.entries.get(Path::new(path))?.verdict(path.as_ref(), None));
        self.nodes.each_ref().map(verdict)
    }

    fn has(&self, path: &str, numbers: [Option<u64>; 3]) -> bool {
        let found = self
            .nodes
            .each_ref()
            .map(|node| node.disk.get(Path::new(path)).cloned());
        found == numbers.map(|number| number.map(state))
    }
}

#[test]
fn no_history_destroys_an_edit_or_hides_a_difference() {
    for seed in 0..2000 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut site = Site::default();
        for number in 0..40 {
            let node = random.random_range(0..3);
            let path = PATHS[random.random_range(0..PATHS.len())];
            match random.random_range(0..16) {
                0..3 => site.edit(site.active, path, Some(number)),
                3 => site.edit(node, path, Some(number)),
                4 => site.edit(node, path, None),
                5..8 => site.open(path.as_ref()),
                8 => site.active = node,
                9 => site.nodes[node].record = Record::default(),
                _ => site.round(node),
            }
        }
        site.settle();
        for path in PATHS {
            let contents = site.nodes.each_ref().map(|node| node.disk.get(Path::new(path)));
            let is_equal = contents.iter().all(|state| state.is_some() && *state == contents[0]);
            let verdicts = site.verdicts(path);
            let is_silent = verdicts == [Some(Verdict::Equal); 3];
            assert!(
                is_equal == is_silent || verdicts == [None; 3],
                "seed {seed}: {verdicts:?}"
            );
        }
    }
}

#[test]
fn a_copied_file_follows_the_active_node_through_moves_and_ends_with_it() {
    let mut site = Site::default();
    site.edit(0, "/a", Some(1));
    site.open("/a".as_ref());
    site.settle();
    for (active, number) in [(1, Some(2)), (0, Some(3)), (2, None)] {
        site.active = active;
        site.settle();
        site.edit(active, "/a", number);
        site.settle();
        assert!(site.has("/a", [number; 3]), "{number:?}");
    }
    assert_eq!(site.verdicts("/a"), [None; 3]);
}

#[test]
fn a_difference_stays_with_its_node_through_a_failover_and_an_acceptance_outlasts_moves() {
    let mut site = Site::default();
    site.edit(0, "/a", Some(1));
    site.edit(1, "/a", Some(2));
    site.open("/a".as_ref());
    let [equal, differs] = [Verdict::Equal, Verdict::Differs].map(Some);
    for active in [0, 1] {
        site.active = active;
        site.settle();
        assert_eq!(site.verdicts("/a"), [equal, differs, equal]);
    }
    site.nodes[1].record.accept("/a".as_ref(), true);
    for active in [1, 0] {
        site.active = active;
        site.settle();
        assert_eq!(site.verdicts("/a")[..2], [equal; 2]);
    }
    site.edit(1, "/a", Some(3));
    site.settle();
    assert_eq!(site.verdicts("/a")[1], differs);
}

#[test]
fn a_node_that_was_away_and_then_took_over_gets_the_changes_when_the_other_returns() {
    let mut site = Site::default();
    site.edit(0, "/a", Some(1));
    site.open("/a".as_ref());
    site.settle();
    site.edit(0, "/a", Some(2));
    site.edit(0, "/b", Some(3));
    site.open("/b".as_ref());
    site.round(0);
    site.active = 1;
    site.settle();
    assert!(site.has("/a", [Some(2); 3]) && site.has("/b", [Some(3); 3]));
}

#[test]
fn a_packaged_file_is_never_copied_and_any_version_of_its_package_will_do() {
    let entry = Entry {
        wanted: FileState {
            package: "libx1".into(),
            version: "1".into(),
            ..state(1)
        },
        ..Entry::default()
    };
    let verdict = |version: Option<&str>| {
        let installed = version.map(|version| Package {
            name: "libx1".into(),
            version: version.into(),
        });
        entry.verdict("/usr/lib/libx.so.1".as_ref(), installed.as_ref())
    };
    let expected = [Verdict::LacksPackage, Verdict::LacksPackage, Verdict::OtherVersion];
    assert_eq!([None, Some("1"), Some("2")].map(verdict), expected);
}

#[test]
fn a_copy_that_a_package_has_outlasts_its_original() {
    for (package, removed) in [("", 1), ("pbx", 0)] {
        let path = Path::new("/a");
        let copy = FileState {
            package: package.into(),
            ..state(1)
        };
        let mut active = Record::default();
        active.add(path, copy.clone(), Purpose::Needed);
        let mut standby = active.clone();
        standby.note_copy(path, copy);
        active.observe(path, None, None, true);
        assert_eq!(standby.follow(active).len(), removed);
    }
}
