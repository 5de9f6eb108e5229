//! The full names of keys as they appear in messages, such as `cluster.nodes[1].address` and `classes."pbx/log"`.

/// Returns the full name of the key `name` in the table `parent`, which is empty for the top level.
pub(crate) fn join(parent: &str, name: &str) -> String {
    let dot = if parent.is_empty() { "" } else { "." };
    if is_bare(name) {
        format!("{parent}{dot}{name}")
    } else {
        format!("{parent}{dot}{name:?}")
    }
}

pub(crate) fn is_bare(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
}

/// Returns the key itself, and then each table or list that contains it.
pub(crate) fn ancestors(key: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(key), |key| Some(&key[..key.rfind(['.', '['])?]))
}
