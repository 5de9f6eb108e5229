//! Generates the manual's list of problems from the catalog, and converts the catalog's Markdown links to plain text
//! for a terminal.

use crate::catalog::{Kind, Topic};

const HEADING: &str = "\n## Problem ids\n";
const SECTIONS: [(Topic, &str); 6] = [
    (Topic::Roles, "Quorum and roles"),
    (Topic::Network, "Network and replication"),
    (Topic::Data, "Mount, disks and data"),
    (Topic::Vip, "VIP"),
    (Topic::Pbx, "PBX"),
    (Topic::Host, "Configuration and host"),
];

/// Returns the page with a current list of problems in its section "Problem ids", or `None` if it lacks that section.
pub fn with_problem_list(page: &str) -> Option<String> {
    let (before, rest) = page.split_once(HEADING)?;
    let mut page = format!(
        "{before}{HEADING}\n<!-- `make docs` generates this section from common/health/src/catalog/rows.rs. -->\n"
    );
    for (topic, title) in SECTIONS {
        page += &format!("\n### {title}\n\n| Id | Meaning | Action |\n|---|---|---|\n");
        for row in Kind::ALL.iter().map(|kind| kind.row()).filter(|row| row.topic == topic) {
            let [text, advice] = [row.text, row.advice].map(|cell| cell.replace('|', "\\|"));
            page += &format!("| `{}` | {text} | {advice} |\n", row.id);
        }
    }
    let later_sections = rest.find("\n## ").map_or("", |at| &rest[at..]);
    Some(page + later_sections)
}

/// Turns each `[text](page.md#section)` into `text (docs/page.md#section)`.
pub(crate) fn without_links(mut markdown: &str) -> String {
    let mut plain = String::new();
    while let Some((before, target)) = markdown.split_once("](") {
        // Find the bracket that opens the link. A bracket after a backtick belongs to the link's text, which may be the
        // name of a configuration section, such as `[web]`.
        let start = before.rmatch_indices('[').find(|(at, _)| !before[..*at].ends_with('`'));
        let Some((start, _)) = start else { break };
        plain.extend([&before[..start], &before[start + 1..], " (docs/"]);
        markdown = target;
    }
    plain + markdown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_the_current_list() {
        let page = std::fs::read_to_string("../../docs/problems.md").unwrap();
        assert!(with_problem_list(&page).unwrap() == page, "run `make docs`");
    }

    #[test]
    fn links_become_paths() {
        assert_eq!(
            without_links("Set `[a]`, see [`[web]`](c.md#web) or [this](d.md#that)."),
            "Set `[a]`, see `[web]` (docs/c.md#web) or this (docs/d.md#that)."
        );
    }
}
