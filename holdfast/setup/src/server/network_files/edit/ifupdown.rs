//! Edits /etc/network/interfaces, in which each static address has an `iface` stanza or an `up` command.

use std::net::IpAddr;

use super::{Lines, bequeath, is_address, without_comment};

struct Stanza {
    /// The interface, or an alias such as `eth0:1`.
    name: String,
    /// The positions of its lines, without comments and blank lines.
    lines: Vec<usize>,
    /// The position of its `address` option, and that option's value.
    address: Option<(usize, String)>,
    /// It has options that concern more than its address, such as a gateway.
    has_more: bool,
}

impl Stanza {
    fn has(&self, address: IpAddr) -> bool {
        self.address.as_ref().is_some_and(|(_, word)| is_address(word, address))
    }

    fn interface(&self) -> &str {
        self.name.split(':').next().unwrap_or_default()
    }
}

fn words(line: &str) -> Vec<&str> {
    without_comment(line).split_whitespace().collect()
}

fn starts_interfaces(keyword: &str) -> bool {
    keyword == "auto" || keyword.starts_with("allow-")
}

fn stanzas(lines: &Lines) -> Vec<Stanza> {
    const OTHERS: [&str; 6] = [
        "mapping",
        "source",
        "source-directory",
        "rename",
        "no-auto-down",
        "no-scripts",
    ];
    let mut all: Vec<Stanza> = Vec::new();
    let mut is_open = false;
    for (position, line) in lines.iter().enumerate() {
        match words(line)[..] {
            [] => {}
            ["iface", name, ref rest @ ..] => {
                is_open = true;
                all.push(Stanza {
                    name: name.to_owned(),
                    lines: vec![position],
                    address: None,
                    has_more: !matches!(rest, [_, "static"]),
                });
            }
            [keyword, ..] if starts_interfaces(keyword) || OTHERS.contains(&keyword) => is_open = false,
            ref option => {
                let Some(stanza) = all.last_mut().filter(|_| is_open) else {
                    continue;
                };
                stanza.lines.push(position);
                match option {
                    ["address", value] => stanza.address = Some((position, (*value).to_owned())),
                    ["netmask" | "broadcast" | "network", _] => {}
                    _ => stanza.has_more = true,
                }
            }
        }
    }
    all
}

/// Returns true for an option whose command only adds or deletes the address.
fn is_command_for(line: &str, address: IpAddr) -> bool {
    match words(line)[..] {
        [
            "up" | "post-up" | "down" | "pre-down" | "post-down",
            _,
            "a" | "addr" | "address",
            "add" | "del",
            word,
            ..,
        ] => is_address(word, address) && !line.contains([';', '&', '|']),
        _ => false,
    }
}

pub(super) fn without(mut lines: Lines, vip: IpAddr, heir: IpAddr) -> Option<Lines> {
    if lines.iter().any(|line| line.trim_end().ends_with('\\')) {
        return None;
    }
    lines.retain(|line| !is_command_for(line, vip));
    let all = stanzas(&lines);
    let Some(own) = all.iter().find(|stanza| stanza.has(vip)) else {
        return Some(lines);
    };
    let shares_name = |stanza: &Stanza| all.iter().filter(|other| other.name == stanza.name).count() > 1;
    // The last stanza of an interface must stay, because it brings the link up. An alias has no link of its own.
    let is_removable = |stanza: &Stanza| !stanza.has_more && (shares_name(stanza) || stanza.name.contains(':'));
    let removed = if is_removable(own) {
        own
    } else {
        bequeath(&mut lines[own.address.as_ref()?.0], vip, heir)?;
        all.iter()
            .find(|other| other.has(heir) && other.interface() == own.interface() && is_removable(other))?
    };
    for &position in &removed.lines {
        lines[position].clear();
    }
    if !shares_name(removed) {
        stop_starting(&mut lines, &removed.name)?;
    }
    Some(lines)
}

/// Takes an alias out of the `auto` lines, because ifup fails on a name without a stanza. Returns `None` if this file
/// has no such line, since another file may have one.
fn stop_starting(lines: &mut Lines, alias: &str) -> Option<()> {
    let mut is_found = false;
    for line in lines {
        let mut rest = words(line);
        if rest.first().is_some_and(|keyword| starts_interfaces(keyword)) && rest.contains(&alias) {
            is_found = true;
            rest.retain(|word| *word != alias);
            *line = if rest.len() > 1 {
                rest.join(" ") + "\n"
            } else {
                String::new()
            };
        }
    }
    is_found.then_some(())
}
