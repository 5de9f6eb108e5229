//! Compares the images and files that a standby would start with those of the active node.

use holdfast_proto::control::{AgentReport, NodeStatus, Software};

use crate::catalog::{Kind, Problem};
use crate::status::agent_report::problems_of;

/// The digest that vip-agent reports for an image or a file that does not exist.
const MISSING: &str = "missing";

/// The subject of the problem `software-differs` about used files that differ. `holdfast clear` accepts it.
pub const DIFFERING_FILES: &str = "files";

/// Returns an image that a critical service needs and the node lacks.
pub fn missing_required(status: &NodeStatus) -> Option<&Software> {
    status
        .agent
        .iter()
        .flat_map(|agent| &agent.software)
        .find(|item| item.required && item.digest == MISSING)
}

/// Returns the active node's problem about Compose files that are, or may be, older than the data. Such files must not
/// be copied over those of other nodes.
pub fn outdated_files(active: &AgentReport) -> Option<Problem> {
    problems_of(active).find(|problem| {
        let is_compose = active
            .software
            .iter()
            .any(|item| item.key.starts_with(&format!("{}/image/", problem.subject)));
        matches!(problem.kind, Kind::VersionDiffers | Kind::UpgradeUnfinished)
            && is_compose
            && !active
                .versions
                .iter()
                .any(|version| version.unit == problem.subject && version.is_edit)
    })
}

/// Returns a clause for each image or file that differs from the active node's. An item whose digest is unknown on
/// either node is not compared. A node that has reported nothing yet has no differences.
pub fn differences(own: &[Software], active: &[Software]) -> Vec<String> {
    if own.is_empty() {
        return Vec::new();
    }
    let compare = |theirs: &Software| {
        // A service that only the active node's Compose file has may use an image that this node has for another
        // service.
        let is_same_image = |item: &&Software| !theirs.content.is_empty() && item.content == theirs.content;
        let ours = own.iter().find(|item| item.key == theirs.key);
        let ours = ours.or_else(|| own.iter().find(is_same_image));
        let (name, digest) = ours.map_or((&theirs.name, MISSING), |item| (&item.name, item.digest.as_str()));
        // Only images have a `content`. It is a hash that, unlike the digest, does not depend on Docker's image store.
        match (digest, theirs.digest.as_str()) {
            ("", _) | (_, "") => None,
            (here, there) if here == there => None,
            _ if ours.is_some_and(|ours| !ours.content.is_empty() && ours.content == theirs.content) => None,
            (here, id) if !theirs.content.is_empty() => {
                let state = if here == MISSING { "is missing" } else { "differs" };
                Some(format!(
                    "{name} {state} (id {:.12} on the active node)",
                    id.trim_start_matches("sha256:")
                ))
            }
            (MISSING, _) => Some(format!("{name} is missing")),
            (_, MISSING) => Some(format!("{name} is missing on the active node")),
            _ => Some(format!("{name} differs")),
        }
    };
    // Many services may share one image, which is named only once.
    let mut named = std::collections::BTreeSet::new();
    active
        .iter()
        .filter_map(compare)
        .filter(|text| named.insert(text.clone()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn items(digests: &[&str]) -> Vec<Software> {
        let item = |(index, digest): (usize, &&str)| Software {
            key: index.to_string(),
            name: format!("item {index}"),
            digest: (*digest).to_owned(),
            ..Software::default()
        };
        digests.iter().enumerate().map(item).collect()
    }

    #[test]
    fn images_are_compared_by_content_and_named_once() {
        let images = |id, content: &str| {
            let image = |item| Software {
                name: "pbx:22".into(),
                content: content.into(),
                ..item
            };
            Vec::from_iter(items(&[id; 3]).into_iter().map(image))
        };
        let active = images("sha256:1", "same");
        assert!(differences(&images("sha256:2", "same"), &active).is_empty());
        assert!(differences(&images("sha256:2", "same")[..2], &active).is_empty());
        // Equal ids need no hash of the content.
        assert!(differences(&images("sha256:1", ""), &active).is_empty());
        assert_eq!(
            differences(&images("sha256:2", "other"), &active),
            ["pbx:22 differs (id 1 on the active node)"]
        );
    }

    #[test]
    fn known_differences_are_named() {
        let active = items(&["a", "b", "c", "", "e", MISSING, "g"]);
        assert_eq!(
            differences(&items(&["a", "x", MISSING, "d", "", "f"]), &active),
            [
                "item 1 differs",
                "item 2 is missing",
                "item 5 is missing on the active node",
                "item 6 is missing"
            ]
        );
        assert!(differences(&active, &active).is_empty());
        assert!(differences(&[], &active).is_empty());
    }
}
