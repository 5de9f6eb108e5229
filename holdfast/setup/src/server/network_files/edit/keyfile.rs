//! Edits the files of systemd-networkd and NetworkManager, which have sections with `KEY=VALUE` lines.

use std::net::IpAddr;

use holdfast_config::assignments;

use super::{Lines, bequeath, is_address};

/// Returns the comma-separated parts of a line's value, if its key begins with `address` in any case.
fn address_parts(line: &str) -> Option<Vec<&str>> {
    let (key, value) = assignments::split(line)?;
    let is_address_key = key.to_ascii_lowercase().starts_with("address");
    is_address_key.then(|| value.trim_end_matches(';').split([',', ';']).collect())
}

fn position_of(lines: &Lines, address: IpAddr) -> Option<usize> {
    let assigns = |line: &String| address_parts(line).is_some_and(|parts| is_address(parts[0], address));
    lines.iter().position(assigns)
}

pub(super) fn networkd_without(mut lines: Lines, vip: IpAddr) -> Option<Lines> {
    let position = position_of(&lines, vip)?;
    let is_header = |line: &String| line.trim_start().starts_with('[');
    let header = lines[..position].iter().rposition(is_header)?;
    let length = lines[header + 1..].iter().take_while(|line| !is_header(line)).count();
    // An `[Address]` section describes only this address.
    let removed = match lines[header].trim() {
        "[Address]" => header..=header + length,
        "[Network]" => position..=position,
        _ => return None,
    };
    for line in &mut lines[removed] {
        if !line.trim_start().starts_with(['#', ';']) {
            line.clear();
        }
    }
    Some(lines)
}

pub(super) fn network_manager_without(mut lines: Lines, vip: IpAddr, heir: IpAddr) -> Option<Lines> {
    let position = position_of(&lines, vip)?;
    let parts = address_parts(&lines[position])?.len();
    let removed = match position_of(&lines, heir) {
        // The second part of a value is the gateway.
        Some(of_heir)
            if parts <= 2 && address_parts(&lines[of_heir])?.len() == 1 && (parts == 2 || position < of_heir) =>
        {
            bequeath(&mut lines[position], vip, heir)?;
            of_heir
        }
        Some(_) if parts == 1 => position,
        // The manual method needs an address.
        None if parts == 1 && lines.iter().all(|line| line.trim() != "method=manual") => position,
        _ => return None,
    };
    lines[removed].clear();
    Some(lines)
}
