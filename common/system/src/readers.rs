//! Describes who can read and run a file, so that the nodes can compare that.

const READ_AND_RUN: u32 = 0o555;

/// Returns a text that is equal for two files if the same users can read and run them.
///
/// Write permissions do not count, because they differ with each server's umask. The owner and the group count only if
/// they may do more than everybody else.
pub fn describe(mode: u32, uid: u32, gid: u32) -> String {
    let permissions = mode & READ_AND_RUN;
    let of_owner = permissions >> 6;
    let of_group = (permissions >> 3) & 0o7;
    let of_others = permissions & 0o7;
    let mut text = format!("{permissions:o}");
    if of_owner != of_others {
        text += &format!(" user {uid}");
    }
    if of_group != of_others {
        text += &format!(" group {gid}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_differences_in_reading_and_running_count() {
        assert_eq!(describe(0o644, 0, 0), describe(0o664, 33, 33));
        assert_eq!(describe(0o600, 33, 0), describe(0o400, 33, 33));
        assert_ne!(describe(0o600, 0, 0), describe(0o600, 33, 0));
        assert_ne!(describe(0o640, 0, 0), describe(0o640, 0, 33));
        assert_ne!(describe(0o644, 0, 0), describe(0o755, 0, 0));
    }
}
