//! The stable ids of all problems. Monitors and alert rules match on them, so an id is never renamed or reused.
//!
//! Each id has an entry in `docs/troubleshooting.md`.

macro_rules! problem_ids {
    ($($name:ident = $id:literal,)*) => {
        $(#[doc = concat!("`", $id, "`")] pub const $name: &str = $id;)*

        /// Every problem id.
        pub const ALL: &[&str] = &[$($name),*];
    };
}

problem_ids! {
    // The cluster.
    DAEMON_UNREACHABLE = "daemon-unreachable",
    NO_QUORUM = "no-quorum",
    NO_ACTIVE_NODE = "no-active-node",
    SINGLE_REPLICA = "single-replica",
    MULTIPLE_ACTIVE = "multiple-active",
    SWITCHOVER_IN_PROGRESS = "switchover-in-progress",

    // Nodes and the network between them.
    NODE_UNREACHABLE = "node-unreachable",
    NODE_REMOVED = "node-removed",
    NODE_STARTING = "node-starting",
    NODE_HALTED = "node-halted",
    NODE_NOT_READY = "node-not-ready",
    NO_LEADER = "no-leader",
    LEASE_EXPIRED = "lease-expired",
    PBX_HELD = "pbx-held",
    ROLE_LOST = "role-lost",
    REPLICATION_LINK_DOWN = "replication-link-down",
    CONTROL_LINK_DOWN = "control-link-down",
    REPLICATION_STALLED = "replication-stalled",
    REPLICATION_LAG = "replication-lag",
    CLOCK_SKEW = "clock-skew",

    // The mount.
    MOUNT_FAILED = "mount-failed",
    MOUNT_LOST = "mount-lost",
    FOREIGN_MOUNT = "foreign-mount",

    // Disks and replicas.
    SPACE_LOW = "space-low",
    SPACE_BELOW_FLOOR = "space-below-floor",
    DISK_FULL = "disk-full",
    DISK_SLOW = "disk-slow",
    DISK_ERROR = "disk-error",
    DISK_LOST_WRITES = "disk-lost-writes",
    UNCLEAN_SHUTDOWN = "unclean-shutdown",
    UNSYNCED_WRITES_LOST = "unsynced-writes-lost",
    UNCOMMITTED_WRITES_DROPPED = "uncommitted-writes-dropped",
    RESYNC_NEEDED = "resync-needed",
    RESYNC_RUNNING = "resync-running",
    RESYNC_BLOCKED = "resync-blocked",
    STORE_CHANGED = "store-changed",
    STORE_EMPTY = "store-empty",
    STORE_OBSOLETE = "store-obsolete",
    RECOVERY_WAITING = "recovery-waiting",
    CORRUPT_BLOCKS = "corrupt-blocks",
    CORRUPTION_REPAIRED = "corruption-repaired",
    REPLICAS_DIFFER = "replicas-differ",
    SCRUB_FAILED = "scrub-failed",

    // Snapshots.
    SNAPSHOT_ENDED = "snapshot-ended",
    BACKUP_FAILED = "backup-failed",
    BACKUP_OVERDUE = "backup-overdue",
    RESTORE_UNFINISHED = "restore-unfinished",

    // The VIP.
    AGENT_DISCONNECTED = "agent-disconnected",
    VIP_NOT_HELD = "vip-not-held",
    VIP_DUPLICATE = "vip-duplicate",
    VIP_LINK_DOWN = "vip-link-down",
    VIP_NO_INTERFACE = "vip-no-interface",
    VIP_NO_ROUTE = "vip-no-route",
    VIP_UNREACHABLE = "vip-unreachable",
    VIP_NETWORK_SILENT = "vip-network-silent",
    VIP_SERVICE_BLOCKED = "vip-service-blocked",
    VIP_SERVICE_UNVERIFIED = "vip-service-unverified",
    VIP_TARGET_UNREACHABLE = "vip-target-unreachable",
    VIP_TARGET_UNVERIFIED = "vip-target-unverified",
    VIP_ROUTES_DIFFER = "vip-routes-differ",
    VIP_CONTAINER_SOURCE = "vip-container-source",
    VIP_ERROR = "vip-error",
    VIP_ACQUIRE_FAILED = "vip-acquire-failed",
    VIP_RELEASE_FAILED = "vip-release-failed",
    VIP_SOURCE_ERROR = "vip-source-error",
    VIP_CONFLICT = "vip-conflict",
    VIP_STRAY = "vip-stray",
    VIP_VANISHED = "vip-vanished",
    WATCHDOG_UNAVAILABLE = "watchdog-unavailable",

    // The PBX.
    UNIT_FAILED = "unit-failed",
    UNIT_UNHEALTHY = "unit-unhealthy",
    UNIT_NOT_RUNNING = "unit-not-running",
    UNIT_RESTARTED = "unit-restarted",
    UNIT_STATE_UNKNOWN = "unit-state-unknown",
    UNIT_ENGINE_DOWN = "unit-engine-down",
    UNIT_PROBE_SUSPECT = "unit-probe-suspect",
    UNIT_STOP_TIMEOUT = "unit-stop-timeout",
    UNIT_KILL_FAILED = "unit-kill-failed",
    UNIT_STRAY = "unit-stray",
    UNIT_MISCONFIGURED = "unit-misconfigured",
    UNIT_RELOAD_FAILED = "unit-reload-failed",
    SOFTWARE_DIFFERS = "software-differs",

    // Configuration.
    CONFIG_INVALID = "config-invalid",
    CONFIG_PENDING = "config-pending",
    CONFIG_DIFFERS = "config-differs",
    MEMBERSHIP_DIFFERS = "membership-differs",
    MEMBERSHIP_NOT_ADOPTED = "membership-not-adopted",
    ADDRESS_CHANGE_PENDING = "address-change-pending",
    LOG_SIZE_DIFFERS = "log-size-differs",
    CERTIFICATE_EXPIRING = "certificate-expiring",
    LOG_LINES_DROPPED = "log-lines-dropped",

    // Recordings.
    ARCHIVE_FAILING = "archive-failing",
    ARCHIVE_BACKLOG = "archive-backlog",
    ARCHIVE_COPY_MISSING = "archive-copy-missing",
    ARCHIVE_MIXED_DIRECTORY = "archive-mixed-directory",
    ARCHIVE_NOT_INDEXED = "archive-not-indexed",
    RECORDING_NOT_KEPT = "recording-not-kept",

    // Monitoring.
    ALERT_FAILED = "alert-failed",
    WEB_UNAVAILABLE = "web-unavailable",

    // States that an operator has set.
    PBX_STOPPED = "pbx-stopped",
    MAINTENANCE_ON = "maintenance-on",
    NODE_DRAINED = "node-drained",

    // A notice from a node whose release has no problem ids.
    UNCLASSIFIED = "unclassified",
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::ALL;

    #[test]
    fn ids_are_unique_and_kebab_case() {
        assert_eq!(ALL.iter().collect::<BTreeSet<_>>().len(), ALL.len());
        let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_lowercase());
        for id in ALL {
            assert!(id.split('-').all(is_word), "{id}");
        }
    }
}
