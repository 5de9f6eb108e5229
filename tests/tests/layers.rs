//! Checks that the modules of `storage` and `replicator` have no import cycles: each uses only those before it.

use std::path::{Path, PathBuf};

fn sources(path: &Path) -> Vec<PathBuf> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| sources(&entry.unwrap().path())).collect(),
        Err(_) => path.is_file().then(|| path.to_owned()).into_iter().collect(),
    }
}

/// Lists the places where a module names a later one. Tests and fuzz targets may use anything.
fn upward_imports(krate: &str, layers: &[&str]) -> Vec<String> {
    let root = Path::new("..").join(krate).join("src");
    let mut found = Vec::new();
    for (position, layer) in layers.iter().enumerate() {
        let files = [sources(&root.join(layer)), sources(&root.join(format!("{layer}.rs")))].concat();
        assert!(!files.is_empty(), "{krate} has no module {layer}");
        for file in files.iter().filter(|file| !file.ends_with("fuzzing.rs")) {
            let text = std::fs::read_to_string(file).unwrap();
            let code = text.split("#[cfg(test)]\nmod tests").next().unwrap();
            for line in code.lines().filter(|line| !line.trim_start().starts_with("//")) {
                for path in line.split("crate::").skip(1) {
                    let module = path.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap();
                    if layers[position + 1..].contains(&module) {
                        found.push(format!("{}: {}", file.display(), line.trim()));
                    }
                }
            }
        }
    }
    found
}

#[test]
fn storage_has_no_import_cycles() {
    let layers = "types zeros error disk meta data log overlay plan store integrity snapshot apply resync open compat";
    let layers: Vec<_> = layers.split(' ').collect();
    assert_eq!(upward_imports("storage", &layers), [""; 0]);
}

#[test]
fn the_replicator_has_no_import_cycles() {
    let layers = "raft write node membership integrity resync exchange runtime compat";
    let layers: Vec<_> = layers.split(' ').collect();
    assert_eq!(upward_imports("replicator", &layers), [""; 0]);
}
