//! The version of the running program. Only its `main` knows the Git commit, and passes it to [`init`].

use std::env::current_exe;
use std::io;
use std::path::PathBuf;
use std::sync::OnceLock;

use holdfast_system::escape;

const NUMBER: &str = env!("CARGO_PKG_VERSION");
/// The major and minor number of the oldest release with which this one works together.
const OLDEST: (u32, u32) = (0, 5);

/// A daemon of a release with which this one does not work together. Its messages lack fields, and would be misread as
/// those of a healthy node.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} runs Holdfast {}, which is too old for this release. Bring all nodes to {}.{}.0 first; see docs/releases.md",
    escape::printable(node),
    escape::printable(version),
    OLDEST.0,
    OLDEST.1
)]
pub struct TooOld {
    pub node: String,
    pub version: String,
}

/// Checks the version that a daemon has reported. The status of a node that has never answered has none, and passes.
pub fn check(node: &str, version: &str) -> Result<(), TooOld> {
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    match numbers.next().flatten().zip(numbers.next().flatten()) {
        Some(release) if release < OLDEST => Err(TooOld {
            node: node.to_owned(),
            version: version.to_owned(),
        }),
        _ => Ok(()),
    }
}

struct Program {
    commit: &'static str,
    full: String,
    file: Option<PathBuf>,
}

static PROGRAM: OnceLock<Program> = OnceLock::new();

pub fn init(commit: &'static str) {
    PROGRAM.get_or_init(|| Program {
        commit,
        full: format!("{NUMBER} ({commit})"),
        file: current_exe().ok(),
    });
}

pub fn commit() -> &'static str {
    PROGRAM.get().map_or("", |program| program.commit)
}

/// Returns the version with the commit, such as `0.2.0 (1a2b3c4)`.
pub fn full() -> &'static str {
    PROGRAM.get().map_or(NUMBER, |program| &program.full)
}

/// Returns the path at which the program is installed, also if a package update has replaced the running file.
pub fn installed_path() -> io::Result<PathBuf> {
    let running = current_exe()?;
    let replaced = running.to_str().and_then(|path| path.strip_suffix(" (deleted)"));
    Ok(replaced.map(PathBuf::from).unwrap_or(running))
}

/// Returns true if the program's file was replaced after the start. The kernel then appends " (deleted)" to the path in
/// `/proc/self/exe`, so comparing paths is enough and no disk is read.
pub fn is_replaced() -> bool {
    PROGRAM.get().is_some_and(|program| program.file != current_exe().ok())
}

#[cfg(test)]
mod tests {
    use std::{env, fs};

    #[test]
    fn only_a_release_before_0_5_0_is_too_old() {
        for version in ["0.1.0", "0.4.0", "0.4.12"] {
            assert!(super::check("n2", version).is_err(), "{version}");
        }
        for version in ["0.5.0", "0.10.0", "1.0.0", super::NUMBER, ""] {
            assert!(super::check("n2", version).is_ok(), "{version}");
        }
    }

    #[test]
    fn the_installed_path_outlasts_the_running_file() {
        const PATH: &str = "HOLDFAST_TEST_INSTALLED_PATH";
        if let Some(path) = env::var_os(PATH) {
            fs::remove_file(&path).unwrap();
            assert_eq!(super::installed_path().unwrap().as_os_str(), path);
            return;
        }
        let original = env::current_exe().unwrap();
        let link = original.with_extension(std::process::id().to_string());
        fs::hard_link(original, &link).unwrap();
        let output = holdfast_system::program::unlimited(&link)
            .env(PATH, &link)
            .arg("the_installed_path")
            .output()
            .unwrap();
        assert!(output.status.success() && !link.exists(), "{output:?}");
    }
}
