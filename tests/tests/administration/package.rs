//! The Debian package.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use holdfast_tests::machines::build_package;
use holdfast_tests::process::{run, run_ok};

const PATIENCE: Duration = Duration::from_secs(180);

pub(super) fn package_in(directory: &Path) -> PathBuf {
    let package = directory.join("holdfast.deb");
    build_package(&package).unwrap();
    package
}

#[test]
fn the_package_is_lintian_clean_and_complete() {
    let directory = tempfile::tempdir().unwrap();
    let package = package_in(directory.path());
    let lintian = run(
        Command::new("lintian")
            .args(["--fail-on", "error,warning"])
            .arg(&package),
        PATIENCE,
    )
    .unwrap();
    assert!(lintian.status.success(), "{}", String::from_utf8_lossy(&lintian.stdout));

    let files = run_ok(Command::new("dpkg-deb").arg("--contents").arg(&package), PATIENCE).unwrap();
    // Another test keeps this page up to date. It has one heading for each command.
    let reference = std::fs::read_to_string("../docs/cli.md").unwrap();
    let commands = reference.lines().filter_map(|line| line.strip_prefix("## "));
    let commands = Vec::from_iter(commands.filter(|name| name.starts_with("holdfast") || *name == "vip-agent"));
    assert!(
        commands.contains(&"holdfast pbx stop") && commands.contains(&"vip-agent"),
        "{commands:?}"
    );
    let man_pages = commands
        .iter()
        .map(|name| format!("man/man1/{}.1.gz", name.replace(' ', "-")));
    let others = [
        "bash-completion/completions/holdfast",
        "bash-completion/completions/vip-agent",
        "zsh/vendor-completions/_holdfast",
        "fish/vendor_completions.d/holdfast.fish",
        "holdfast/docs/problems.md",
    ];
    for file in man_pages.chain(others.map(String::from)) {
        assert!(
            files.contains(&format!("./usr/share/{file}\n")),
            "{file} is missing:\n{files}"
        );
    }
    for file in [
        "/systemd/system/holdfast-backup.timer",
        "/systemd/system/holdfast-backup.service",
        "/usr/libexec/holdfast/holdfast-backup",
    ] {
        assert!(files.contains(&format!("{file}\n")), "{file} is missing:\n{files}");
    }
    assert!(!files.contains(".rs\n") && !files.contains("/tests/"), "{files}");
}
