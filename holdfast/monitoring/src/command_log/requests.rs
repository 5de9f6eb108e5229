//! Declares the effect of every gRPC request. For a request that an operator's command sends, it reconstructs that
//! command line for the event history.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use holdfast_health::catalog::Severity;
use holdfast_health::status::{Key, words};
use holdfast_proto::configure::ApplyRequest;
use holdfast_proto::control::change_request::Change;
use holdfast_proto::control::{ChangeRequest, CheckRequest, OrderRequest, SwitchoverRequest, WaitingOrder};
use holdfast_proto::failover::DrillRequest;
use holdfast_proto::recordings::{
    FetchRequest, HoldRequest, PurgeRequest, ReindexRequest, RepairRequest, ReviewRequest, TakeOverRequest,
};
use holdfast_proto::recovery::ConfirmRequest;
use holdfast_proto::setup::backup_settings::Stage;
use holdfast_proto::setup::{BackupSettings, DismissRequest, MigrateRequest, RestartRequest};
use holdfast_proto::snapshot::record_request::Fact;
use holdfast_proto::snapshot::{CreateRequest, DeleteRequest, RecordRequest};
use holdfast_proto::software::{AcceptRequest, RecheckRequest};
use holdfast_system::escape;
use prost::Message;

use crate::events::{Draft, kind};

/// An event names this many paths, and counts the others.
const PATHS_SHOWN: usize = 8;

/// A request, described as the command that sent it.
pub(super) struct Described {
    /// What the event says that the user did with the command: "ran" or "began".
    pub(super) verb: &'static str,
    /// The command line without the leading `holdfast`.
    pub(super) command: String,
    /// The failure of a command that has run without the daemon.
    pub(super) error: Option<String>,
}

/// Describes an encoded request. Returns `None` if it is not to be recorded, for example because it is a dry run.
type Describe = fn(&[u8]) -> Option<Described>;

/// Whether a request is recorded in the history, and where.
pub(super) enum Effect {
    /// The request is recorded on the node where the operator gave the command, and not again on a node to which it is
    /// forwarded.
    Command(Describe),
    /// The command sends the request straight to each node, so each node records it.
    CommandOfAnyNode(Describe),
    ReadOnly,
    /// The request is not recorded, because it is the work of a daemon or vip-agent, or one step of a command or job.
    Internal,
}

/// Returns the effect of the request with this gRPC path. A test checks that every request in the protobuf files is
/// listed.
pub(super) fn effect(path: &str) -> Option<Effect> {
    use Effect::{Command, CommandOfAnyNode, Internal, ReadOnly};
    Some(match path.strip_prefix("/holdfast.")? {
        "configure.Coordinator/Apply" => Command(|bytes| {
            let request = decode_if::<ApplyRequest>(bytes, |request| !request.dry_run && !request.of_procedure)?;
            command(format!("config apply{}", flag(request.force, "force")))
        }),
        "control.Control/Check" => Command(|bytes| {
            decode_if::<CheckRequest>(bytes, |request| request.repair)?;
            command("check --repair")
        }),
        "control.Control/Scrub" => Command(|_| command("scrub")),
        "control.Control/Switchover" => Command(|bytes| {
            let SwitchoverRequest { to, force } = SwitchoverRequest::decode(bytes).ok()?;
            let option = if to.is_empty() { "" } else { " --to " };
            command(format!("switchover{option}{to}{}", flag(force, "force")))
        }),
        "control.Operator/Give" => Command(|bytes| {
            let request = decode_if::<OrderRequest>(bytes, |request| !request.of_procedure)?;
            command(order(&request))
        }),
        "control.WaitingOrders/Announce" => {
            Command(|bytes| command(format!("{} --when-idle", WaitingOrder::decode(bytes).ok()?.command)))
        }
        "control.Places/Change" => Command(|bytes| command(node_change(&ChangeRequest::decode(bytes).ok()?)?)),
        "events.Alerts/Test" => Command(|_| command("alerts test")),
        "failover.Drill/Run" => Command(|bytes| {
            decode_if::<DrillRequest>(bytes, |request| !request.dry_run)?;
            command("drill")
        }),
        "local_files.LocalFiles/Dismiss" => CommandOfAnyNode(|_| command("pbx local")),
        "recordings.Recordings/Purge" => Command(purge),
        "recordings.Recordings/Reindex" => Command(|bytes| {
            let is_new = ReindexRequest::decode(bytes).ok()?.new_archive;
            command(format!("recordings reindex{}", flag(is_new, "new-archive")))
        }),
        "recordings.Recordings/Repair" => Command(|bytes| {
            let request = decode_if::<RepairRequest>(bytes, |request| !request.dry_run)?;
            command(format!(
                "recordings repair{}{}",
                flag(request.undo, "undo"),
                paths(&request.paths)
            ))
        }),
        "recordings.Recordings/Restored" => Command(|bytes| {
            let request = decode_if::<FetchRequest>(bytes, |request| !request.path.is_empty())?;
            let restored = [vec![request.path], request.further_paths].concat();
            command(format!("recordings restore{}", paths(&restored)))
        }),
        "recordings.Retention/Hold" => CommandOfAnyNode(|bytes| {
            let request = HoldRequest::decode(bytes).ok()?;
            let verb = if request.release { "release" } else { "hold" };
            command(format!(
                "recordings {verb} --reason {:?}{}",
                request.reason,
                paths(&request.paths)
            ))
        }),
        "recordings.Retention/Review" => CommandOfAnyNode(|bytes| {
            ReviewRequest::decode(bytes).ok()?.confirmed?;
            command("recordings retention")
        }),
        "recordings.Retention/TakeOver" => CommandOfAnyNode(|bytes| {
            decode_if::<TakeOverRequest>(bytes, |request| !request.dry_run)?;
            command("recordings take-over")
        }),
        "setup.Machine/SetUpBackups" => CommandOfAnyNode(|bytes| {
            decode_if::<BackupSettings>(bytes, |settings| settings.stage() == Stage::Install)?;
            command("backup setup")
        }),
        "recovery.Founding/Confirm" => Command(|bytes| {
            decode_if::<ConfirmRequest>(bytes, |request| !request.dry_run)?;
            command("recover --empty")
        }),
        "setup.Host/Migrate" => CommandOfAnyNode(|bytes| {
            decode_if::<MigrateRequest>(bytes, |request| !request.check_only)?;
            command("migrate")
        }),
        "setup.Machine/Dismiss" => CommandOfAnyNode(|bytes| {
            decode_if::<DismissRequest>(bytes, |request| !request.check_only)?;
            command("leave")
        }),
        "setup.Machine/Equip" => CommandOfAnyNode(|bytes| {
            let request = decode_if::<MigrateRequest>(bytes, |request| !request.check_only)?;
            command(if request.only_update_profile {
                "config update"
            } else {
                "migrate"
            })
        }),
        "setup.Host/Restart" => CommandOfAnyNode(|bytes| {
            decode_if::<RestartRequest>(bytes, |request| !request.in_place)?;
            command("cluster restart")
        }),
        "software.Software/Accept" => Command(|bytes| {
            let AcceptRequest { name, force } = AcceptRequest::decode(bytes).ok()?;
            command(format!("pbx accept {name}{}", flag(force, "force")))
        }),
        "software.Software/Recheck" => CommandOfAnyNode(|bytes| {
            decode_if::<RecheckRequest>(bytes, |request| !request.replace.is_empty())?;
            command("pbx sync")
        }),
        "software.Software/WriteFiles" => CommandOfAnyNode(|_| command("pbx sync")),
        "snapshot.Backups/Record" => Command(backup_record),
        "snapshot.Snapshots/Create" => Command(|bytes| {
            // The snapshots of scheduled jobs are not recorded, because they would push all other events out of the
            // history.
            let request =
                decode_if::<CreateRequest>(bytes, |request| !request.once_per_cluster || request.even_if_done)?;
            command(match (request.temporary, request.name.as_str()) {
                (true, "") => "snapshot run".into(),
                (true, name) => format!("snapshot run --name {name}"),
                (false, name) => format!("snapshot create {name}").trim_end().to_owned(),
            })
        }),
        "snapshot.Snapshots/Delete" => Command(|bytes| {
            let request = decode_if::<DeleteRequest>(bytes, |request| request.id == 0)?;
            command(format!("snapshot delete {}", request.name))
        }),

        "configure.Coordinator/Diff"
        | "configure.Participant/Describe"
        | "connections.Connections/Inherit"
        | "connections.Connections/Watch"
        | "control.Control/GetClusterStatus"
        | "control.Control/GetConfiguration"
        | "control.Control/GetNodeStatus"
        | "control.Control/ListClasses"
        | "diagnostics.Diagnostics/ConnectBack"
        | "diagnostics.Diagnostics/Locate"
        | "events.Events/Read"
        | "local_files.LocalFiles/List"
        | "local_files.LocalFiles/Read"
        | "recordings.Recordings/Fetch"
        | "recordings.Recordings/List"
        | "backups.Holds/Export"
        | "recordings.Retention/Deletions"
        | "recordings.Retention/FindCopy"
        | "repair.Repair/Block"
        | "repair.Repair/Examine"
        | "repair.Repair/Value"
        | "setup.Machine/GetEquipment"
        | "snapshot.Snapshots/List"
        | "software.Software/ReadFiles"
        | "software.Software/ReadUsed"
        | "software.Software/SaveImage" => ReadOnly,

        "configure.Participant/Abort"
        | "configure.Participant/Activate"
        | "configure.Participant/Commit"
        | "configure.Participant/Prepare"
        | "connections.Connections/Publish"
        | "control.Agent/Follow"
        | "control.Operator/Merge"
        | "copy.Copy/Begin"
        | "copy.Copy/Blocks"
        | "copy.Copy/End"
        | "copy.Copy/Keys"
        | "copy.Copy/Pieces"
        | "failover.Drill/TakeMarker"
        | "failover.Exits/Report"
        | "joining.Joining/Redeem"
        | "recovery.Moves/Announce"
        | "repair.Repair/Mend"
        | "backups.Holds/Import"
        | "backups.Jobs/SetState"
        | "backups.Jobs/TakeTurn"
        | "snapshot.Barrier/Place"
        | "software.Software/ListUsed"
        | "software.Software/Restored" => Internal,
        _ => return None,
    })
}

/// Decodes a request, and returns it only if it `is_recorded`.
fn decode_if<T: Message + Default>(bytes: &[u8], is_recorded: fn(&T) -> bool) -> Option<T> {
    T::decode(bytes).ok().filter(is_recorded)
}

fn command(command: impl Into<String>) -> Option<Described> {
    let command = command.into();
    Some(Described {
        verb: "ran",
        command,
        error: None,
    })
}

fn flag(is_set: bool, name: &str) -> String {
    if is_set { format!(" --{name}") } else { String::new() }
}

/// Formats paths, which are relative to the mount, as arguments. Each begins with a space.
fn paths(paths: &[impl AsRef<[u8]>]) -> String {
    let show = |path: &[u8]| format!(" ./{}", escape::path(OsStr::from_bytes(path)));
    let mut text: String = paths.iter().take(PATHS_SHOWN).map(|path| show(path.as_ref())).collect();
    if paths.len() > PATHS_SHOWN {
        text += &format!(" and {} more", paths.len() - PATHS_SHOWN);
    }
    text
}

fn purge(bytes: &[u8]) -> Option<Described> {
    let request = decode_if::<PurgeRequest>(bytes, |request| !request.dry_run)?;
    let options = [
        request.id.map(|id| format!(" --id {id}")).unwrap_or_default(),
        flag(request.all, "all"),
        flag(request.forget_unreachable, "forget-unreachable"),
    ];
    command(format!(
        "recordings purge --yes{}{}",
        options.concat(),
        paths(&request.paths)
    ))
}

fn backup_record(bytes: &[u8]) -> Option<Described> {
    match RecordRequest::decode(bytes).ok()?.fact? {
        Fact::MaxAgeS(0) => command("backup expect never"),
        Fact::MaxAgeS(seconds) => command(format!("backup expect {seconds}s")),
        Fact::Finished(finished) => Some(Described {
            verb: if finished.has_only_begun { "began" } else { "ran" },
            command: finished.command,
            error: Some(finished.error).filter(|error| !error.is_empty()),
        }),
        // These need no event: the snapshot of a manual backup is recorded, and failures are reported as problems.
        Fact::Started(_) | Fact::CannotStart(_) | Fact::Failed(_) => None,
        Fact::Calls(_) => None,
    }
}

/// Returns the event that a request reports, if it is no command.
pub(super) fn reported_event(path: &str, bytes: &[u8]) -> Option<Draft> {
    let request = RecordRequest::decode(bytes)
        .ok()
        .filter(|_| path == "/holdfast.snapshot.Backups/Record")?;
    let Fact::Calls(calls) = request.fact? else { return None };
    let reasons = BTreeMap::from_iter(calls.ended.iter().map(|(why, count)| (escape::printable(why), *count)));
    let ended: u64 = reasons.values().copied().map(u64::from).sum();
    let mut message = format!("{} kept, {ended} ended", words::count(calls.kept.into(), "call"));
    if ended > 0 {
        let each = Vec::from_iter(reasons.iter().map(|(why, count)| format!("{why} ({count})")));
        message = format!("{message}: {}", each.join("; "));
    }
    let draft = Draft::new(kind::CALLS_RESTORED, Severity::Info, message);
    Some(
        draft
            .with("kept", calls.kept)
            .with("ended", ended)
            .with("reasons", serde_json::json!(reasons)),
    )
}

/// Returns the commands that give the orders in this request, such as `pbx stop` or `node drain n2`.
fn order(request: &OrderRequest) -> String {
    if request.set.contains_key(&Key::Restart.to_string()) {
        return "pbx restart".into();
    }
    let describe = |(key, on): (&String, &bool)| match (Key::parse(key), on) {
        (Some(Key::Drain(node)), true) => format!("node drain {node}"),
        (Some(Key::Drain(node)), false) => format!("node undrain {node}"),
        (Some(Key::TakeVip), _) => "vip take".into(),
        (Some(Key::NoAlerts), _) => "alerts decline".into(),
        (Some(Key::Stop), true) => "pbx stop".into(),
        (Some(Key::Stop), false) => "pbx start".into(),
        (Some(Key::LocalStop(_)), true) => "pbx stop on this node".into(),
        (Some(Key::LocalStop(_)), false) => "pbx start on this node".into(),
        (Some(Key::Maintenance), true) => "maintenance on".into(),
        (Some(Key::Maintenance), false) => "maintenance off".into(),
        (Some(Key::RestartPart(part)), _) => format!("pbx restart {part}"),
        _ => key.clone(),
    };
    request.set.iter().map(describe).collect::<Vec<_>>().join(", ")
}

fn node_change(request: &ChangeRequest) -> Option<String> {
    let verb = match request.change() {
        Change::Move => "move",
        Change::Replace => "replace",
        Change::Remove => "remove",
        Change::Unspecified => return None,
    };
    let member = request.member.as_ref()?;
    Some(match member.address.as_str() {
        "" => format!("node {verb} {}", member.name),
        address => format!("node {verb} {} --addr {address}", member.name),
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::effect;

    #[test]
    fn every_request_is_recorded_or_declared() {
        let mut requests = Vec::new();
        for file in fs::read_dir("../../proto/proto").unwrap() {
            let (mut package, mut service) = ("", "");
            let text = fs::read_to_string(file.unwrap().path()).unwrap();
            for line in text.lines() {
                let mut words = line.split([' ', ';', '(']).filter(|word| !word.is_empty());
                match (words.next(), words.next()) {
                    (Some("package"), Some(name)) => package = name,
                    (Some("service"), Some(name)) => service = name,
                    (Some("rpc"), Some(name)) => requests.push(format!("/{package}.{service}/{name}")),
                    _ => {}
                }
            }
        }
        assert!(requests.contains(&"/holdfast.recordings.Recordings/Purge".to_owned()));
        requests.retain(|request| effect(request).is_none());
        assert!(requests.is_empty(), "declare the effect of {requests:?}");
    }
}
