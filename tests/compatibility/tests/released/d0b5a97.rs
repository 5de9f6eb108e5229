//! Names every public item that release d0b5a97 exported from the product's crates. This file has nothing to run: it
//! stops compiling when an item is removed or moved without a re-export.

#![allow(unused_imports, reason = "resolving the imports is the test")]

use holdfast::authority::{Authority as _, Pair as _};
use holdfast::bar::{Bar as _, bar as _, left as _};
use holdfast::check::Check as _;
use holdfast::classes::Classes as _;
use holdfast::clock::{Clock as _, Stopwatch as _};
use holdfast::command::{Command as _, Config as _};
use holdfast::error::{Error as _, Result as _};
use holdfast::export::run as _;
use holdfast::import::Import as _;
use holdfast::init::Init as _;
use holdfast::init::folders::{create as _, file as _, fill as _};
use holdfast::init::parse::node as _;
use holdfast::local::{ANSWER_WITHIN as _, Daemon as _, Target as _, block_on as _};
use holdfast::node::{Join as _, Node as _};
use holdfast::output::{
    Reader as _, complain as _, is_progress_shown as _, is_terminal as _, print as _, progress as _,
};
use holdfast::recover::Recover as _;
use holdfast::scrub::Scrub as _;
use holdfast::serve::{run as _, run_as as _};
use holdfast::status::{Status as _, json as _, text as _};
use holdfast::switchover::Switchover as _;
use holdfast::validate::run as _;
use holdfast::words::{behind as _, bytes as _, count as _, duration as _, refusal as _, role as _, seconds as _};
use holdfast_config::defaults::{
    CONFIG_FILE as _, CONTROL_PORT as _, MIB as _, REPLICATION_PORT as _, SOCKET as _, classes as _,
};
use holdfast_config::edit::{Elsewhere as _, for_node as _, replace as _, with_places as _};
use holdfast_config::tls_files::{End as _, first_end as _, refusal as _};
use holdfast_config::{
    CLASSES as _, ClassRule as _, Cluster as _, Config as _, ConfigError as _, Health as _, KERNEL_SLACK as _,
    Mount as _, Node as _, Scrub as _, Store as _, Timers as _, Tls as _, Unit as _, UnitControl as _, Vip as _,
    Watchdog as _, load as _, load_without_keys as _, render as _, renew_min_lease_limit as _,
};
use holdfast_fuse_mount::backend::Backend as _;
use holdfast_fuse_mount::{Backend as _, ClassRule as _, MountError as _, Mounted as _, Options as _, unseal as _};
use holdfast_proto::{control as _, copy as _, repair as _, stream as _};
use holdfast_replicator::api::{Done as _, Failure as _, Request as _, Scope as _, Wait as _};
use holdfast_replicator::batch::Batch as _;
use holdfast_replicator::clock::{boottime as _, boottime_ms as _, slewed_ppm as _, unix_ms as _, wall as _};
use holdfast_replicator::copy::{
    Basis as _, COMMITTED_WITHIN as _, GivenUp as _, Kept as _, Receiver as _, Unleased as _, end_mark as _,
    given_up as _,
};
use holdfast_replicator::core::{
    Core as _, CoreConfig as _, CoreStart as _, HERE_MS as _, Output as _, Peer as _, Persist as _, Sizes as _,
    Unfit as _,
};
use holdfast_replicator::disk_health::{DiskHealth as _, DiskTrouble as _, Fault as _};
use holdfast_replicator::dropped::Dropped as _;
use holdfast_replicator::error::ReplicaError as _;
use holdfast_replicator::fitness::{
    Fitness as _, Leave as _, Others as _, PLANNED as _, Sight as _, UNAPPLIED_MAX as _,
};
use holdfast_replicator::forgetful::{Forgetful as _, Permission as _, Position as _};
use holdfast_replicator::gather::Gather as _;
use holdfast_replicator::handover::{Facts as _, HandOver as _, Next as _, Step as _};
use holdfast_replicator::lag::Lag as _;
use holdfast_replicator::lease::Timing as _;
use holdfast_replicator::lineage::Lineage as _;
use holdfast_replicator::linger::Linger as _;
use holdfast_replicator::memory_log::{
    MemoryLog as _, OldEntries as _, Portion as _, Unread as _, Wanted as _, from_raft as _, to_raft as _,
};
use holdfast_replicator::net::reach::Reach as _;
use holdfast_replicator::net::tls::{Tls as _, node_name as _};
use holdfast_replicator::net::{Local as _, PROTOCOL as _, Remote as _, Speaker as _, agreed as _};
use holdfast_replicator::pace::{Due as _, Look as _, Pace as _};
use holdfast_replicator::pins::{Pins as _, print as _};
use holdfast_replicator::roles::{Facts as _, Reign as _, Role as _};
use holdfast_replicator::sequencer::{Now as _, Propose as _, Sequencer as _, Submitted as _};
use holdfast_replicator::synced::Synced as _;
use holdfast_replicator::unapplied::Unapplied as _;
use holdfast_replicator::urgency::Urgency as _;
use holdfast_replicator::view::{Failover as _, PeerView as _, View as _, Watch as _};
use holdfast_replicator::wire::{
    BadFrame as _, MAX_HEADER as _, MAX_PAYLOAD as _, PeerMessage as _, RaftMessage as _, decode as _, encode as _,
    frame_head as _, travels as _,
};
use holdfast_replicator::{
    AgentFacts as _, Gate as _, Handle as _, Options as _, Replica as _, Rotten as _, last_changed as _,
};
use holdfast_storage::RealStore as _;
use holdfast_storage::apply::{APPLIED as _, Applier as _, BEHIND as _, Committed as _, REDOING as _, Redo as _};
use holdfast_storage::check::{Found as _, LISTED as _, Listed as _, NO_MORE as _, Part as _, files as _};
use holdfast_storage::checkpoint::run as _;
use holdfast_storage::class::{Behind as _, Class as _, Close as _, Profile as _, Wait as _};
use holdfast_storage::copy::{
    BLOCKS_MAX as _, Blocks as _, Counts as _, GivenUp as _, Joint as _, Origin as _, PIECE_BYTES as _,
    PIECE_KEYS as _, Piece as _, Source as _, Target as _, Wanted as _, history as _, is_copied as _, is_copying as _,
    may_copy_over as _, succeeds as _,
};
use holdfast_storage::data::sums::{
    DAMAGED as _, GROUP as _, HOLE as _, Sum as _, Working as _, next as _, of as _, of_each as _, read as _,
};
use holdfast_storage::data::{DataFiles as _, blocks as _, path as _};
use holdfast_storage::digest::{Digest as _, KEYS_AT_ONCE as _, Mismatch as _, verify as _, verify_at_pace as _};
use holdfast_storage::disk::aligned::AlignedBuf as _;
use holdfast_storage::disk::huge::HugePage as _;
use holdfast_storage::disk::real::{RealDisk as _, RealFile as _};
use holdfast_storage::disk::sim::{SimDisk as _, SimFile as _};
use holdfast_storage::disk::{Disk as _, DiskFile as _, OpenHow as _, Space as _};
use holdfast_storage::effects::{BadEntry as _, CheckPart as _, Effect as _, Entry as _, is_check as _, written as _};
use holdfast_storage::error::{StoreError as _, chain as _};
use holdfast_storage::fit::refuse_unfit as _;
use holdfast_storage::identity::{FORMAT as _, Identity as _, hex as _};
use holdfast_storage::key::{
    EPOCH as _, KINDS as _, Key as _, NEXT_INO as _, ORPHANS as _, SUCCEEDS as _, child as _, children as _,
    class_root as _, class_roots as _, dirent as _, inode as _, orphan as _, own as _, owner as _, sums as _,
    tail_number as _, xattrs as _,
};
use holdfast_storage::log::{
    Extent as _, Geometry as _, HardState as _, Hash as _, Log as _, LogEntry as _, LogError as _, LogReader as _,
    MAX_BATCH as _, Recovered as _, Synced as _, was_used as _,
};
use holdfast_storage::mend::{
    Block as _, Key as _, Mended as _, Since as _, State as _, block as _, hash_of as _, value as _,
};
use holdfast_storage::meta::rocks::Rocks as _;
use holdfast_storage::meta::sim::SimMeta as _;
use holdfast_storage::meta::{Change as _, Meta as _};
use holdfast_storage::op::{
    Caller as _, Fallocate as _, Op as _, Refusal as _, Rename as _, Reply as _, SetAttr as _, SetTime as _,
    SetXattr as _,
};
use holdfast_storage::open::{
    Opened as _, as_it_lies as _, format as _, format_as as _, mark_clean as _, open as _, open_to_read as _,
    open_with_log as _, stored as _, unmark as _,
};
use holdfast_storage::overlay::{Known as _, Overlay as _, Piece as _, Settled as _};
use holdfast_storage::plan::acl::{ACCESS as _, DEFAULT as _};
use holdfast_storage::plan::{
    DIRECTORY_SIZE as _, MAX_LINKS as _, MAX_TARGET as _, Planned as _, plan as _, root as _,
};
use holdfast_storage::record::{
    BadRecord as _, Child as _, ClassRoot as _, Dirent as _, FIRST_COOKIE as _, Inode as _, Xattrs as _,
};
use holdfast_storage::recover::{
    check as _, elsewhere as _, end as _, force as _, go_on as _, is_recovering as _, is_under_way as _,
    last_change as _, note_elsewhere as _, outlive as _, outlived as _,
};
use holdfast_storage::scrub::{Step as _, step as _};
use holdfast_storage::store::{ReadError as _, Store as _};
use holdfast_storage::types::{
    BLOCK as _, MAX_FILE as _, MAX_NAME as _, MAX_OFFSET as _, MAX_WRITE as _, NUMBER_MAX as _, Time as _,
};
use holdfast_storage::verify::{Report as _, metadata as _};
use holdfast_storage::view::{Seen as _, View as _};
use holdfast_storage::zeros::{are_all as _, of as _};
use vip_agent::core::{
    Address as _, AddressEvent as _, Core as _, Duty as _, Event as _, Goal as _, Notice as _, Outcome as _, Pbx as _,
    Policy as _, Seen as _, State as _, UnitPolicy as _, UnitReport as _, Verb as _, VipPolicy as _, Want as _,
};
use vip_agent::netlink::{Interface as _, Netlink as _, PROTOCOL as _};
use vip_agent::{
    BootMs as _, Error as _, Facts as _, Now as _, Result as _, Role as _, Shutdown as _, Standing as _, UnixMs as _,
    lock_memory as _, run as _, units_cgroup as _,
};
