//! Recognises what is plainly temporary or a log, and so need not be replicated.

use std::path::Path;

const DIRECTORIES: [&str; 10] = [
    "/dev",
    "/proc",
    "/run",
    "/sys",
    "/tmp",
    "/var/cache",
    "/var/lock",
    "/var/log",
    "/var/run",
    "/var/tmp",
];
const EXTENSIONS: [&str; 8] = ["err", "lck", "lock", "log", "pid", "swp", "swx", "tmp"];

pub fn is_place(path: &Path) -> bool {
    DIRECTORIES.iter().any(|place| path.starts_with(place))
}

/// This includes rotated logs, and what editors and package managers leave next to a file.
pub fn is_name(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let unrotated =
        (name.trim_end_matches(".gz")).trim_end_matches(|it: char| it.is_ascii_digit() || ".-".contains(it));
    let extension = unrotated.rsplit_once('.').unwrap_or_default().1;
    name.ends_with('~')
        || EXTENSIONS.contains(&extension)
        || extension.starts_with("dpkg-")
        || extension.starts_with("ucf-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotated_logs_and_leftovers_are_told_from_data() {
        for name in [
            "pbx.log",
            "pbx.log.2.gz",
            "pbx.log-20300101",
            ".sip.conf.swp",
            "sip.conf~",
            "sip.conf.dpkg-dist",
        ] {
            assert!(is_name(Path::new(name)), "{name}");
        }
        for name in [
            "ib_logfile0",
            "aria_log.00000001",
            "log",
            "astdb.sqlite3",
            "log.conf",
            "hello.g722",
        ] {
            assert!(!is_name(Path::new(name)), "{name}");
        }
    }
}
