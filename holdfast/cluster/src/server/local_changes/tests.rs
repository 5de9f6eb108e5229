use std::fs;

use super::Replicated::*;
use super::*;

#[test]
fn only_contents_that_the_pbx_lacks_are_changes_until_they_are_dismissed() {
    let top = tempfile::tempdir().unwrap();
    let path = |name: &str| top.path().join("local").join(name);
    let write = |names: &[&str], text: &str| {
        for name in names {
            fs::create_dir_all(path(name).parent().unwrap()).unwrap();
            fs::write(path(name), text).unwrap();
        }
    };
    let replicated = [
        ("edited", "old"),
        ("both", "newer"),
        ("reinstalled", "newer"),
        ("packaged", "local"),
    ];
    // Each scan is that of a new daemon.
    let scan = || {
        let mut directory = LocalDirectory::new(&top.path().join("holdfast.toml"), &path(""));
        let digest = &mut |file: &Path| {
            let found = replicated.iter().find(|(name, _)| file.ends_with(name));
            Ok(found.map(|(_, text)| blake3::hash(text.as_bytes()).to_string()))
        };
        let visited = directory.scan(&|it| !it.ends_with("calls"), digest).unwrap();
        let found = directory
            .changes
            .changes
            .iter()
            .map(|it| (full_path(it), it.replicated()));
        (Vec::from_iter(found), visited, directory)
    };
    write(&["edited", "both", "reinstalled", "deleted", "calls/0"], "old");
    assert_eq!(scan().0, []);
    write(&["reinstalled"], "old");
    write(
        &["edited", "both", "packaged", "fr/new", "db/ibdata1", "db/table"],
        "local",
    );
    fs::remove_file(path("deleted")).unwrap();
    let (found, visited, mut directory) = scan();
    assert_eq!(
        found,
        [
            (path("both"), Other),
            (path("edited"), AsBefore),
            (path("fr/new"), Missing)
        ]
    );

    let shown = directory.changes.changes.clone();
    assert_eq!(directory.read(&shown[1], 2).unwrap(), b"cal");
    write(&["edited", "calls/1", "calls/2"], "once more");
    directory.dismiss(&shown).unwrap();
    assert_eq!((scan().0, scan().1), (vec![(path("edited"), Other)], visited));
}

/// The file's name and text follow the source of 0.5.0.
#[test]
fn a_baseline_of_an_earlier_release_is_read() {
    let text =
        r#"{"files":{"a/b":{"size":3,"modified":[7,8],"changed":[9,10],"digest":"ab"}},"unlisted_until":[11,12]}"#;
    let top = tempfile::tempdir().unwrap();
    let baselines = top.path().join("baselines");
    let name = format!("{}.json", &blake3::hash(b"/etc/asterisk").to_hex()[..16]);
    fs::create_dir(&baselines).unwrap();
    fs::write(baselines.join(name), text).unwrap();
    let mut directory = LocalDirectory::new(&top.path().join("holdfast.toml"), Path::new("/etc/asterisk"));
    assert_eq!(serde_json::to_string(&directory.load().unwrap()).unwrap(), text);
}
