//! Checks the rules of a restore on seeded random trees, with interruptions while clearing the way and while copying.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use rand::prelude::*;

use super::Trees;

type Files = BTreeMap<PathBuf, String>;

fn write(path: &Path, content: &str, modified_s: u64) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
    File::open(path)
        .unwrap()
        .set_modified(UNIX_EPOCH + Duration::from_secs(modified_s))
        .unwrap();
}

fn read(top: &Path, path: &Path) -> Files {
    match fs::read_dir(top.join(path)) {
        Ok(entries) => entries
            .flat_map(|entry| read(top, &path.join(entry.unwrap().file_name())))
            .collect(),
        Err(_) => [(path.to_owned(), fs::read_to_string(top.join(path)).unwrap())].into(),
    }
}

fn populate(top: &Path, modified_s: u64, random: &mut StdRng) -> Files {
    for directory in ["db", "calls", "calls/day", "calls/db"] {
        for name in ["a.wav", "a.before-restore-1.wav", "b"] {
            if random.random_bool(0.5) {
                let path = Path::new(directory).join(name);
                let content = format!("{} {}", path.display(), ["x", "y", "xx", "yx"].choose(random).unwrap());
                write(
                    &top.join(&path),
                    &content,
                    if is_recording(&path) { modified_s } else { 0 },
                );
            }
        }
    }
    read(top, Path::new(""))
}

fn is_recording(path: &Path) -> bool {
    path.starts_with("calls") && !path.starts_with("calls/db")
}

#[test]
fn an_interrupted_restore_yields_the_backup_and_every_recording() {
    let recordings = &[("calls".into(), true), ("calls/db".into(), false)].into();
    for seed in 0..200 {
        let random = &mut StdRng::seed_from_u64(seed);
        let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (backup, mount) = (directories[0].path(), directories[1].path());
        let (saved, before) = (populate(backup, 1, random), populate(mount, 2, random));
        let mut trees = Trees {
            backup,
            mount,
            recordings,
            is_copying: false,
        };
        'attempt: loop {
            let mut plan = trees.plan().unwrap();
            if random.random_bool(0.4) {
                plan.steps.truncate(random.random_range(0..=plan.steps.len()));
                trees.clear_way(&plan).unwrap();
                continue;
            }
            let keep = trees.clear_way(&plan).unwrap();
            trees.is_copying = true;
            // The copy removes whatever is neither in the backup nor kept.
            for path in read(mount, Path::new("")).keys().flat_map(|path| path.ancestors()) {
                assert!(
                    backup.join(path).exists() || keep.contains(&mount.join(path)),
                    "seed {seed}: {path:?}"
                );
            }
            for (path, content) in saved.iter().filter(|(path, _)| !mount.join(path).exists()) {
                if random.random_bool(0.2) {
                    write(&mount.join(path), &"\0".repeat(content.len()), 3);
                    continue 'attempt;
                }
                write(&mount.join(path), content, 1);
            }
            break;
        }

        let (mut expected, mut renamed) = (saved.clone(), Vec::new());
        for (path, content) in before.into_iter().filter(|(path, _)| is_recording(path)) {
            match saved.get(&path) {
                Some(old) if !content.starts_with(old) => renamed.push(content),
                _ => drop(expected.insert(path, content)),
            }
        }
        let after = read(mount, Path::new("")).into_iter();
        let (in_place, others): (Files, Files) = after.partition(|(path, _)| expected.contains_key(path));
        let mut others: Vec<_> = others.into_values().collect();
        others.sort();
        renamed.sort();
        assert_eq!((in_place, others), (expected, renamed), "seed {seed}");
    }
}
