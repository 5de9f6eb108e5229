//! The table of the nodes.

use comfy_table::{CellAlignment, ColumnConstraint, Table, presets};
use holdfast_health::status::view::{Cluster, LAG_UNKNOWN, Node};
use holdfast_health::status::words;
use holdfast_proto::UnitState;
use holdfast_proto::control::Role;
use holdfast_system::escape::printable;
use textwrap::core::display_width;

use super::page::WIDTH;

const HEAD: [&str; 11] = [
    "NODE",
    "ADDRESS",
    "ROLE",
    "TERM",
    "COMMITTED",
    "DURABLE",
    "APPLIED",
    "BEHIND",
    "VIP",
    "MOUNT",
    "PBX",
];
const NUMBERS: [&str; 4] = ["TERM", "COMMITTED", "DURABLE", "APPLIED"];
/// These columns are left out, in this order, until the table fits.
const OPTIONAL: [&str; 5] = ["TERM", "APPLIED", "DURABLE", "COMMITTED", "ADDRESS"];

/// Returns the table's lines, beginning with the header.
pub(super) fn lines(cluster: &Cluster<'_>) -> Vec<String> {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(HEAD);
    table.add_rows(
        cluster
            .nodes
            .iter()
            .map(|node| row(cluster, node).map(|cell| printable(&cell))),
    );
    let mut lines = Vec::new();
    for left_out in 0..=OPTIONAL.len() {
        for (column, name) in table.column_iter_mut().zip(HEAD) {
            column.set_padding((0, 2));
            if NUMBERS.contains(&name) {
                column.set_cell_alignment(CellAlignment::Right);
            }
            if OPTIONAL[..left_out].contains(&name) {
                column.set_constraint(ColumnConstraint::Hidden);
            }
        }
        lines = table.lines().map(|line| line.trim_end().to_owned()).collect();
        if lines.iter().all(|line| display_width(line) <= WIDTH) {
            break;
        }
    }
    lines
}

fn row(cluster: &Cluster<'_>, node: &Node<'_>) -> [String; 11] {
    let status = &node.status;
    let heard = node.reachable || node.last_heard_unix_ms > 0;
    let number = |number: u64| if heard { number.to_string() } else { "-".to_owned() };
    // The last known state of an unreachable node is not shown as its current one.
    let current = |text: &str| if node.reachable { text } else { "-" }.to_owned();
    let amount = match (node.role, &status.copy) {
        (Role::Active | Role::Handover, _) => "-".to_owned(),
        (_, Some(resync)) => format!("resync {} %", resync.permille / 10),
        _ if status.lag_bytes == LAG_UNKNOWN => "?".to_owned(),
        _ => words::bytes(status.lag_bytes),
    };
    // The leader knows for how long a node has been behind, even if that node is unreachable.
    let time = cluster.time_behind(node).filter(|_| status.copy.is_none());
    let behind = match time {
        Some(time) if node.reachable && status.lag_bytes > LAG_UNKNOWN => format!("{amount}, {time}"),
        Some(time) => time,
        None => current(&amount),
    };
    let mount = match (status.mounted, status.writable) {
        (_, true) => "serving",
        (true, false) => "mounted",
        (false, false) => "no",
    };
    [
        node.name.to_owned(),
        node.address.to_owned(),
        node.role_word().to_owned(),
        number(status.term),
        number(status.committed),
        number(status.durable),
        number(status.applied),
        behind,
        current(if node.holds_vip() { "yes" } else { "no" }),
        current(mount),
        current(&units(node)),
    ]
}

/// Returns the state that all units share, or how many are healthy. The problems name the others.
pub(super) fn units(node: &Node<'_>) -> String {
    let Some(agent) = node.agent() else {
        return "no agent".to_owned();
    };
    match agent.units.as_slice() {
        [] => "none".to_owned(),
        [first, others @ ..] if others.iter().all(|unit| unit.state == first.state) => first.state.clone(),
        units => {
            let healthy = units.iter().filter(|unit| unit.state() == UnitState::Healthy).count();
            format!("{healthy}/{} healthy", units.len())
        }
    }
}
