use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::Path;

use rustix::fs::{FileType, OFlags, RenameFlags};

use crate::safe_path::{RootedPath, TooDeep, Walk, is_too_deep, resolve};

#[test]
fn no_call_passes_a_link_or_leaves_the_root() {
    let top = tempfile::tempdir().unwrap();
    let (inside, outside) = (top.path().join("inside"), top.path().join("outside"));
    fs::create_dir_all(outside.join("directory")).unwrap();
    fs::create_dir(&inside).unwrap();
    fs::write(outside.join("file"), "outside").unwrap();
    fs::write(inside.join("own"), "").unwrap();
    symlink(&outside, inside.join("link")).unwrap();
    let root = RootedPath::open_root(&inside).unwrap();
    let own = root.join("own");
    for way in [Path::new("link"), Path::new("../outside"), &outside] {
        let [file, directory, new] = ["file", "directory", "new"].map(|name| root.join(way).join(name));
        let outcomes: [io::Result<()>; 14] = [
            file.open(OFlags::WRONLY).map(drop),
            file.node().map(drop),
            file.remove_file(),
            file.rename(&own, RenameFlags::empty()),
            directory.entries().map(drop),
            directory.remove_tree(),
            directory.set_directory_access((1, 1), 0o777),
            new.create_new().map(drop),
            new.create_directory().map(drop),
            new.create_directories(&mut |_| Ok(())),
            new.create_symlink(way),
            new.create_special(FileType::Fifo, 0),
            new.create_hard_link(&own),
            own.rename(&new, RenameFlags::empty()),
        ];
        assert!(outcomes.iter().all(Result::is_err), "{way:?}: {outcomes:?}");
    }
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 2);
}

#[test]
fn a_call_on_a_link_concerns_the_link_itself() {
    let top = tempfile::tempdir().unwrap();
    let file = top.path().join("file");
    fs::write(&file, "").unwrap();
    let state = || {
        fs::metadata(&file)
            .map(|it| (it.mode(), it.uid(), it.ctime(), it.ctime_nsec()))
            .unwrap()
    };
    let (before, link) = (state(), RootedPath::open_root(top.path()).unwrap().join("link"));
    link.create_symlink(&file).unwrap();
    let node = link.node().unwrap();
    let _ = (
        node.set_owner(7, 7),
        node.set_mode(0o4777),
        node.set_attribute("user.a", b"1"),
    );
    let time = rustix::fs::Timespec { tv_sec: 9, tv_nsec: 0 };
    let (last_access, last_modification) = (time, time);
    node.set_times(&rustix::fs::Timestamps {
        last_access,
        last_modification,
    })
    .unwrap();
    assert_eq!(link.metadata().unwrap().mtime(), 9);
    assert_eq!(link.open(OFlags::WRONLY).unwrap_err().kind(), ErrorKind::InvalidInput);
    link.remove_tree().unwrap();
    assert_eq!(state(), before);
}

#[test]
fn a_given_path_follows_only_links_that_no_other_user_controls() {
    let top = tempfile::tempdir().unwrap();
    let real = fs::canonicalize(top.path()).unwrap();
    fs::create_dir(real.join("open")).unwrap();
    let link = real.join("open/link");
    symlink("../target", &link).unwrap();
    for (mode, is_followed) in [(0o755, true), (0o775, false), (0o777, false), (0o1777, true)] {
        fs::set_permissions(real.join("open"), fs::Permissions::from_mode(mode)).unwrap();
        let expected = is_followed.then(|| real.join("target/new"));
        assert_eq!(resolve(&link.join("new")).ok(), expected, "{mode:o}");
    }
    // Only root can give a file away.
    for path in [&link, &real.join("open")] {
        if lchown(path, Some(60104), None).is_ok() {
            assert_eq!(resolve(&link).unwrap_err().kind(), ErrorKind::InvalidInput);
            lchown(path, Some(0), None).unwrap();
        }
    }
    symlink("loop", real.join("loop")).unwrap();
    assert!(resolve(&real.join("loop")).is_err());
}

#[test]
fn a_path_is_too_deep_by_its_levels_or_by_its_bytes() {
    let is_deep = |path: String| is_too_deep(Path::new(&path));
    assert!(!is_deep("d/".repeat(255) + "f") && is_deep("d/".repeat(256) + "f"));
    assert!(!is_deep("d".repeat(3800)) && is_deep("d".repeat(3801)));
    let long = format!("a\nb/{}", format!("{}/", "d".repeat(255)).repeat(3500));
    let message = TooDeep::at(Path::new(&long)).to_string();
    assert!(message.len() < 600 && message.contains("\"a\\nb/ddd"), "{message}");
}

#[test]
fn a_walk_names_the_directory_of_a_path_that_the_kernel_would_refuse_and_goes_on() {
    let top = tempfile::tempdir().unwrap();
    let root = RootedPath::open_root(top.path()).unwrap();
    let mut deepest = root.clone();
    for _ in 0..20 {
        let next = deepest.join("d".repeat(255));
        next.create_directory().unwrap();
        deepest = next.to_root().unwrap();
    }
    fs::write(top.path().join("file"), "").unwrap();
    let mut walk = Walk::default();
    walk.enter(&root).unwrap();
    let mut files = 0;
    let mut errors = Vec::new();
    while let Some(entry) = walk.next() {
        match entry {
            Ok((path, kind)) if kind.is_dir() => walk.enter(&path).unwrap(),
            Ok(_) => files += 1,
            Err(error) => errors.push(error.to_string()),
        }
    }
    assert_eq!((files, errors.len()), (1, 1));
    assert!(errors[0].contains(top.path().to_str().unwrap()), "{errors:?}");
}
