//! Package updates on one server at a time raise no problem about the files of a stock site.

use super::*;

const ABOUT_FILES: [&str; 4] = [
    "software-differs",
    "server-differs",
    "local-files-changed",
    "unit-local-data",
];

/// Updates a standby, moves the PBX there and back, and updates the active node.
pub(super) fn raise_nothing(node: &Machine, standby: &Machine, packages: &str) {
    let count = || {
        let events = node.try_run("holdfast events --since 1d --json").unwrap();
        ABOUT_FILES.map(|id| events.matches(id).count())
    };
    let update = |server: &Machine| {
        write(server, "/root/update", include_str!("stock_updates.sh"));
        sh(server, &format!("bash /root/update {packages}"));
    };
    ordinary::wait_ok(node);
    let before = count();
    update(standby);
    for (from, to) in [(node, standby), (standby, node)] {
        let name = to.name();
        sh(
            from,
            &format!("holdfast wait --node {name}; holdfast switchover {name}"),
        );
        ordinary::wait_ok(to);
    }
    update(node);
    // The drill's checks compare the servers at once.
    ordinary::wait_ok(node);
    sh(node, "holdfast drill --dry-run; sleep 10");
    ordinary::wait_ok(node);
    assert_eq!(count(), before, "{ABOUT_FILES:?}");
}
