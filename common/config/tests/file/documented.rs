//! Tests that docs/configuration.md describes every key that the parser accepts.

use std::fs;

/// Returns the text under the heading of a table, such as `[timers]`, or under "Top level".
fn section<'a>(page: &'a str, table: &str) -> Option<&'a str> {
    let headings = match table {
        "" => vec!["Top level".to_owned()],
        _ => vec![format!("`[{table}]`"), format!("`[[{table}]]`")],
    };
    let mut sections = page.split("\n## ");
    sections.find(|section| headings.iter().any(|heading| section.starts_with(heading)))
}

fn is_documented(page: &str, key: &str) -> bool {
    let (table, name) = key.rsplit_once('.').unwrap_or(("", key));
    let rows = section(page, table).unwrap_or_default().lines();
    let mut first_cells = rows.filter_map(|row| row.strip_prefix('|')?.split('|').next());
    // A table such as `[classes]`, whose keys the operator chooses, has a section and no row.
    first_cells.any(|cell| cell.contains(&format!("`{name}`"))) || section(page, key).is_some()
}

#[test]
fn every_key_has_a_row_in_its_section() {
    let page = fs::read_to_string("../../docs/configuration.md").unwrap();
    let mut keys = holdfast_config::keys();
    // These keys are accepted only for the files of earlier releases.
    keys.retain(|key| !["unit.links", "unit.internal"].contains(&key.as_str()));
    for known in [
        "socket",
        "classes",
        "cluster.nodes.address",
        "unit.health_tcp",
        "web.listen",
    ] {
        assert!(keys.iter().any(|key| key == known), "{known} is not in {keys:?}");
    }
    let missing: Vec<_> = keys.iter().filter(|key| !is_documented(&page, key)).collect();
    assert!(missing.is_empty(), "docs/configuration.md lacks {missing:?}");
    assert!(
        !is_documented(&page, "timers.path"),
        "a key of another table must not count"
    );
}
