//! Checks that no problem id is added without a test. The check sees only that a test names the id, not that the test
//! provokes the problem.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use crate::layers::workspace_sources;

/// Returns the test code of a file, without comment lines.
fn test_code(file: &Path) -> String {
    let text = fs::read_to_string(file).unwrap();
    let is_in = |directory: &str| file.iter().any(|part| part == directory);
    let code = if (is_in("tests") && !is_in("src")) || file.to_string_lossy().ends_with("tests.rs") {
        text.as_str()
    } else {
        text.split_once("#[cfg(test)]\nmod tests {")
            .map_or("", |(_, tests)| tests)
    };
    code.split_inclusive('\n')
        .filter(|line| !line.trim_start().starts_with("//"))
        .collect()
}

#[test]
fn every_problem_id_is_named_by_a_test() {
    let mut files = workspace_sources();
    files.retain(|file| !file.ends_with("problem_ids.rs") && !file.starts_with("../common/status/catalog"));
    let code: String = files.iter().map(|file| test_code(file)).collect();
    let words: BTreeSet<&str> = code
        .split(|c: char| !c.is_alphanumeric() && c != '_' && c != '-')
        .collect();

    let catalog = fs::read_to_string("../common/status/catalog/src/rows.rs").unwrap();
    let headings = catalog.lines().filter(|line| line.ends_with(" {"));
    let mut ids: Vec<&str> = headings.filter_map(|line| line.split('"').nth(1)).collect();
    assert_eq!(ids.len(), catalog.matches(" advice: ").count());
    ids.retain(|id| !words.contains(*id) && !words.contains(id.to_uppercase().replace('-', "_").as_str()));
    assert_eq!(
        ids, [""; 0],
        "provoke each cause in a test, and assert the id or its constant"
    );
}
