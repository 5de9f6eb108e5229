//! Every kind of problem, with its findings. `declare.rs` explains the syntax of a row, `kind.rs` the levels and marks,
//! and `finding.rs` the grades and rules. `make docs` writes this list into the manual, so the texts may contain
//! Markdown links.
//!
//! The constants below are the common values for a finding's *patience*: how many milliseconds the finding must last on
//! the active node before the PBX moves to a better node.

use crate::catalog::declare::{by_bit, catalog};
use crate::catalog::finding::{FindingRow, Grade, Rule};
use crate::catalog::kind::{KindRow, Level, Mark, Topic};

/// The finding counts only against a standby.
const STANDBY: Option<u64> = None;
/// The finding is no fault. It keeps the role where it is.
const PIN: Option<u64> = None;
const AT_ONCE: Option<u64> = Some(0);
/// The patience for an interface without a link. It is a little less than a cut of the replication link needs to cause
/// a failover.
const LINK: Option<u64> = Some(700);
/// Within one second, the peers have reported whether they have the same fault.
const SECOND: Option<u64> = Some(1000);
/// The patience for a network fault. vip-agent has already watched such a fault for up to four seconds when it reports
/// it.
const NETWORK: Option<u64> = Some(6000);

catalog! {
    DaemonUnreachable = "daemon-unreachable", Roles, Outage {
        text: "This node's daemon does not answer. The cluster may be serving.",
        advice: "Ask another node. See [The daemon does not start](troubleshooting.md#the-daemon-does-not-start).",
    }
    NoQuorum = "no-quorum", Roles, Outage {
        text: "This node reaches no other node, so it accepts no writes.",
        advice: "Start a second node or fix the network. If only this node is isolated, the other two serve.",
        hides: [
            NoLeader, LeaseExpired, RoleLost, UncleanShutdown, VipLinkDown, VipNoRoute,
            VipUnreachable, VipNetworkSilent,
        ],
    }
    NoActiveNode = "no-active-node", Roles, Outage {
        text: "An election is running, or no node is able to serve. `holdfast why` tells which.",
        advice: "An election takes about two seconds, or up to 30 after an unclean shutdown of several nodes. If this \
            lasts, fix what keeps the nodes from taking over.",
        marks: [Takeover],
    }
    SingleReplica = "single-replica", Roles, Outage {
        text: "Only one node has all the data.",
        advice: "Start the third node, or wait for the resync. Otherwise see [Two nodes are \
            lost](troubleshooting.md#two-nodes-are-lost).",
    }
    MultipleActive = "multiple-active", Roles, Alarm {
        text: "Two nodes claim to be active.",
        advice: "Run status again. If it persists, disconnect the node with the lower term, save the journals and \
            report a bug.",
    }
    SwitchoverInProgress = "switchover-in-progress", Roles, Pause {
        text: "The PBX is stopping on one node or starting on another.",
        advice: "Wait. If it lasts, read that node's journal.",
        marks: [Derived, Takeover],
    }
    ProcedureRunning = "procedure-running", Roles, Info {
        text: "A [procedure](operations.md#procedures), such as a migration or a drill, is running. The problem is critical \
            while it keeps the PBX down.",
        advice: "Wait. `holdfast procedure continue` on its node follows it.",
    }
    ProcedureUnfinished = "procedure-unfinished", Roles, Alarm {
        text: "A [procedure](operations.md#procedures) could be neither completed nor undone, or its node is down.",
        advice: "Fix the cause. Its node keeps trying, and `holdfast procedure continue` there tries now.",
    }
    SetupWaiting = "setup-waiting", Roles, Passing {
        text: "`holdfast setup` waits for the other servers. The cluster has no data and no PBX yet.",
        advice: "On each of them, run the `holdfast join` command that `holdfast setup` has printed.",
        hides: [UncleanShutdown, NoLeader],
    }
    LeaseExpired = "lease-expired", Roles, Outage {
        text: "No standby answers the active node. The VIP is removed and requests wait.",
        advice: "If a standby answers within the grace period, the calls continue. Otherwise this node holds or kills \
            its PBX. Check the network between the nodes.",
        marks: [Derived, Isolation],
        findings: {
            LateAnswers = 17: Failed, AT_ONCE, [EndsPin, FollowsRole],
                "it has been unable to keep the lease for ten seconds";
        }
    }
    PbxHeld = "pbx-held", Roles, Outage {
        text: "There is no quorum and the PBX is [frozen](units.md#holds), or its writes wait for stalled disks or for a \
            standby that is catching up.",
        advice: "Fix the network or the storage, or start a standby. `holdfast pbx stop` on that node ends the hold.",
        marks: [Derived, Isolation],
    }
    RoleLost = "role-lost", Roles, Alarm {
        text: "A former active node is killing its PBX.",
        advice: "If it lasts, reboot the node.",
        marks: [Isolation],
    }
    NodeStarting = "node-starting", Roles, Passing {
        text: "The node is recovering its store.",
        advice: "Wait.",
        findings: {
            Starting = 33: Unable, STANDBY, [Arriving], "it has just started";
        }
    }
    NodeNotReady = "node-not-ready", Roles, Alarm {
        text: "A standby is not ready, or the active node is unfit.",
        advice: "Fix the reported reason. After a unit's failure, run `holdfast clear`.",
        marks: [Absence, OfCutOver],
        findings: {
            NotReady = 11: Doubtful, STANDBY, [], "it runs another release and reports a drawback";
            FailedBefore = 21: Failed, STANDBY, [], "the PBX or the VIP failed when it was last active";
            AgentWithoutUnits = 28: Unable, SECOND, [], "its vip-agent was started with priority 0";
            NotAble = 39: Unable, STANDBY, [], "it runs another release and reports that it cannot take over";
            NeverServes = 40: Barred, STANDBY, [], "its priority is 0";
        }
    }
    NodeHalted = "node-halted", Roles, Alarm {
        text: "A write or sync failed, or an entry could not be applied.",
        advice: "This node cannot serve. Save its journal, fix its disk and restart holdfast. If it halts again, \
            follow [Resync a node](operations.md#resync-a-node).",
        hides: [
            NoLeader, RoleLost, ReplicationLag, ReplicationStalled, UncleanShutdown, ResyncNeeded,
            StoreChanged, DiskSlow, DiskError,
        ],
        findings: {
            Halted = 30: Unable, SECOND, [EndsPin, NoQuorum, OfReplica], "it has halted";
        }
    }
    NodeRemoved = "node-removed", Roles, Passing {
        text: "The cluster has only two nodes.",
        advice: "[Replace](operations.md#replace-a-node) the third.",
    }
    NodeReplaced = "node-replaced", Roles, Outage {
        text: "The cluster has replaced or removed this machine, and may be serving without it.",
        advice: "Run `systemctl disable --now holdfast vip-agent` here, and ask another node for the status. To use this \
            machine again, [replace](operations.md#replace-a-node) the node with it.",
        marks: [Derived],
        hides: [NoLeader, UncleanShutdown],
    }
    NodeUnreachable = "node-unreachable", Network, Alarm {
        text: "No node that answers has contact with this one.",
        advice: "Start it or fix its network. If it is dead, [replace it](operations.md#replace-a-node).",
        marks: [Absence],
        findings: {
            Unreachable = 34: Unable, STANDBY, [OfLeader, NoQuorum], "it is unreachable";
        }
    }
    ReplicationLinkDown = "replication-link-down", Network, Alarm {
        text: "Both nodes run, but the named direction and port fail.",
        advice: "Timed out or refused: check the firewalls. Otherwise fix the named certificate, configuration or \
            [version](operations.md#upgrade).",
        marks: [Derived, OfLinks],
    }
    ControlLinkDown = "control-link-down", Network, Alarm {
        text: "Replication works, but status, commands, resync and repair do not.",
        advice: "Open the named port, 7401 by default, in that direction.",
        marks: [OfLinks],
    }
    ReplicationStalled = "replication-stalled", Network, Alarm {
        text: "A standby lacks changes, and none has arrived for five seconds.",
        advice: "Test large packets with `ping -M do -s 1472 ADDRESS` (for an MTU of 1500). Check the standby's disk.",
        marks: [Derived, Isolation],
        hides: [NoLeader, ReplicationLag, UncleanShutdown],
        findings: {
            NotReceiving = 35: Unable, STANDBY, [OfLeader], "changes do not arrive there";
        }
    }
    ReplicationLag = "replication-lag", Network, Alarm {
        text: "A standby is catching up.",
        advice: "If the lag does not shrink, check its network and `iostat -x 1`.",
        marks: [Derived, Isolation],
        findings: {
            Backlog = 10: Doubtful, STANDBY, [OfReplica], "it is still applying received changes";
            CatchingUp = 36: Unable, STANDBY, [Arriving, OfLeader], "it is catching up";
        }
    }
    NoLeader = "no-leader", Network, Alarm {
        text: "A node does not follow the active node.",
        advice: "If it lasts, check its network.",
        marks: [Absence, Isolation],
    }
    UncleanShutdown = "unclean-shutdown", Network, Passing {
        text: "The node may have lost entries that were only in memory.",
        advice: "It votes again when it has caught up with an active node, when all three nodes are up, or after 10 \
            to 30 seconds with one other node.",
    }
    ResyncNeeded = "resync-needed", Network, Passing {
        text: "The node missed more than `store.log_mib` of changes.",
        advice: "The resync starts automatically.",
        marks: [AboutPeer],
        hides: [NoLeader, ReplicationLag, ReplicationStalled, UncleanShutdown],
        findings: {
            NeedsResync = 37: Unable, STANDBY, [NoQuorum], "it needs a resync";
        }
    }
    ResyncRunning = "resync-running", Network, Passing {
        text: "The node receives what differs from a peer.",
        advice: "Wait. It resumes after interruptions.",
        hides: [
            NoLeader, RoleLost, ReplicationLag, ReplicationStalled, UncleanShutdown, ResyncNeeded,
            StoreChanged, DiskSlow, DiskError,
        ],
    }
    WritesWaitForRemote = "writes-wait-for-remote", Network, Alarm {
        text: "The only standby that confirms writes is [far away](networks.md#a-remote-third-node), so each write takes a round trip.",
        advice: "Bring the other server back. Until then, `recordings.write_behind = true` keeps recorders from waiting.",
        marks: [NoObjection],
    }
    ResyncBlocked = "resync-blocked", Network, Alarm {
        text: "A resync cannot start or continue.",
        advice: "Fix the reported cause. A new disk needs an active node.",
        hides: [
            NoLeader, RoleLost, ReplicationLag, ReplicationStalled, UncleanShutdown, ResyncNeeded,
            StoreChanged, DiskSlow, DiskError,
        ],
    }
    MountFailed = "mount-failed", Data, Alarm {
        text: "The mount point is not empty or is in use, or `/dev/fuse` is missing.",
        advice: "Check `findmnt PATH`. Move stray files away. The daemon retries twice a second.",
        findings: {
            MountFailed = 29: Unable, AT_ONCE, [EndsPin], "its mount failed";
        }
    }
    MountLost = "mount-lost", Data, Alarm {
        text: "Something unmounted or covered the active mount. That ended the node's role and killed its PBX.",
        advice: "Find out what did it, then run `holdfast clear`.",
    }
    ForeignMount = "foreign-mount", Data, Alarm {
        text: "Another file system is mounted below the mount and is not replicated.",
        advice: "Stop the PBX, save the files, unmount it and copy them back.",
    }
    SpaceLow = "space-low", Data, Alarm {
        text: "A store's volume is [running out](monitoring.md#free-space) of bytes or inodes. The message gives \
            the time left and the growing classes.",
        advice: "Check `df` and `df -i` on each node. Delete files through the mount, remove snapshots and other data \
            from the store's volume, or enlarge it.",
    }
    SpaceBelowFloor = "space-below-floor", Data, Alarm {
        text: "Logs, or logs and new recordings, get `ENOSPC` to leave room for the database. See \
            [floors](configuration.md#floors).",
        advice: "Delete files through the mount, or enlarge the stores' volumes. Writes resume at once, and the \
            problem ends 30 seconds later.",
        findings: {
            BelowFloor = 1: Strained, Some(600_000), [Routine], "its disk is below the floor for new recordings";
        }
    }
    DiskFull = "disk-full", Data, Alarm {
        text: "A store is below its reserve. Writes fail if it is the active node or both standbys. An active node \
            hands over if both standbys have room.",
        advice: "Check `df` and `df -i`. Delete files through the mount, or enlarge the volume.",
        hides: [ReplicationLag, ReplicationStalled],
        findings: {
            BelowReserve = 18: Failed, SECOND, [MayResume, OfReplica, OfSpace],
                "its disk is below the reserve of bytes or inodes";
            DiskFull = 19: Failed, SECOND, [EndsPin, NoQuorum, MayResume, OfReplica, OfSpace], "its disk is full";
        }
    }
    DiskSlow = "disk-slow", Data, Alarm {
        text: "A disk is slow or does not respond. An active node hands over.",
        advice: "Check the kernel log, `smartctl` and `iostat -x 1`. The node is ready 30 seconds after the disk \
            recovers.",
        marks: [Degrading],
        hides: [ReplicationStalled],
        findings: {
            SlowDisk = 0: Strained, SECOND, [FollowsRole, OfReplica], "its disk is slow";
            DiskRecovering = 2: Strained, STANDBY, [OfReplica], "its disk has only just recovered from a fault";
            DiskStalled = 22: Broken, SECOND, [EndsPin, NoQuorum, OfReplica], "its disk does not respond";
        }
    }
    DiskError = "disk-error", Data, Alarm {
        text: "A read failed, or the metadata is corrupt. An active node hands over.",
        advice: "Fix the disk, run `holdfast check` and restart `holdfast`. Corrupt metadata is repaired automatically \
            while both other nodes are healthy.",
        findings: {
            DiskUnreadable = 20: Failed, SECOND, [EndsPin, OfReplica], "its disk cannot be read";
        }
    }
    DiskLostWrites = "disk-lost-writes", Data, Alarm {
        text: "A node started without changes that it had confirmed.",
        advice: "It receives them again, but such a node can lose acknowledged data. Its disk may ignore flushes, or \
            an old store was restored. Fix that, then run `holdfast clear`. See [A node lost confirmed \
            writes](troubleshooting.md#a-node-lost-confirmed-writes).",
        marks: [AboutPeer],
    }
    UnsyncedWritesLost = "unsynced-writes-lost", Data, Alarm {
        text: "Several nodes crashed. Writes that were only in memory may be lost.",
        advice: "Check the named files, then run `holdfast clear`.",
    }
    UncommittedWritesDropped = "uncommitted-writes-dropped", Data, Info {
        text: "An isolated active node had changes that never reached a quorum.",
        advice: "Check the named files if their [class](configuration.md#classes) acknowledges writes early. This \
            ends after a day, or with `holdfast clear`.",
    }
    CorruptionRepaired = "corruption-repaired", Data, Info {
        text: "Corrupt blocks were repaired from a peer.",
        advice: "Nothing is lost. Check the disk with `smartctl`, then run `holdfast clear`.",
    }
    CorruptBlocks = "corrupt-blocks", Data, Alarm {
        text: "No peer with intact data answers. Reads of these blocks fail.",
        advice: "Bring the peers back. `holdfast scrub` names the files. If all replicas are corrupt, restore a \
            backup.",
    }
    ReplicasDiffer = "replicas-differ", Data, Alarm {
        text: "The replicas' digests do not match.",
        advice: "`holdfast check` shows where, and `holdfast check --repair` repairs it. If the check finds nothing, \
            run `holdfast scrub` on each node. A divergent node becomes active only if no other is better. See \
            [Divergent replica](troubleshooting.md#divergent-replica).",
        findings: {
            Divergent = 9: Doubtful, STANDBY, [RefusesForce, OfReplica], "its replica differs from the other two";
        }
    }
    ScrubFailed = "scrub-failed", Data, Alarm {
        text: "The disk or the metadata database is damaged.",
        advice: "Check the disk. Corrupt metadata is repaired automatically while both other nodes are healthy.",
    }
    StoreChanged = "store-changed", Data, Alarm {
        text: "A node returned with a different store.",
        advice: "A new disk is resynced automatically. Otherwise fix `store.path` or mount the volume. See also [Two \
            sides have different data](troubleshooting.md#two-sides-have-different-data).",
        marks: [AboutPeer, Degrading],
        hides: [NoLeader, ReplicationLag, ReplicationStalled, UncleanShutdown],
    }
    StoreEmpty = "store-empty", Data, Alarm {
        text: "The node has lost its store, and reaches no quorum that has the data.",
        advice: "Check `store.path` and its volume, and start the nodes that have the data. If only one has, see [Two \
            nodes are lost](troubleshooting.md#two-nodes-are-lost). If none has, run `holdfast recover --empty`.",
    }
    HistoryConflict = "history-conflict", Data, Alarm {
        text: "A node has changes that another lacks and that may have been acknowledged, for example after machines were restored from backups.",
        advice: "Nothing is overwritten. Save the data of the node that is left out with `holdfast export`, and decide \
            which side is correct. See [Two sides have different data](troubleshooting.md#two-sides-have-different-data).",
        marks: [LeftOut],
    }
    StoreObsolete = "store-obsolete", Data, Alarm {
        text: "Another side has continued without this node's data, after a forced recovery.",
        advice: "This store can never rejoin, and emptying it destroys the writes that only it has. Stop the node and \
            save them with `holdfast export`. Empty the store only then, and only if another node is active and has the \
            right data. See [Two sides have different data](troubleshooting.md#two-sides-have-different-data).",
        marks: [LeftOut],
        hides: [NodeHalted, NoLeader, StoreChanged],
    }
    StrandedWrites = "stranded-writes", Data, Alarm {
        text: "A node on the side that has lost has acknowledged writes that the serving side lacks.",
        advice: "Emptying or replacing its store destroys them. Stop the node and save them with `holdfast export --out \
            DIR` first. See [Two sides have different data](troubleshooting.md#two-sides-have-different-data).",
        marks: [AboutPeer],
    }
    SnapshotEnded = "snapshot-ended", Data, Info {
        text: "A [snapshot](backup.md#snapshots) ended early, usually for lack of space. The live file system is \
            not affected.",
        advice: "Run `holdfast snapshot delete NAME` on that node.",
    }
    BackupFailed = "backup-failed", Data, Alarm {
        text: "A job that runs once per cluster failed on this node, and no node has succeeded since. Or the backup \
            job cannot start there.",
        advice: "Read `journalctl -u holdfast-backup` there, fix the cause and run `systemctl start holdfast-backup`. \
            `holdfast clear` dismisses it.",
    }
    BackupOverdue = "backup-overdue", Data, Alarm {
        text: "No backup has succeeded, or the last one is [too old](backup.md#health). Or the PBX has been in the cluster \
            for a day, and backups are neither set up nor declined.",
        advice: "Run `systemctl start holdfast-backup`, and check `holdfast-backup.timer` on each node. `holdfast \
            backup expect` changes the limit.",
    }
    BackupCheckFailed = "backup-check-failed", Data, Alarm {
        text: "The daily [check](backup.md#the-daily-check) failed twice in a row. Later backups may need the damaged \
            data too, so only a check that passes ends this.",
        advice: "Run `holdfast backup check`. If it finds damage, run `holdfast backup setup NEW_REPOSITORY` with an empty \
            one, and keep the old one for its earlier backups.",
    }
    BackupPruneFailed = "backup-prune-failed", Data, Alarm {
        text: "[Expired backups](backup.md#which-backups-are-removed) stay in the repository. The job tries again \
            every hour.",
        advice: "Run `holdfast backup run`, and fix what it reports. The lock of a dead node expires after 30 minutes. If \
            the repository is damaged, run `holdfast backup setup NEW_REPOSITORY`.",
    }
    BackupPartial = "backup-partial", Data, Alarm {
        text: "The last backup can be restored, but lacks [very long paths](backup.md#very-long-paths), the legal \
            holds or the server's settings.",
        advice: "Fix what the message names, and run `holdfast backup run`.",
    }
    BackupPasswordUnsaved = "backup-password-unsaved", Data, Alarm {
        text: "Holdfast has generated the backups' password. If the nodes are lost, nobody can read the backups.",
        advice: "Copy `/etc/holdfast/backup.password` to a place outside the site, and give that copy to `holdfast \
            backup confirm-password`.",
    }
    BackupMisdated = "backup-misdated", Data, Info {
        text: "A backup has a date in the future. That does not make it the latest, but it does not expire before then.",
        advice: "Correct the clock. If that is right, remove the backup with `restic forget ID`.",
    }
    RestoreUnfinished = "restore-unfinished", Data, Alarm {
        text: "A restore is running or was [interrupted](backup.md#an-interrupted-restore). No node starts the PBX.",
        advice: "The active node completes it. If it cannot, run `holdfast backup restore` there, with `--repository` and `--password-file` if that node has no backup set up.",
    }
    RestoreFilesKept = "restore-files-kept", Data, Info {
        text: "The files that a restore has [set aside](backup.md#what-is-kept) still take space. No backup has them.",
        advice: "Copy back what you need, then run `holdfast backup discard`.",
    }
    ServingAlone = "serving-alone", Data, Alarm {
        text: "The node serves without a quorum. Its disk has the only copy of the data.",
        advice: "Keep the lost nodes off. Add a machine with `holdfast node replace NAME --ca DIR`, and the quorum \
            returns automatically. See [Two nodes are lost](troubleshooting.md#two-nodes-are-lost).",
    }
    RecoveryConflict = "recovery-conflict", Data, Alarm {
        text: "A node that was told to serve alone reaches a node with other data, and neither side has won yet.",
        advice: "Decide which data is correct, and run `systemctl disable --now vip-agent holdfast` on the other \
            side. This node does not begin to serve while both run.",
    }
    RecoveryWaiting = "recovery-waiting", Data, Alarm {
        text: "A recovered node waits for its first peer, or a new node waits for the one that served alone.",
        advice: "Service resumes when one peer has been resynced. Add a machine with `holdfast node replace NAME --ca \
            DIR`, or start a lost node that still has its configuration with an empty store. See [Two nodes are \
            lost](troubleshooting.md#two-nodes-are-lost).",
        findings: {
            Joining = 38: Unable, STANDBY, [NoQuorum], "it is still joining after `holdfast recover --alone`";
        }
    }
    AgentDisconnected = "agent-disconnected", Vip, Alarm {
        text: "`vip-agent` is stopped, waits for Docker at boot, or uses another socket. An active node hands over \
            after ten seconds.",
        advice: "Run `systemctl start vip-agent` and check `systemctl list-jobs`.",
        marks: [Derived, Absence, OfCutOver],
        findings: {
            AgentMissing = 26: Unable, Some(10_000), [EndsPin], "its vip-agent is not connected";
            AgentStopping = 27: Unable, AT_ONCE, [EndsPin], "its vip-agent is being stopped";
        }
    }
    VipNotHeld = "vip-not-held", Vip, Outage {
        text: "The active node waits for the old VIP to expire, or cannot add it.",
        advice: "If it lasts, read `journalctl -u vip-agent`.",
        marks: [Takeover],
        findings: {
            VipNotHeld = 16: Failed, AT_ONCE, [FollowsRole], "it has not held the VIP for ten seconds";
        }
    }
    VipDuplicate = "vip-duplicate", Vip, Alarm {
        text: "Two nodes claim the VIP.",
        advice: "Run status again. If it persists, stop `vip-agent` on the standby.",
        hides: [VipStray],
    }
    VipLinkDown = "vip-link-down", Vip, Alarm {
        text: "The VIP's interface has no link. A standby that has one takes over within a second, or after five if \
            its own link has only just returned.",
        advice: "Check the interface's cable and switch port.",
        findings: {
            AdditionalLinkDown = 5: Partial, LINK, [], "the interface of an additional VIP has no link";
            LinkDown = 15: Failed, LINK, [SilencesVip, MayResume], "the interface of its VIP has no link";
        }
    }
    VipNoInterface = "vip-no-interface", Vip, Alarm {
        text: "No interface matches the configuration. A VIP that is held stays on a renamed interface; otherwise a \
            standby takes over.",
        advice: "Restore the interface, or correct vip.interface and restart vip-agent.",
        marks: [OfServer],
        findings: {
            NoInterface = 31: Unable, STANDBY, [], "it has no interface for the VIP";
        }
    }
    VipNoRoute = "vip-no-route", Vip, Alarm {
        text: "A route or rule drops the VIP's traffic, or the default route has disappeared. A standby takes over.",
        advice: "Check `ip route` and `ip rule`. If no default route is needed, run `holdfast clear`.",
        findings: {
            GatewayUnreachable = 12: CutOff, NETWORK, [], "it cannot reach the default gateway or its BGP router";
        }
    }
    VipUnreachable = "vip-unreachable", Vip, Alarm {
        text: "The VIP does not answer the standbys' probes. If it used to, a standby takes over.",
        advice: "Check the active node's switch port, VLAN and ARP or ICMPv6 filters.",
        findings: {
            AdditionalVipFailed = 4: Partial, NETWORK, [], "an additional VIP does not work on it";
            VipFailed = 14: Failed, NETWORK, [SilencesVip, MayResume], "phones cannot reach the VIP on it";
        }
    }
    VipServiceBlocked = "vip-service-blocked", Vip, Alarm {
        text: "A unit's probe passes on the active node, but its port answers no other host any more. If both \
            standbys agree and the unit is critical, a standby takes over. The former active node then takes over only if no \
            other can.",
        advice: "Check that node's firewall and the PBX's block list, then run `holdfast clear`.",
    }
    VipProbesBlocked = "vip-probes-blocked", Vip, Alarm {
        text: "The PBX answers other hosts, but no longer the standbys' probes. Nothing moves.",
        advice: "Allow the nodes' static addresses in each firewall and in the PBX.",
    }
    VipServiceUnverified = "vip-service-unverified", Vip, Alarm {
        text: "A unit's probe passes on the active node, but has never passed from a standby. Nothing moves.",
        advice: "Allow the nodes' static addresses in each firewall and in the PBX.",
    }
    VipTargetUnreachable = "vip-target-unreachable", Vip, Alarm {
        text: "A node cannot reach a gateway or a target of `vip.reach`. The PBX moves only to a standby that \
            reaches it steadily.",
        advice: "Check the node's routes, firewall and switch port. If no node reaches the target, check the target.",
        marks: [OfServer],
        findings: {
            TargetUnreachable = 3: Partial, NETWORK, [], "it cannot reach a trunk or gateway that another node reaches";
        }
    }
    VipTargetUnverified = "vip-target-unverified", Vip, Info {
        text: "A target of `vip.reach` has only ever answered the active node, so it can cause no failover.",
        advice: "Nothing, if it accepts only the VIP. Otherwise check the standby's routes and firewall.",
        marks: [OfServer],
    }
    VipRoutesDiffer = "vip-routes-differ", Vip, Alarm {
        text: "A node routes a network differently from the others. Such a standby takes over only if no other is better.",
        advice: "Give the nodes the same permanent routes, with `onlink` on an interface that has no address. If the \
            difference is intended, run `holdfast clear`.",
        marks: [Obstacle, OfServer],
        findings: {
            OtherRoutes = 8: Doubtful, STANDBY, [], "its routes differ from the active node's";
        }
    }
    VipContainerSource = "vip-container-source", Vip, Alarm {
        text: "NAT may give the PBX or its containers the node's address, because `nft` failed.",
        advice: "Install `nftables` on every node.",
    }
    VipNetworkSilent = "vip-network-silent", Vip, Alarm {
        text: "A standby has a link but no longer receives the other nodes' probes. It takes over only if no other \
            node is better.",
        advice: "Check the switch port and VLAN of this node, then of the active node. If the servers are now \
            isolated from each other on purpose, run `holdfast clear`.",
    }
    VipError = "vip-error", Vip, Alarm {
        text: "The kernel refused to change or read the address. `vip-agent` retries, and an active node that cannot \
            add the VIP fails over.",
        advice: "If it lasts, read `journalctl -u vip-agent` and fix the reported cause.",
    }
    VipAcquireFailed = "vip-acquire-failed", Vip, Alarm {
        text: "The [`acquire` command](networks.md#addresses-that-an-api-moves) failed or timed out, so phones may not \
            reach the VIP. A standby takes over after the last attempt.",
        advice: "Fix the reported cause, then run `holdfast clear`.",
    }
    VipElsewhere = "vip-elsewhere", Vip, Alarm {
        text: "The VIP's `check` command fails, so its traffic may go to another machine. With a quorum, the active node \
            [repeats `acquire`](networks.md#when-the-address-has-gone-elsewhere).",
        advice: "Find out where the address is assigned, and what has moved it.",
    }
    VipReleaseFailed = "vip-release-failed", Vip, Alarm {
        text: "The `release` command failed or timed out.",
        advice: "Check that the API has moved the address to the active node, then run `holdfast clear`.",
    }
    VipSourceError = "vip-source-error", Vip, Alarm {
        text: "The VIP's source routes cannot be set, so the PBX is not started. A standby takes over.",
        advice: "Fix the reported cause.",
    }
    VipSourceDiffers = "vip-source-differs", Vip, Alarm {
        text: "A route cannot be given the VIP as its source, in another table than the main one or beyond the [limit](failover.md#the-kernel). Nothing moves.",
        advice: "Check the routes with `ip route show table all`.",
    }
    KernelQueryFailed = "kernel-query-failed", Vip, Alarm {
        text: "The kernel was too slow for a query or refused a network check, so its result is [unknown](failover.md#the-kernel). Nothing moves for that.",
        advice: "Look for the cause in `journalctl -k`. If the conntrack table is full, raise `net.netfilter.nf_conntrack_max`.",
    }
    VipInUse = "vip-in-use", Vip, Alarm {
        text: "Another host answers for a [new VIP](networks.md#a-new-vip), or another PBX has had the VIP, so the cluster does not add it.",
        advice: "If that host is the PBX in use, shut these nodes down. Otherwise remove the address from it, or correct \
            the VIP. If the other PBX is gone for good, or the network answers for absent hosts, run \
            `holdfast vip take`.",
    }
    VipConflict = "vip-conflict", Vip, Alarm {
        text: "Another MAC address answers for the VIP.",
        advice: "Compare it with `ip -br link` on each node. Remove the address from any other machine, and check for \
            proxy ARP.",
    }
    VipStray = "vip-stray", Vip, Alarm {
        text: "Something other than `vip-agent` gave a standby the VIP. The agent removes it.",
        advice: "If the VIP returns to this node, check netplan, keepalived and Pacemaker there.",
        marks: [NoVipOutage],
    }
    VipVanished = "vip-vanished", Vip, Info {
        text: "The VIP expired or was removed. The agent adds it again while the node holds the lease.",
        advice: "If it happens again, check whether a network manager removes the address, or the node stalls.",
    }
    WatchdogUnavailable = "watchdog-unavailable", Vip, Alarm {
        text: "The driver is missing, or another program holds the device.",
        advice: "Check `[watchdog]` in the configuration, and that no other program uses the device. See \
            [Watchdog](configuration.md#watchdog).",
        marks: [NoVipOutage, NoObjection],
    }
    UnitFailed = "unit-failed", Pbx, Outage {
        text: "[Restarts](failover.md#when-the-pbx-is-restarted) did not help. A critical unit causes a failover if a standby is better.",
        advice: "Read the unit's log, fix the cause and run `holdfast clear`.",
        findings: {
            PbxFailed = 13: Failed, SECOND, [], "the PBX failed on it, and restarts did not help";
        }
    }
    UnitUnhealthy = "unit-unhealthy", Pbx, Outage {
        text: "The unit's health check fails. The unit is restarted if that continues.",
        advice: "Read the unit's log for the cause.",
    }
    UnitNotRunning = "unit-not-running", Pbx, Outage {
        text: "The unit is starting, stopping or stopped on the active node.",
        advice: "If it lasts, read `journalctl -u vip-agent`.",
        marks: [Takeover],
    }
    UnitRestarted = "unit-restarted", Pbx, Info {
        text: "The unit has crashed, or was restarted in place.",
        advice: "Read its log for the cause.",
    }
    UnitStateUnknown = "unit-state-unknown", Pbx, Alarm {
        text: "The unit's state cannot be determined.",
        advice: "Fix what reports it, such as Docker.",
    }
    UnitEngineDown = "unit-engine-down", Pbx, Alarm {
        text: "Docker or systemd does not answer, so nothing can be started on this node. What runs is left alone.",
        advice: "Repair Docker, or D-Bus for a systemd unit.",
        hides: [UnitUnavailable],
        findings: {
            EngineDown = 25: Broken, STANDBY, [OfUpdate], "its units cannot be started or checked";
        }
    }
    UnitProbeSuspect = "unit-probe-suspect", Pbx, Alarm {
        text: "A [probe](units.md#probes) passes on no node, and causes no more restarts.",
        advice: "If calls work, correct the probe and run `holdfast config apply`. If they do not, repair the PBX and \
            run `holdfast pbx restart`.",
    }
    UnitStopTimeout = "unit-stop-timeout", Pbx, Info {
        text: "The unit did not stop in time and was killed.",
        advice: "Raise its stop_timeout_ms if it needs longer.",
    }
    UnitKillFailed = "unit-kill-failed", Pbx, Alarm {
        text: "The unit survives being killed.",
        advice: "Give it a `kill` command that works, or reboot.",
    }
    UnitStray = "unit-stray", Pbx, Alarm {
        text: "The unit ran on a standby.",
        advice: "It was killed. If it comes back, disable what starts it, such as a script or a container's \
            restart policy. Leave a service enabled that Holdfast has enabled.",
        findings: {
            PbxNotStopped = 32: Unable, STANDBY, [], "its units are not known to be stopped";
        }
    }
    UnitReloadFailed = "unit-reload-failed", Pbx, Alarm {
        text: "`vip-agent` refused the file, and its units are unchanged.",
        advice: "Correct the file, then run `systemctl reload vip-agent`.",
        marks: [OfCutOver],
    }
    UnitMisconfigured = "unit-misconfigured", Pbx, Alarm {
        text: "The unit could not start on this node, or runs outside its cgroup.",
        advice: "Follow the advice in status.",
    }
    UnitUnavailable = "unit-unavailable", Pbx, Alarm {
        text: "The node lacks a program, service or file that a unit or the VIP needs. A standby then takes over \
            only if no other node can.",
        advice: "Install or repair it on that node. `holdfast config validate` there runs the same check.",
        marks: [Obstacle],
        findings: {
            ProgramMissing = 23: Broken, STANDBY, [OfUpdate], "it lacks a program or file that the PBX needs";
        }
    }
    AccountDiffers = "account-differs", Pbx, Alarm {
        text: "A user or group that owns files on the mount is missing on a standby, or has another id there.",
        advice: "Give it the id that it has on the active node, with `useradd`, `usermod`, `groupadd` or `groupmod`.",
        findings: {
            OtherAccounts = 7: Doubtful, STANDBY, [OfUpdate], "its accounts or ports differ from the active node's";
        }
    }
    PortInUse = "port-in-use", Pbx, Alarm {
        text: "Another program on a standby uses a port on which the PBX listens.",
        advice: "Find the program with `ss -lntup` on that node, then stop and disable it or give it another port.",
    }
    PortMissing = "port-missing", Pbx, Alarm {
        text: "The PBX does not listen on a [TCP port](upgrades.md#ports-after-a-move) on which it listened before it \
            moved.",
        advice: "Read the PBX's log. It may lack a certificate or an address on this server. If the port was closed on \
            purpose, run `holdfast clear`.",
        marks: [NoObjection],
    }
    ServerDiffers = "server-differs", Host, Alarm {
        text: "A server has [other settings](upgrades.md#settings-of-the-server) than the one on which the PBX has \
            run, such as another time zone. It still counts as ready.",
        advice: "Change the setting that the message names, or accept the difference with `holdfast clear`.",
        marks: [OfServer],
    }
    SoftwareDiffers = "software-differs", Pbx, Alarm {
        text: "A server has other images than the active node, or lacks a package or a \
            [file that the PBX uses](upgrades.md#files-that-the-pbx-uses).",
        advice: "Holdfast copies missing images. For files, run `holdfast pbx sync` on the active node, and for a \
            program, install the same package. Until then this node takes over only if no other is better, or with \
            `holdfast switchover --force`. See [Equal software](units.md#equal-software).",
        marks: [NoObjection],
        findings: {
            OtherSoftware = 6: Doubtful, STANDBY, [OfUpdate, OfServer], "its software differs from the active node's";
        }
    }
    ImageCopyFailed = "image-copy-failed", Pbx, Alarm {
        text: "A node lacks an image that belongs to the data, and could not copy it from another node. Or its \
            Docker is too old for the copy.",
        advice: "It is tried again. Check Docker and its free space on both nodes. If no node has the image, load it on \
            one. If the message names a version of Docker, update to it.",
        findings: {
            ImageMissing = 24: Broken, STANDBY, [RefusesForce, NoDetails], "it lacks an image that the PBX needs";
        }
    }
    VersionDiffers = "version-differs", Pbx, Alarm {
        text: "A node's database or compose file has another [version](upgrades.md) than the data.",
        advice: "Install the data's version there, or name the other one with `holdfast pbx accept`.",
        findings: {
            OtherVersion = 44: Unable, STANDBY, [NoDetails], "its database has another major version than the data";
        }
    }
    UpgradeUnfinished = "upgrade-unfinished", Pbx, Alarm {
        text: "An [upgrade](upgrades.md#an-unfinished-upgrade) is running or has failed, so Holdfast does not start the \
            unit.",
        advice: "Let the upgrade finish. If it has failed, find out which version the data has, and name that with \
            `holdfast pbx accept`.",
        marks: [ExplainsUnit],
    }
    UnitStopped = "unit-stopped", Pbx, Alarm {
        text: "Somebody has [stopped](upgrades.md#stops-and-restarts) a unit or service through systemd or Docker.",
        advice: "It stays stopped, unless the node is lost within a minute of the stop. Start it in the same way, or \
            run `holdfast pbx start`. To test a failover, start it and run `holdfast drill`.",
        marks: [ExplainsUnit],
        findings: {
            LeftAlone = 42: Ready, PIN, [Routine], "somebody has stopped its PBX, or is restarting or upgrading it";
        }
    }
    UnitRestartOverdue = "unit-restart-overdue", Pbx, Alarm {
        text: "Such a restart or update has outlasted the unit's stop and start timeouts.",
        advice: "Check `systemctl list-jobs` or `docker ps`, and whether apt waits for an answer. `holdfast pbx \
            restart` starts the PBX without waiting.",
        marks: [ExplainsUnit],
    }
    UnitRestarting = "unit-restarting", Pbx, Passing {
        text: "Somebody is stopping or restarting a unit or service, or a package update has stopped it.",
        advice: "Wait. Holdfast leaves it alone meanwhile.",
        marks: [Degrading, ExplainsUnit],
        findings: {
            Updating = 43: Strained, STANDBY, [OfUpdate, Routine, NoDetails], "a package update is running on it";
        }
    }
    UnitOverloaded = "unit-overloaded", Pbx, Alarm {
        text: "A unit answers 503, or fails a probe while it has calls. Its [restart waits](failover.md#a-busy-pbx), because that would end the calls.",
        advice: "Look for the cause of the load. `holdfast pbx restart` restarts the PBX now, and ends its calls.",
        marks: [ExplainsUnit],
    }
    UnitProbeRefused = "unit-probe-refused", Pbx, Alarm {
        text: "The kernel has refused a unit's probe, so its result is [unknown](failover.md#the-kernel). The unit is not restarted.",
        advice: "Check the firewall's output rules and `journalctl -k`. If the conntrack table is full, raise `net.netfilter.nf_conntrack_max`.",
        marks: [ExplainsUnit],
    }
    DnsSilent = "dns-silent", Pbx, Alarm {
        text: "A start is slow, and the name servers do not answer. If that is so for all nodes, it gets [up to 15 minutes](units.md#slow-starts).",
        advice: "Repair DNS, or name a server that answers in /etc/resolv.conf. Another restart would only begin the wait again.",
    }
    UnitCheckSlow = "unit-check-slow", Pbx, Alarm {
        text: "A container's health check does not end within `health_timeout_ms`.",
        advice: "Nothing is restarted while the unit's probes pass. Check the server's load and the container's log.",
    }
    UnitCheckFailed = "unit-check-failed", Pbx, Alarm {
        text: "The unit's `check_command` has found a problem, such as a database without a free connection or a wrong \
            [setting of FreeSWITCH](freeswitch.md#settings). The PBX is not restarted or moved for it.",
        advice: "Correct that on the active node.",
        marks: [NoObjection],
    }
    UnitLocalData = "unit-local-data", Pbx, Alarm {
        text: "A unit writes to a directory or volume that is [not replicated](upgrades.md#data-that-is-not-replicated), \
            and that a failover leaves behind.",
        advice: "Take it in with `holdfast migrate --add DIR` on that node, or move it below the mount. If it is shared or \
            dispensable, add it to the unit's `local_data`.",
        marks: [NoObjection],
    }
    FileCheckMissing = "file-check-missing", Pbx, Info {
        text: "The kernel does not tell the active node [which files the PBX opens](upgrades.md#files-that-the-pbx-uses), \
            so a standby may lack one without a problem in status.",
        advice: "Allow the system calls `fanotify_init` and `fanotify_mark` in this container, or keep the servers' \
            files equal yourself.",
        marks: [NoObjection],
    }
    StartSkipped = "start-skipped", Pbx, Info {
        text: "Somebody has asked systemd to start a service that [may not start](units.md#systemd-units) there.",
        advice: "Start and restart the PBX on the active node, or with `holdfast pbx start` and `holdfast pbx restart`.",
        marks: [NoObjection],
    }
    StaleDirectoryInUse = "stale-directory-in-use", Host, Alarm {
        text: "A program on the active node [still uses](upgrades.md#programs-that-miss-the-replicated-data) a local \
            directory or a mount that has ended, instead of the replicated data.",
        advice: "Restart that program. In a shell, run `cd \"$PWD\"`.",
    }
    LocalFilesChanged = "local-files-changed", Host, Alarm {
        text: "Files were [changed in a node's local directory](upgrades.md#changes-in-a-local-directory), where the PBX \
            does not see them.",
        advice: "Run `holdfast pbx local` to see the differences, and then with `--copy` or `--dismiss`.",
    }
    ComposeDiffers = "compose-differs", Pbx, Info {
        text: "The compose file uses something that Holdfast runs differently from `docker compose`.",
        advice: "See [Differences from Compose](units.md#differences-from-compose).",
    }
    PbxStopped = "pbx-stopped", Pbx, Pause {
        text: "An operator stopped the PBX.",
        advice: "Run `holdfast pbx start`.",
        marks: [Intended],
    }
    MaintenanceOn = "maintenance-on", Pbx, Passing {
        text: "A failing PBX is neither restarted nor moved.",
        advice: "Run `holdfast maintenance off`.",
        marks: [Intended],
    }
    NodeDrained = "node-drained", Pbx, Passing {
        text: "The node may not become active.",
        advice: "Run `holdfast node undrain NAME`.",
        marks: [Intended],
        findings: {
            Drained = 41: Barred, STANDBY, [OfServer], "it is drained";
        }
    }
    ConfigInvalid = "config-invalid", Host, Alarm {
        text: "The configuration file has an error. The daemon keeps its previous configuration, but would not start \
            again.",
        advice: "Fix what `holdfast config validate` reports. Do not restart the daemon until then.",
    }
    ConfigPending = "config-pending", Host, Alarm {
        text: "The file was edited, and the change is not in effect.",
        advice: "[Apply it](operations.md#change-the-configuration), or undo the edit.",
        marks: [OfChange],
    }
    ProfileChanged = "profile-changed", Host, Info {
        text: "The package has another version of the site's profile.",
        advice: "Run `holdfast config update` on the active node. It shows the differences, and asks.",
        marks: [NoObjection],
    }
    RestartPending = "restart-pending", Host, Info {
        text: "A package is installed, but the node still runs the previous programs.",
        advice: "Install it on all nodes, then run `holdfast cluster restart`, which interrupts calls once.",
    }
    ConfigNotApplied = "config-not-applied", Host, Alarm {
        text: "The cluster has decided on a configuration that this node cannot install.",
        advice: "Fix the cause; the node retries every few seconds. Or run `holdfast config apply` with settings that \
            suit all nodes.",
    }
    ConfigDiffers = "config-differs", Host, Alarm {
        text: "A node uses other settings. The VIP, the PBX, the archive or the alerts may be missing after a failover.",
        advice: "Compare the settings with `holdfast config diff`, and run `holdfast config apply` on the node whose \
            file is right.",
        marks: [AboutPeer, OfChange],
    }
    MembershipDiffers = "membership-differs", Host, Alarm {
        text: "A node lists other node addresses.",
        advice: "Make `[[cluster.nodes]]` identical on all nodes, or run `holdfast node move` for the node that has \
            moved.",
        marks: [AboutPeer],
    }
    MembershipNotAdopted = "membership-not-adopted", Host, Alarm {
        text: "A node cannot adopt newer addresses.",
        advice: "Make its configuration writable. If it was replaced, stop it.",
    }
    AddressChangePending = "address-change-pending", Host, Alarm {
        text: "A node is still at its old address.",
        advice: "If this machine is moving, give it that address and run `systemctl restart holdfast`. If another \
            machine has replaced it, run `systemctl disable --now holdfast vip-agent`.",
    }
    LogSizeDiffers = "log-size-differs", Host, Info {
        text: "There was no room to grow the log, or `store.log_mib` was reduced.",
        advice: "Free space and restart the node, or set the actual size.",
    }
    CertificateExpiring = "certificate-expiring", Host, Alarm {
        text: "A certificate has expired or expires within 30 days.",
        advice: "With an expired certificate, this node opens no new connections and its daemon does not start. Renew \
            it as [Certificates](operations.md#certificates) describes.",
    }
    ClockSkew = "clock-skew", Host, Alarm {
        text: "A clock is three seconds or more off. Replication does not use it, but file times and call records \
            would jump at a failover.",
        advice: "Fix the clock (`timedatectl`, `chronyc tracking`).",
    }
    LogLinesDropped = "log-lines-dropped", Host, Info {
        text: "The journal stalled, and log lines were lost.",
        advice: "Check `systemd-journald`, then run `holdfast clear`.",
    }
    ArchiveFailing = "archive-failing", Host, Alarm {
        text: "The [archive](recordings.md#archive) does not answer, lacks its marker or belongs to another cluster, \
            or uploads or the check before a local file is deleted keep failing. The recordings stay on the cluster.",
        advice: "Fix what the message names, and watch the free space. The daemon retries at least every 30 seconds.",
    }
    ArchiveCoversNothing = "archive-covers-nothing", Host, Alarm {
        text: "An archive is configured, but no file is in a directory of the class `recordings`.",
        advice: "Make a recorded call. If this stays, give the PBX's directory that class with `holdfast classes set \
            recordings DIR`.",
    }
    ArchiveBacklog = "archive-backlog", Host, Alarm {
        text: "A recording has waited for the archive for over an hour.",
        advice: "If the backlog does not shrink, raise `archive.mib_s` or check the network.",
    }
    ArchiveCopyMissing = "archive-copy-missing", Host, Alarm {
        text: "The archive lacks the object of a recording, or it is corrupt.",
        advice: "A file that is still on the cluster is uploaded again. Otherwise put the object back and run \
            `holdfast recordings verify --archive --all`, or purge the recording.",
    }
    ArchiveMixedDirectory = "archive-mixed-directory", Host, Info {
        text: "`delete_after_s` leaves the files in a [mixed directory](recordings.md#deleting-local-files) alone.",
        advice: "Name the recordings there in `archive.delete_include`.",
    }
    ArchiveNotIndexed = "archive-not-indexed", Host, Info {
        text: "The cluster could not read the archive's index, so it may not list all recordings.",
        advice: "Fix what the message names, then run `holdfast recordings reindex`.",
    }
    RecordingsNotExpiring = "recordings-not-expiring", Host, Alarm {
        text: "`archive.keep_for` is set, but recordings do not [expire](recordings.md#retention).",
        advice: "Fix what the message names. `holdfast recordings retention` shows what is due, and asks for a confirmation.",
    }
    DeletionUnconfirmed = "deletion-unconfirmed", Host, Alarm {
        text: "The active node's file has a rule that deletes more than was [confirmed](recordings.md#confirmed-rules).",
        advice: "Undo the edit, or confirm it with `holdfast config apply` on that node.",
    }
    RecordingsMisdated = "recordings-misdated", Host, Info {
        text: "A kept version or an archived file has a date in the future, and its period begins only then.",
        advice: "Correct the clock. If that is right, nothing is lost, and the data only stays longer.",
    }
    RecorderWaiting = "recorder-waiting", Host, Info {
        text: "A thread that records several calls spends most of its time waiting for the mount. It may fall behind, \
            which callers can hear.",
        advice: "Set `recordings.write_behind = true` and run `holdfast config apply`. A failure of the active node \
            then loses up to the last 100 ms of writes to each open recording.",
    }
    RecordingNotKept = "recording-not-kept", Host, Alarm {
        text: "A recording was truncated, replaced or deleted, and its [previous \
            content](recordings.md#truncated-recordings) could not be kept.",
        advice: "Raise `recordings.keep_mib` or free disk space, then run `holdfast clear`. The archive may have the \
            content.",
    }
    AlertFailed = "alert-failed", Host, Alarm {
        text: "The last alert did not reach the command or the webhook. This ends with the next delivery, or a \
            successful `holdfast alerts test` on that node. Or the PBX has been in the cluster for a day, and \
            [alerts](monitoring.md#send-alerts) are neither set up nor declined.",
        advice: "Repair the receiver, then run `holdfast alerts test` on that node. `holdfast events` shows what was \
            missed. See [Alerts](configuration.md#alerts).",
    }
    WebUnavailable = "web-unavailable", Host, Info {
        text: "The HTTP port is in use, or a certificate, key or secret of [`[web]`](configuration.md#web) cannot \
            be used. An unusable file degrades health.",
        advice: "Correct what the message names. No restart is needed.",
    }
    InternalError = "internal-error", Host, Alarm {
        text: "A part of the daemon outside the data path has crashed and is restarted. The PBX is not affected.",
        advice: "This is a bug in Holdfast. Report it with `holdfast doctor --bundle FILE`, then run `holdfast \
            clear`.",
    }
    Unclassified = "unclassified", Host, Alarm {
        text: "A node that runs another release reports a problem that this release does not know.",
        advice: "Follow its advice, and finish the [upgrade](operations.md#upgrade).",
    }
    VipInNetworkFile = "vip-in-network-file", Host, Alarm {
        text: "A node's network files have the VIP, so it takes the phones' traffic for a moment at every boot.",
        advice: "Remove the address from that file. Keep the gateway and the node's own address.",
    }
    Fail2banUnprepared = "fail2ban-unprepared", Host, Alarm {
        text: "[fail2ban](networks.md#fail2ban) could ban a node or the VIP, or would not start on a standby.",
        advice: "Run `holdfast node prepare` on that node.",
    }
    Fail2banNotGuarding = "fail2ban-not-guarding", Host, Alarm {
        text: "A jail that reads the PBX's log does not run on this node.",
        advice: "Install fail2ban there with the same jail, run `holdfast node prepare`, and check `systemctl status fail2ban`.",
    }
}
