//! Limits the nesting of a TOML text before a parser builds its tables.
//!
//! The parsers limit inline tables and dotted keys separately. Together those can nest thousands of levels, which
//! overflows the stack.

use toml_parser::Source;
use toml_parser::parser::{Event, EventKind, RecursionGuard, parse_document};

use crate::limits::NESTING_MAX;

#[derive(Debug, thiserror::Error)]
#[error("expected at most {NESTING_MAX} levels of nesting, which is the limit; line {line} has more")]
pub struct TooNested {
    line: usize,
    pub(crate) offset: usize,
}

/// Fails if headers, dotted keys, inline tables and lists together nest too deeply. Other mistakes are ignored.
pub fn check(text: &str) -> Result<(), TooNested> {
    let tokens = Source::new(text).lex().into_vec();
    let mut events = Vec::<Event>::new();
    parse_document(
        &tokens,
        &mut RecursionGuard::new(&mut events, NESTING_MAX as u32),
        &mut (),
    );

    let mut depth = 0;
    let mut header_depth = 0;
    // The depth just inside each inline table and list that is open.
    let mut open = Vec::new();
    for event in events {
        match event.kind() {
            EventKind::StdTableOpen | EventKind::ArrayTableOpen => depth = 1,
            EventKind::StdTableClose | EventKind::ArrayTableClose => header_depth = depth,
            EventKind::KeySep => depth += 1,
            EventKind::InlineTableOpen | EventKind::ArrayOpen => {
                depth += 1;
                open.push(depth);
            }
            EventKind::InlineTableClose | EventKind::ArrayClose => drop(open.pop()),
            EventKind::ValueSep => depth = open.last().copied().unwrap_or(depth),
            EventKind::Newline if open.is_empty() => depth = header_depth,
            _ => {}
        }
        if depth > NESTING_MAX {
            let offset = event.span().start();
            let line = text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1;
            return Err(TooNested { line, offset });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_kinds_of_nesting_count_together_and_neighbours_do_not() {
        let nested = |lists: usize| {
            let dots = "a.".repeat(20);
            let (begin, end) = ("[".repeat(lists), "]".repeat(lists));
            format!("[{dots}a]\n{dots}a = {{\n{dots}a = {begin}1.5{end}}}\n")
        };
        assert!(check(&nested(18)).is_ok());
        assert_eq!(check(&nested(19)).unwrap_err().line, 3);
        assert!(check(&nested(18).repeat(100)).is_ok());
        assert!(check(&format!("a = [{}]", "{b.c = [1], d.e = '{{..'},".repeat(1000))).is_ok());
    }
}
