//! Checks that no crate gains an import cycle, and that the modules of `storage` and `replicator` import only from
//! lower layers. It also checks that one function sets what a node advertises to its peers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

fn sources(path: &Path) -> Vec<PathBuf> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| sources(&entry.unwrap().path())).collect(),
        Err(_) => path.is_file().then(|| path.to_owned()).into_iter().collect(),
    }
}

/// Lists the source lines in which a module refers to one that comes after it in `layers`. Tests and fuzz targets may
/// use anything.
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
    let layers = "types zeros error disk meta data log plan overlay store integrity snapshot apply resync open";
    let layers: Vec<_> = layers.split(' ').collect();
    assert_eq!(upward_imports("storage", &layers), [""; 0]);
}

#[test]
fn the_replicator_has_no_import_cycles() {
    let layers = "raft write node membership integrity resync exchange register runtime";
    let layers: Vec<_> = layers.split(' ').collect();
    assert_eq!(upward_imports("replicator", &layers), [""; 0]);
}

#[test]
fn a_crate_depends_only_on_those_below_it() {
    let order = "common/system proto common/config common/health storage replicator fuse-mount holdfast/cluster \
                 holdfast/monitoring holdfast/recordings holdfast/setup holdfast/backup holdfast/daemon holdfast/cli";
    let order = Vec::from_iter(order.split_whitespace());
    let read = |path: String| -> toml::Table { std::fs::read_to_string(path).unwrap().parse().unwrap() };
    let workspace = read("../Cargo.toml".to_owned());
    for (position, directory) in order.iter().enumerate() {
        let manifest = read(format!("../{directory}/Cargo.toml"));
        for name in manifest["dependencies"].as_table().unwrap().keys() {
            let path = workspace["workspace"]["dependencies"][name].get("path");
            if let Some(path) = path.and_then(toml::Value::as_str) {
                let is_below = order[..position].iter().any(|below| path.starts_with(below));
                assert!(is_below, "{directory} depends on {path}");
            }
        }
    }
}

/// Returns the first segment of each path that follows `prefix`, including those in a group such as `{a, b::c}`.
fn first_segments(code: &str, prefix: &str) -> Vec<String> {
    let word = |text: &str| {
        String::from_iter(
            text.trim_start()
                .chars()
                .take_while(|c| c.is_alphanumeric() || *c == '_'),
        )
    };
    let mut found = Vec::new();
    for rest in code.split(prefix).skip(1) {
        found.push(word(rest));
        let mut depth = 0;
        for (at, c) in rest.char_indices() {
            depth += i32::from(c == '{') - i32::from(c == '}');
            match depth {
                ..=0 => break,
                1 if "{,".contains(c) => found.push(word(&rest[at + 1..])),
                _ => {}
            }
        }
    }
    found
}

/// Returns the top-level modules of a crate that import themselves through others.
fn modules_in_cycles(root: &Path) -> Vec<String> {
    let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let is_product = |name: &str| name.ends_with(".rs") && !name.ends_with("tests.rs") && !name.ends_with("fuzzing.rs");
    for file in sources(root).iter().filter(|file| is_product(file.to_str().unwrap())) {
        let path = file.strip_prefix(root).unwrap().with_extension("");
        let parts = Vec::from_iter(
            path.iter()
                .filter(|part| *part != "mod")
                .map(|part| part.to_str().unwrap()),
        );
        let text = std::fs::read_to_string(file).unwrap();
        let lines = text.split("#[cfg(test)]\nmod tests {").next().unwrap().lines();
        let is_code = |line: &&str| !line.trim_start().starts_with("//");
        let code = String::from_iter(lines.filter(is_code));
        let named = [
            first_segments(&code, "crate::"),
            first_segments(&code, &"super::".repeat(parts.len())),
        ]
        .concat();
        imports
            .entry(parts[0].to_owned())
            .or_default()
            .extend(named.into_iter().filter(|other| other != parts[0]));
    }
    // `model` is a test module of the crate `recordings`. Other modules refer to it only for its mutations, which are
    // deliberate bugs that the test can switch on.
    imports.remove("model");
    let is_in_cycle = |module: &&String| {
        let (mut reached, mut next) = (BTreeSet::new(), vec![*module]);
        while let Some(from) = next.pop() {
            next.extend(imports.get(from).into_iter().flatten().filter(|to| reached.insert(*to)));
        }
        reached.contains(module)
    };
    imports.keys().filter(is_in_cycle).cloned().collect()
}

/// Returns the name of a directory of `node`, and the names that `node/mod.rs` re-exports from it.
fn names_leading_to(directory: &str, node: &Path) -> BTreeSet<String> {
    let code = code_of(&node.join("mod.rs"));
    let start = format!("use {directory}::");
    code.split(';')
        .filter_map(|statement| statement.split_once(&start))
        .flat_map(|(_, paths)| paths.split(|c: char| !c.is_alphanumeric() && c != '_'))
        .filter(|name| !name.is_empty())
        .chain([directory])
        .map(str::to_owned)
        .collect()
}

/// All these directories add methods to `Node` or use its `Shared`, so they may import from the files of `node` itself.
#[test]
fn the_directories_of_the_node_have_no_import_cycles() {
    let node = Path::new("../replicator/src/node");
    let layers = ["disk", "history", "status", "worker", "active", "requests"];
    let mut found = Vec::new();
    for file in sources(node) {
        let path = file.strip_prefix(node).unwrap();
        let parts: Vec<_> = path.iter().map(|part| part.to_str().unwrap()).collect();
        let [directory, _, ..] = parts[..] else { continue };
        let position = layers.iter().position(|layer| *layer == directory);
        let position = position.unwrap_or_else(|| panic!("add {directory} to the layers"));

        let code = code_of(&file);
        let depth = parts.len() - usize::from(path.ends_with("mod.rs"));
        let mut imported = first_segments(&code, "crate::node::");
        imported.extend(first_segments(&code, &"super::".repeat(depth)));
        for higher in &layers[position + 1..] {
            let names = names_leading_to(higher, node);
            if imported.iter().any(|name| names.contains(name)) {
                found.push(format!("{} imports from {higher}", file.display()));
            }
        }
    }
    assert_eq!(found, [""; 0]);
}

#[test]
fn the_list_of_modules_in_import_cycles_only_shrinks() {
    let manifest: toml::Table = std::fs::read_to_string("../Cargo.toml").unwrap().parse().unwrap();
    let mut found = BTreeSet::new();
    for member in manifest["workspace"]["members"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| it.as_str().unwrap())
        // The simulator is one model, to whose `World` all of its modules add methods.
        .filter(|member| *member != "tests/simulation")
    {
        found.extend(
            modules_in_cycles(&Path::new("..").join(member).join("src"))
                .iter()
                .map(|module| format!("{member}/{module}")),
        );
    }
    let listed = std::fs::read_to_string("import-cycles.txt").unwrap();
    let listed = BTreeSet::from_iter(listed.lines().filter(|line| !line.starts_with('#')).map(str::to_owned));
    assert!(
        found.is_subset(&listed),
        "break the new cycle through {:?}",
        &found - &listed
    );
    assert!(
        listed.is_subset(&found),
        "remove {:?} from tests/import-cycles.txt",
        &listed - &found
    );
}

/// Returns the code of a file as one line, without comments and indentation.
fn code_of(file: &Path) -> String {
    let text = std::fs::read_to_string(file).unwrap();
    let lines = text.lines().map(str::trim_start);
    lines.filter(|line| !line.starts_with("//")).collect()
}

/// Returns the fields that the Raft core copies into its state message and that its owner supplies.
fn advertised_fields() -> BTreeSet<String> {
    let output = std::fs::read_to_string("../replicator/src/raft/core/output.rs").unwrap();
    let (_, send_state) = output.split_once("fn send_state(").unwrap();
    let (message, _) = send_state.split_once("};").unwrap();
    message
        .lines()
        .filter_map(|line| line.trim().split_once(": "))
        .filter(|(field, value)| value.contains(&format!("self.{field}")))
        .map(|(field, _)| field.to_owned())
        // The core keeps this index itself, in `applied_to`.
        .filter(|field| field != "applied")
        .collect()
}

/// Other files must not even read these fields, because the node has the values in its own state. That keeps the rule
/// independent of how an assignment is written.
#[test]
fn only_one_file_touches_what_the_core_advertises() {
    let root = Path::new("../replicator/src");
    let writer = root.join("node/advertise.rs");
    let mut advertised = advertised_fields();
    assert!(advertised.contains("suspended"), "{advertised:?}");
    advertised.extend(["bootstrap_confirmed", "placement", "set_vip_ungated"].map(str::to_owned));
    let used_in = |file: &Path| -> BTreeSet<String> {
        let members = first_segments(&code_of(file), "core.").into_iter();
        members.filter(|member| advertised.contains(member)).collect()
    };

    for file in sources(root) {
        if file != writer && !file.starts_with(root.join("raft")) {
            let used = used_in(&file);
            assert!(
                used.is_empty(),
                "{}: leave {used:?} to `Node::advertise`",
                file.display()
            );
        }
    }

    assert_eq!(
        used_in(&writer),
        advertised,
        "`Node::advertise` must set each new field"
    );
}

/// Returns the Rust files of all crates except the fuzzers.
pub(crate) fn workspace_sources() -> Vec<PathBuf> {
    let manifest: toml::Table = std::fs::read_to_string("../Cargo.toml").unwrap().parse().unwrap();
    let members = manifest["workspace"]["members"].as_array().unwrap().iter();
    let mut files = Vec::from_iter(members.flat_map(|it| sources(&Path::new("..").join(it.as_str().unwrap()))));
    let is_excluded = |file: &Path| file.starts_with("../tests/fuzz");
    files.retain(|file| file.extension().is_some_and(|it| it == "rs") && !is_excluded(file));
    files
}
