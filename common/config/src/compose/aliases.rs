//! Limits what the aliases of a YAML file expand to. A few nested ones would otherwise take Compose to gigabytes.

use std::collections::HashMap;

use yaml_rust2::Event;
use yaml_rust2::parser::Parser;

use crate::limits::FILE_BYTES_MAX;

/// Returns true if the aliases stand for more than [`FILE_BYTES_MAX`] of text. Nothing is expanded to find that out.
pub(super) fn expand_too_far(text: &str) -> bool {
    /// Each value takes a separator and a space at least.
    const VALUE_BYTES: usize = 2;
    let mut parser = Parser::new_from_str(text);
    let mut anchor_bytes = HashMap::new();
    // The anchor of each list and mapping that is open, and the expanded size of the text before it.
    let mut open = Vec::new();
    let mut total_bytes = 0;
    let mut added_bytes = 0;
    // Compose reports a mistake in the syntax.
    while let Ok((event, _)) = parser.next_token() {
        match event {
            Event::StreamEnd => break,
            Event::Scalar(value, _, anchor, _) => {
                total_bytes += value.len() + VALUE_BYTES;
                anchor_bytes.insert(anchor, value.len() + VALUE_BYTES);
            }
            Event::SequenceStart(anchor, _) | Event::MappingStart(anchor, _) => {
                open.push((anchor, total_bytes));
                total_bytes += VALUE_BYTES;
            }
            Event::SequenceEnd | Event::MappingEnd => {
                anchor_bytes.extend(open.pop().map(|(anchor, before)| (anchor, total_bytes - before)));
            }
            Event::Alias(anchor) => {
                // An alias inside its own anchor has no size yet. Compose refuses it.
                let bytes = anchor_bytes.get(&anchor).copied().unwrap_or(0);
                total_bytes += bytes;
                added_bytes += bytes;
                if added_bytes > FILE_BYTES_MAX {
                    return true;
                }
            }
            _ => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_settings_pass_and_nested_aliases_do_not() {
        let services = String::from_iter((0..500).map(|number| format!("  s{number}: {{<<: *common}}\n")));
        assert!(!expand_too_far(&format!(
            "x-common: &common {{image: pbx, restart: always}}\nservices:\n{services}"
        )));
        let level = |number: usize| format!("x-{number}: &a{number} [{}]\n", format!("*a{}, ", number - 1).repeat(9));
        let nested = |levels| format!("x-0: &a0 []\n{}", String::from_iter((1..=levels).map(level)));
        assert!(!expand_too_far(&nested(4)));
        assert!(expand_too_far(&nested(7)) && expand_too_far(&nested(100)));
    }
}
