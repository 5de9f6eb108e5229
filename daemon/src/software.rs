//! Compares the images and files that a standby would start with those of the active node.

use holdfast_proto::control::Software;

const MISSING: &str = "missing";

/// Names each item that differs. An item whose digest is unknown on either node is not judged, and neither is a node
/// that has reported nothing yet.
pub(crate) fn differences(own: &[Software], active: &[Software]) -> Vec<String> {
    if own.is_empty() {
        return Vec::new();
    }
    let compare = |theirs: &Software| {
        let ours = own.iter().find(|item| item.key == theirs.key);
        let (name, digest) = ours.map_or((&theirs.name, MISSING), |item| (&item.name, item.digest.as_str()));
        match (digest, theirs.digest.as_str()) {
            ("", _) | (_, "") => None,
            (here, there) if here == there => None,
            (MISSING, _) => Some(format!("{name} is missing")),
            (_, MISSING) => Some(format!("{name} is missing on the active node")),
            _ => Some(format!("{name} differs")),
        }
    };
    active.iter().filter_map(compare).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn items(digests: &[&str]) -> Vec<Software> {
        let item = |(index, digest): (usize, &&str)| Software {
            key: index.to_string(),
            name: format!("item {index}"),
            digest: (*digest).to_owned(),
        };
        digests.iter().enumerate().map(item).collect()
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
