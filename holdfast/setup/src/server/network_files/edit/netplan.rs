//! Edits a netplan file. The text is changed, so that it keeps its comments, and the parser then confirms that the
//! address is the only difference.

use std::net::IpAddr;

use yaml_rust2::{Yaml, YamlLoader};

use super::{Lines, find, without_comment};

fn parse(text: &str) -> Option<Yaml> {
    let [document] = <[Yaml; 1]>::try_from(YamlLoader::load_from_str(text).ok()?).ok()?;
    Some(document)
}

fn children(node: &mut Yaml) -> impl Iterator<Item = &mut Yaml> {
    node.as_mut_hash().into_iter().flat_map(|map| map.values_mut())
}

fn child<'a>(node: &'a mut Yaml, key: &str) -> Option<&'a mut Yaml> {
    node.as_mut_hash()?.get_mut(&Yaml::String(key.to_owned()))
}

/// Returns each list `network.KIND.INTERFACE.addresses`.
fn lists(document: &mut Yaml) -> impl Iterator<Item = &mut Vec<Yaml>> {
    let interfaces = child(document, "network")
        .into_iter()
        .flat_map(children)
        .flat_map(children);
    interfaces.filter_map(|interface| child(interface, "addresses")?.as_mut_vec())
}

/// Returns the address of a list's entry, which is a text or a map from that text to options.
fn address_of(entry: &Yaml) -> Option<IpAddr> {
    let text = entry.as_str().or_else(|| entry.as_hash()?.keys().next()?.as_str())?;
    text.split('/').next()?.parse().ok()
}

/// Returns the static addresses of all interfaces.
pub(in crate::server::network_files) fn addresses(text: &str) -> Vec<IpAddr> {
    let Some(mut document) = parse(text) else {
        return Vec::new();
    };
    lists(&mut document)
        .flat_map(|list| list.iter().filter_map(address_of))
        .collect()
}

pub(super) fn without(lines: Lines, vip: IpAddr) -> Option<Lines> {
    let mut expected = parse(&lines.concat())?;
    for list in lists(&mut expected) {
        list.retain(|entry| address_of(entry) != Some(vip));
    }
    let position = lines.iter().position(|line| find(line, vip).is_some())?;
    let without_item = without_block_item(lines.clone(), position);
    let candidates = [
        without_flow_item(lines, position, vip),
        Some(without_item.clone()),
        with_empty_list(without_item, position),
    ];
    let is_expected = |lines: &Lines| parse(&lines.concat()).as_ref() == Some(&expected);
    candidates.into_iter().flatten().find(is_expected)
}

/// Removes the address from a list in brackets, together with one comma.
fn without_flow_item(mut lines: Lines, position: usize, vip: IpAddr) -> Option<Lines> {
    let line = &lines[position];
    let place = find(line, vip)?;
    let before = line[..place.start].trim_end_matches(['"', '\'']);
    let after = line[place.end..].trim_start_matches(|c: char| c.is_ascii_digit() || "/\"' ".contains(c));
    lines[position] = match after.strip_prefix(',') {
        Some(rest) => format!("{before}{}", rest.trim_start_matches(' ')),
        None => format!("{}{after}", before.trim_end().trim_end_matches(',')),
    };
    Some(lines)
}

/// Removes a line, and the more deeply indented lines that follow it.
fn without_block_item(mut lines: Lines, position: usize) -> Lines {
    let indent = |line: &String| line.len() - line.trim_start_matches(' ').len();
    let own = indent(&lines[position]);
    let options = lines[position + 1..]
        .iter()
        .take_while(|line| indent(line) > own)
        .count();
    lines[position..=position + options].iter_mut().for_each(String::clear);
    lines
}

/// Gives the key above `position` an empty list, because netplan refuses a key without a value.
fn with_empty_list(mut lines: Lines, position: usize) -> Option<Lines> {
    let key = lines[..position]
        .iter()
        .rposition(|line| !without_comment(line).trim().is_empty())?;
    lines[key] = lines[key].replacen(':', ": []", 1);
    Some(lines)
}
