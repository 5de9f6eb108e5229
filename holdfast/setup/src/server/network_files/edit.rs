//! Finds an address in the text of a network file, and takes it out. Nothing here touches a file.
//!
//! A mistake would leave a server without a network after its next boot, so an edit is made only in a form that is
//! fully understood. The *heir* is another address of the VIP's network that the server keeps. If a gateway is tied to
//! the VIP's entry, the heir takes the VIP's place there.

mod ifupdown;
mod keyfile;
mod netplan;
#[cfg(test)]
mod tests;

use std::net::IpAddr;

pub(super) use self::netplan::addresses as netplan_addresses;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Ifupdown,
    Netplan,
    Networkd,
    NetworkManager,
}

/// Returns true if the text assigns the address to an interface. A route, a rule or a list of name servers may also
/// contain the address, and does not count.
pub(super) fn assigns(format: Format, text: &str, address: IpAddr) -> bool {
    text.lines().any(|line| line_assigns(line, address))
        || (format == Format::Netplan && netplan_addresses(text).contains(&address))
}

fn line_assigns(line: &str, address: IpAddr) -> bool {
    let line = without_comment(line).trim().to_ascii_lowercase();
    let words = Vec::from_iter(
        line.split(|c: char| c.is_whitespace() || "=,[]\"'".contains(c))
            .filter(|it| !it.is_empty()),
    );
    let Some(at) = words.iter().position(|word| is_address(word, address)) else {
        return false;
    };
    // The words before the address decide. Where a name server could have the same form, a prefix is required. The
    // tests have an example of each form.
    match words[..at] {
        ["address"] => true,
        ["-"] => words[at].contains('/'),
        [first, ..] if first.starts_with("address") => words[at].contains('/'),
        ["up" | "post-up", _, "a" | "addr" | "address", "add"] => true,
        _ => false,
    }
}

/// Returns the text without `vip`, or `None` if the file is not understood well enough. That includes a file with any
/// other use of the VIP, such as the source of a route, which might fail without the address.
pub(super) fn without(format: Format, text: &str, vip: IpAddr, heir: IpAddr) -> Option<String> {
    let lines = text.split_inclusive('\n').map(str::to_owned).collect();
    let lines = match format {
        Format::Ifupdown => ifupdown::without(lines, vip, heir),
        Format::Netplan => netplan::without(lines, vip),
        Format::Networkd => keyfile::networkd_without(lines, vip),
        Format::NetworkManager => keyfile::network_manager_without(lines, vip, heir),
    }?;
    lines
        .iter()
        .all(|line| find(line, vip).is_none())
        .then(|| lines.concat())
}

/// The lines of a file, each with its line break. A removed line becomes empty, so the others keep their positions.
type Lines = Vec<String>;

fn without_comment(line: &str) -> &str {
    line.split('#').next().unwrap_or_default()
}

/// Returns true if the word is this address, with or without a prefix length.
fn is_address(word: &str, address: IpAddr) -> bool {
    word.split('/').next().and_then(|text| text.parse().ok()) == Some(address)
}

/// Returns where a line has the address outside its comment, without any prefix length.
fn find(line: &str, address: IpAddr) -> Option<std::ops::Range<usize>> {
    let is_separator = |c: char| !c.is_ascii_hexdigit() && !".:".contains(c);
    let mut start = 0;
    for part in without_comment(line).split_inclusive(is_separator) {
        let word = part.trim_end_matches(is_separator);
        if is_address(word, address) {
            return Some(start..start + word.len());
        }
        start += part.len();
    }
    None
}

/// Puts the heir in the VIP's place. The rest of the line stays, including the prefix length.
fn bequeath(line: &mut String, vip: IpAddr, heir: IpAddr) -> Option<()> {
    let place = find(line, vip)?;
    line.replace_range(place, &heir.to_string());
    Some(())
}
