//! Checks the rules of a restore on seeded random trees, with interruptions while clearing the way and while copying.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use holdfast_config::defaults::SET_ASIDE;
use holdfast_system::safe_path::RootedPath;
use rand::prelude::*;

use super::compare::Kind;
use super::{Action, Comparison, Extent, Plan, Rules, Selection};

type Files = BTreeMap<PathBuf, String>;

const KINDS: [(&str, Kind); 5] = [
    ("db", Kind::Database),
    ("calls", Kind::Recordings),
    ("calls/other", Kind::Plain),
    ("mail", Kind::Messages),
    ("prompts", Kind::Plain),
];

fn write(path: &Path, content: &str, modified_s: u64) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
    let modified = UNIX_EPOCH + Duration::from_secs(modified_s);
    File::open(path).unwrap().set_modified(modified).unwrap();
    fs::set_permissions(path, Permissions::from_mode(0o640)).unwrap();
}

fn read(top: &Path, path: &Path) -> Files {
    match fs::read_dir(top.join(path)) {
        Ok(entries) => entries
            .flat_map(|entry| read(top, &path.join(entry.unwrap().file_name())))
            .collect(),
        Err(_) => Files::from_iter(fs::read_to_string(top.join(path)).map(|content| (path.to_owned(), content))),
    }
}

fn kind(path: &Path) -> Kind {
    KINDS.iter().rfind(|(top, _)| path.starts_with(top)).unwrap().1
}

fn populate(top: &Path, modified_s: u64, random: &mut StdRng) -> Files {
    for directory in ["db", "calls", "calls/day", "calls/other", "mail/inbox", "prompts"] {
        for name in ["a.wav", "a.before-restore-1.wav", "b"] {
            if random.random_bool(0.5) {
                let path = Path::new(directory).join(name);
                let content = format!("{} {}", path.display(), ["x", "y", "xx", "yx"].choose(random).unwrap());
                let has_time = matches!(kind(&path), Kind::Recordings | Kind::Messages);
                write(&top.join(&path), &content, if has_time { modified_s } else { 0 });
            }
        }
    }
    read(top, Path::new(""))
}

fn select(only: &[&str], except: &[&str]) -> anyhow::Result<Selection> {
    let paths = |paths: &[&str]| Vec::from_iter(paths.iter().map(PathBuf::from));
    Selection::new(Path::new("/mount"), &paths(only), &paths(except))
}

/// Restores with interruptions. An interrupted copy leaves a file of zeros with the mode 600.
fn restore(mut comparison: Comparison<'_>, saved: &Files, random: &mut StdRng) {
    let mount = comparison.mount.path();
    'attempt: loop {
        let mut plan = comparison.plan().unwrap();
        if random.random_bool(0.4) {
            plan.steps.truncate(random.random_range(0..=plan.steps.len()));
            comparison.clear_way(&plan, "first").unwrap();
            continue;
        }
        let excluded = comparison.clear_way(&plan, "first").unwrap();
        comparison.is_copying = true;
        // The copy sets aside whatever is neither in the backup nor excluded.
        for path in read(&mount, Path::new("")).keys() {
            let is_excluded = path.ancestors().any(|path| excluded.contains(path));
            assert!(is_excluded || saved.contains_key(path), "{path:?}");
        }
        let is_due = |path: &Path| !path.ancestors().any(|path| excluded.contains(path)) && !mount.join(path).exists();
        for (path, content) in saved.iter().filter(|(path, _)| is_due(path)) {
            if random.random_bool(0.2) {
                write(&mount.join(path), &"\0".repeat(content.len()), 3);
                fs::set_permissions(mount.join(path), Permissions::from_mode(0o600)).unwrap();
                continue 'attempt;
            }
            write(&mount.join(path), content, 1);
        }
        return;
    }
}

#[test]
fn an_interrupted_restore_yields_the_selected_backup_and_destroys_nothing() {
    let selections: [(&[&str], &[&str]); 4] = [
        (&[], &[]),
        (&["db", "/mount/calls/day"], &[]),
        (&[], &["prompts/b", "db"]),
        (&["calls"], &["calls/day"]),
    ];
    for seed in 0..160 {
        let random = &mut StdRng::seed_from_u64(seed);
        let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (backup, mount) = (directories[0].path(), directories[1].path());
        let (saved, before) = (populate(backup, 1, random), populate(mount, 2, random));
        let (only, except) = selections[seed as usize % selections.len()];
        let rules = Rules {
            kinds: KINDS.map(|(path, kind)| (path.to_owned(), kind)).into(),
            selection: select(only, except).unwrap(),
        };
        let comparison = Comparison {
            backup: &RootedPath::open_root(backup).unwrap(),
            mount: &RootedPath::open_root(mount).unwrap(),
            rules: &rules,
            is_copying: false,
        };
        restore(comparison, &saved, random);

        let is_selected = |path: &Path| {
            let is_below = |named: &&str| path.starts_with(named.trim_start_matches("/mount/"));
            (only.is_empty() || only.iter().any(is_below)) && !except.iter().any(is_below)
        };
        let (mut expected, mut renamed, mut aside) = (saved.clone(), Vec::new(), Files::new());
        expected.retain(|path, _| is_selected(path));
        for (path, content) in before {
            match (kind(&path), saved.get(&path)) {
                _ if !is_selected(&path) => drop(expected.insert(path, content)),
                (Kind::Recordings, Some(old)) if !content.starts_with(old) => renamed.push(content),
                (Kind::Recordings | Kind::Messages, _) => drop(expected.insert(path, content)),
                (Kind::Plain, Some(old)) if *old == content => {}
                (Kind::Plain | Kind::Database, _) => drop(aside.insert(path, content)),
            }
        }
        let mut found_aside = read(&mount.join(SET_ASIDE).join("first"), Path::new(""));
        found_aside.retain(|_, content| !content.starts_with('\0'));
        let after = read(mount, Path::new(""))
            .into_iter()
            .filter(|(path, _)| !path.starts_with(SET_ASIDE));
        let (in_place, others): (Files, Files) = after.partition(|(path, _)| expected.contains_key(path));
        let mut others: Vec<_> = others.into_values().collect();
        others.sort();
        renamed.sort();
        assert_eq!(
            (in_place, others, found_aside),
            (expected, renamed, aside),
            "seed {seed}"
        );
    }
}

#[test]
fn a_database_is_set_aside_with_its_empty_directories_and_its_journal() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (backup, mount) = (directories[0].path(), directories[1].path());
    for top in [backup, mount] {
        for name in ["db/PG_VERSION", "astdb", "other"] {
            write(&top.join(name), "same", 0);
        }
        fs::create_dir_all(top.join("db/pg_logical/snapshots")).unwrap();
    }
    write(&mount.join("astdb-wal"), "new", 0);
    fs::create_dir(mount.join("made since")).unwrap();
    let comparison = Comparison {
        backup: &RootedPath::open_root(backup).unwrap(),
        mount: &RootedPath::open_root(mount).unwrap(),
        rules: &Rules::default(),
        is_copying: false,
    };
    comparison.clear_way(&comparison.plan().unwrap(), "first").unwrap();
    let aside = mount.join(SET_ASIDE).join("first");
    assert!(aside.join("db/pg_logical/snapshots").is_dir() && aside.join("made since").is_dir());
    let files = Vec::from_iter(read(&aside, Path::new("")).into_keys());
    assert_eq!(files, ["astdb", "astdb-wal", "db/PG_VERSION"].map(PathBuf::from));
}

#[test]
fn only_logs_and_recordings_need_room_above_the_floor() {
    use holdfast_proto::control::{Classes, ConfiguredClass};
    let classes = Classes {
        configured: vec![ConfiguredClass {
            path: "pbx/log".into(),
            class: "logs".into(),
            ..ConfiguredClass::default()
        }],
        ..Classes::default()
    };
    let needs_floor = |action, path: &str| {
        let steps = vec![(action, PathBuf::from(path))];
        Plan {
            steps,
            ..Plan::default()
        }
        .writes_above_floor(&classes)
    };
    assert!(needs_floor(Action::Replace, "pbx/log/full"));
    assert!(!needs_floor(Action::Delete, "pbx/log/full") && !needs_floor(Action::Add, "pbx/logo"));
}

#[test]
fn a_selection_takes_all_of_a_database_or_nothing() {
    let database = Path::new("var/lib/mysql");
    for (only, except, is_whole) in [
        (&["var/lib"][..], &[][..], true),
        (&["etc"], &[], true),
        (&[], &["var/lib/mysql"], true),
        (&["var/lib/mysql/ibdata1"], &[], false),
        (&["var"], &["var/lib/mysql/cdr"], false),
    ] {
        let selection = select(only, except).unwrap();
        assert_eq!(selection.ensure_whole(database).is_ok(), is_whole, "{selection:?}");
    }
    let sqlite = select(&["astdb.sqlite3"], &[]).unwrap();
    assert_eq!(sqlite.extent(Path::new("astdb.sqlite3-wal")), Extent::All);
    for wrong in ["astdb.sqlite3-wal", "../etc", "/etc", "/mount", "."] {
        assert!(select(&[wrong], &[]).is_err(), "{wrong}");
    }
}

#[test]
fn a_tree_that_is_too_deep_is_named_and_left_alone() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (backup, mount) = (directories[0].path(), directories[1].path());
    let deep = format!("uploads/{}file", "d/".repeat(300));
    write(&mount.join(&deep), "new", 0);
    write(&backup.join("other"), "saved", 0);
    let comparison = Comparison {
        backup: &RootedPath::open_root(backup).unwrap(),
        mount: &RootedPath::open_root(mount).unwrap(),
        rules: &Rules::default(),
        is_copying: false,
    };
    let plan = comparison.plan().unwrap();
    assert!(plan.describe(false).contains("the directory \"uploads/d/d"));
    let excluded = comparison.clear_way(&plan, "first").unwrap();
    comparison.copy(&plan, excluded, "first").unwrap();
    assert!(mount.join(&deep).exists() && mount.join("other").exists());
}

#[test]
fn newer_voicemail_stays_for_each_pbx_that_has_some() {
    let classes = holdfast_proto::control::Classes {
        keep_newer: holdfast_config::recordings::Recordings::default().restore_keeps_newer,
        ..Default::default()
    };
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (backup, mount) = (directories[0].path(), directories[1].path());
    let messages = [
        "var/lib/freeswitch/storage/voicemail/default/pbx/1000/msg_1.wav",
        "var/log/freeswitch/cdr-csv/Master.csv",
        "var/spool/asterisk/voicemail/default/1000/INBOX/msg0000.wav",
    ];
    for message in messages {
        write(&mount.join(message), "new", 2);
    }
    let comparison = Comparison {
        backup: &RootedPath::open_root(backup).unwrap(),
        mount: &RootedPath::open_root(mount).unwrap(),
        rules: &Rules::new(&classes, true, Selection::default()),
        is_copying: false,
    };
    assert_eq!(
        comparison.plan().unwrap().steps,
        messages.map(|path| (Action::Keep, path.into()))
    );
}
