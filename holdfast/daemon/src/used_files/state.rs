//! Compares the states that two servers have at one path. There is no I/O here.

use std::path::Path;

use holdfast_proto::software::FileState;
use prost::Message as _;
use rustix::fs::FileType;

const ROOT: &str = "root";
const FINGERPRINT_BYTES: usize = 16;

/// Returns true for a shared library or a loadable module. Its version does not count.
pub(super) fn is_library(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let without_version = name.trim_end_matches(|character: char| character.is_ascii_digit() || character == '.');
    without_version.ends_with(".so")
}

pub(super) trait Compared {
    fn kind(&self) -> FileType;

    fn is_directory(&self) -> bool {
        self.kind() == FileType::Directory
    }

    fn is_link(&self) -> bool {
        self.kind() == FileType::Symlink
    }

    /// Returns a hash of what a copy has in common with its original.
    fn fingerprint(&self) -> Vec<u8>;

    fn has_contents_of(&self, wanted: &FileState) -> bool;

    /// Returns true if the accounts that may use `wanted` may use this too. `needed` has the permission bits that count.
    fn admits_like(&self, wanted: &FileState, needed: u32) -> bool;
}

impl Compared for FileState {
    fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }

    fn fingerprint(&self) -> Vec<u8> {
        let common = Self {
            mode: self.mode,
            user: self.user.clone(),
            group: self.group.clone(),
            acl: self.acl.clone(),
            digest: self.digest.clone(),
            ..Self::default()
        };
        blake3::hash(&common.encode_to_vec()).as_bytes()[..FINGERPRINT_BYTES].to_vec()
    }

    fn has_contents_of(&self, wanted: &FileState) -> bool {
        // Each server gets a package's files with its own updates.
        if self.is_as_packaged && wanted.is_as_packaged {
            return true;
        }
        // A packaged program is not read. It will do for one that was built from source, but not for an edited one.
        let will_do = |unread: &Self, other: &Self| {
            unread.digest.is_empty() && (other.digest.is_empty() || other.package.is_empty())
        };
        let is_unread = will_do(self, wanted) || will_do(wanted, self);
        let differs_only_by_name = !self.neutral_digest.is_empty() && self.neutral_digest == wanted.neutral_digest;
        self.kind() == wanted.kind() && (is_unread || self.digest == wanted.digest || differs_only_by_name)
    }

    fn admits_like(&self, wanted: &FileState, needed: u32) -> bool {
        if self.is_link() || wanted.is_link() {
            return true;
        }
        let [owner, group, others] = [6, 3, 0].map(|shift| self.mode >> shift & needed);
        let [wanted_owner, wanted_group, wanted_others] = [6, 3, 0].map(|shift| wanted.mode >> shift & needed);
        // Most accounts have a group of the same name.
        let of_account = |user: &str, its_group: &str| match (self.user == user, self.group == its_group) {
            (true, _) => owner,
            (false, true) => group,
            (false, false) => others,
        };
        let mut pairs = Vec::new();
        if wanted.user == ROOT {
            // Root may do anything except run a file that nobody may run.
            pairs.push((wanted_owner & 0o1, owner));
        } else {
            pairs.push((wanted_owner, of_account(&wanted.user, &wanted.group)));
        }
        // A directory that another user owns is the PBX's own, and whoever else may enter it varies with the server's
        // defaults.
        if wanted.user == ROOT || !wanted.is_directory() {
            pairs.push((wanted_others, others));
            if wanted.group != ROOT {
                let as_member = if self.group == wanted.group { group } else { others };
                pairs.push((wanted_group, as_member | of_account(&wanted.group, &wanted.group)));
            }
        }
        let mut named = wanted.acl.iter().filter(|entry| !entry.account.is_empty());
        pairs.iter().all(|(wanted, granted)| wanted & !granted == 0)
            && (others == needed || named.all(|entry| self.acl.contains(entry)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_permissions_that_the_pbx_would_lose_count() {
        let state = |text: &str| {
            let [mode, user, group] = Vec::from_iter(text.split(' '))[..] else {
                panic!("{text}")
            };
            FileState {
                mode: u32::from_str_radix(mode, 8).unwrap(),
                user: user.to_owned(),
                group: group.to_owned(),
                ..FileState::default()
            }
        };
        for (wanted, own, needed, expected) in [
            ("100640 root pbx", "100644 root root", 0o5, true),
            ("100640 root pbx", "100600 pbx root", 0o5, true),
            ("100640 root pbx", "100640 root root", 0o5, false),
            ("100600 pbx pbx", "100600 root root", 0o5, false),
            ("100700 root root", "100600 root root", 0o5, false),
            ("100664 root root", "100444 root root", 0o5, true),
            ("40755 pbx pbx", "40700 pbx pbx", 0o1, true),
            ("40755 mysql mysql", "40755 root root", 0o1, true),
            ("40755 mysql mysql", "40755 root root", 0o3, false),
            ("40710 root ssl-cert", "40700 root root", 0o1, false),
        ] {
            assert_eq!(
                state(own).admits_like(&state(wanted), needed),
                expected,
                "{own} for {wanted}"
            );
        }
    }

    #[test]
    fn an_edit_of_a_packaged_script_is_a_difference() {
        let script = |package: &str, digest: &[u8]| FileState {
            package: package.to_owned(),
            is_as_packaged: digest.is_empty(),
            digest: digest.to_vec(),
            ..FileState::default()
        };
        let (stock, edited, own_build) = (script("pbx", b""), script("pbx", b"1"), script("", b"1"));
        assert!(!stock.has_contents_of(&edited) && !edited.has_contents_of(&stock));
        assert!(stock.has_contents_of(&own_build) && edited.has_contents_of(&edited));
    }

    #[test]
    fn a_library_is_known_by_its_name() {
        let judge = |name: &str| is_library(name.as_ref());
        assert_eq!(["/a/res_x.so", "/a/libssl.so.1.1"].map(judge), [true; 2]);
        assert_eq!(["/etc/ld.so.conf", "/a.so/b"].map(judge), [false; 2]);
    }
}
