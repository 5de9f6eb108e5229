//! Parses TOML, and continues after a wrong `key = value` line so that one run finds every mistake.

use std::collections::HashMap;
use std::ops::Range;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::limits::NESTING_MAX;
use crate::{key, nesting, text};

/// A file with more wrong lines than this is probably not a configuration.
const WRONG_LINES_MAX: usize = 10;

#[derive(Default)]
pub(crate) struct Parsed {
    /// `None` if parsing could not continue after a mistake.
    pub(crate) table: Option<toml::Table>,
    /// The offset of each key and list element.
    pub(crate) offsets: HashMap<String, usize>,
    pub(crate) mistakes: Vec<Mistake>,
}

pub(crate) struct Mistake {
    pub(crate) offset: usize,
    pub(crate) key: String,
    pub(crate) message: String,
}

pub(crate) fn parse(text: &str) -> Parsed {
    let mut text = text.to_owned();
    let mut mistakes = Vec::new();
    let table = loop {
        // This is checked in each round, because the removal of a wrong line can change the nesting of the others.
        if let Err(error) = nesting::check(&text) {
            mistakes.push(Mistake {
                offset: error.offset,
                key: "syntax".to_owned(),
                message: error.to_string(),
            });
            return Parsed { mistakes, ..locate("") };
        }
        let error = match text.parse::<toml::Table>() {
            Ok(table) => break Some(table),
            Err(error) => error,
        };
        let offset = error.span().map_or(0, |span| span.start).min(text.len());
        let extent = line_around(&text, offset);
        let line = text[extent.clone()].trim_matches([' ', '\t', '\r']);
        let key = assigned_key(&text[..extent.start], line);
        let can_skip = key.is_some() && is_complete(line) && mistakes.len() < WRONG_LINES_MAX;
        mistakes.push(Mistake {
            offset,
            message: explain(error.message(), line, key.is_some()),
            key: key.unwrap_or_else(|| "syntax".to_owned()),
        });
        if !can_skip {
            break None;
        }
        // Overwrite the wrong line with spaces and parse again. The offsets of the other lines stay the same.
        text.replace_range(extent.clone(), &" ".repeat(extent.len()));
    };
    let mut parsed = Parsed { table, ..locate(&text) };
    parsed.mistakes.splice(..0, mistakes);
    parsed
}

fn line_around(text: &str, offset: usize) -> Range<usize> {
    let (before, after) = text.as_bytes().split_at(offset);
    let start = before.iter().rposition(|&byte| byte == b'\n').map_or(0, |at| at + 1);
    start..offset + after.iter().position(|&byte| byte == b'\n').unwrap_or(after.len())
}

/// Returns the full key that `line` assigns, if the text before it is valid and the line has the form `name = …`.
fn assigned_key(before: &str, line: &str) -> Option<String> {
    // To learn which table the line is in, put a marker key in its place and see where the parser finds that.
    const MARKER: &str = "-marker-";
    let name = line.split_once('=')?.0.trim();
    let marked = format!("{before}{MARKER} = 0");
    let mut keys = locate(&marked).offsets.into_keys();
    let parent = keys.find_map(|key| key.strip_suffix(MARKER).map(str::to_owned))?;
    key::is_bare(name).then(|| format!("{parent}{name}"))
}

/// Returns false if the value may continue on the next line.
fn is_complete(line: &str) -> bool {
    let count = |marks: [char; 2]| line.matches(marks).count();
    count(['[', '{']) == count([']', '}']) && !line.contains("\"\"\"") && !line.contains("'''")
}

/// Builds the message for a syntax error, with advice for the most likely cause.
fn explain(parser_message: &str, line: &str, is_assignment: bool) -> String {
    let got = crate::document::shorten(line);
    let expected = if parser_message.contains("recurs") {
        format!("at most {NESTING_MAX} levels of nesting, which is the limit")
    } else if parser_message.contains("duplicate") {
        "each key and each [table] only once; this one is a duplicate".to_owned()
    } else if line.contains(['“', '”', '„', '‘', '’']) {
        "straight quotes, as in name = \"pbx\", and no typographic ones".to_owned()
    } else if line.contains(char::REPLACEMENT_CHARACTER) && !line.contains('#') {
        return text::UNDECODABLE.to_owned();
    } else if let Some(odd) = line.chars().find(|c| is_invisible(*c)) {
        format!(
            "only spaces and tabs, not the invisible character U+{:04X}",
            u32::from(odd)
        )
    } else if parser_message.contains("escape") {
        "a backslash to be doubled inside \"double quotes\", as in \"a\\\\b\"".to_owned()
    } else if is_assignment {
        "one TOML value after `=`, such as 3000, true, \"3s\" or [\"a\", \"b\"], with text in \"double quotes\""
            .to_owned()
    } else if line.starts_with('[') {
        "a TOML [table] header, such as [timers] or [[unit]]".to_owned()
    } else {
        format!("valid TOML, which has [table] headers, key = value lines and # comments ({parser_message})")
    };
    format!("expected {expected}; got `{got}`")
}

fn is_invisible(c: char) -> bool {
    !matches!(c, ' ' | '\t') && (c.is_whitespace() || c.is_control() || matches!(c, '\u{200b}' | '\u{feff}'))
}

/// Finds the positions of the keys and of undecodable values. The result is empty if the text is not valid TOML.
fn locate(text: &str) -> Parsed {
    let mut parsed = Parsed::default();
    if let Ok(root) = DeTable::parse(text) {
        locate_entries("", root.get_ref(), &mut parsed);
    }
    parsed
}

fn locate_entries(parent: &str, table: &DeTable<'_>, parsed: &mut Parsed) {
    for (name, value) in table {
        locate_value(key::join(parent, name.get_ref()), name.span().start, value, parsed);
    }
}

fn locate_value(key: String, offset: usize, value: &Spanned<DeValue<'_>>, parsed: &mut Parsed) {
    // Each key contains a copy of its parent's name, so a very long name could use gigabytes of memory. No valid table
    // has a name above this limit.
    const PARENT_BYTES_MAX: usize = 100;
    // Undecodable bytes are harmless in a comment. In a path or a command they would name the wrong file.
    let string = value.get_ref().as_str().unwrap_or("");
    if key.contains(char::REPLACEMENT_CHARACTER) || string.contains(char::REPLACEMENT_CHARACTER) {
        parsed.mistakes.push(Mistake {
            offset,
            key: key.clone(),
            message: text::UNDECODABLE.to_owned(),
        });
    }
    match value.get_ref() {
        _ if key.len() > PARENT_BYTES_MAX => {}
        DeValue::Table(table) => locate_entries(&key, table, parsed),
        DeValue::Array(array) => {
            for (index, value) in array.iter().enumerate() {
                locate_value(format!("{key}[{index}]"), value.span().start, value, parsed);
            }
        }
        _ => {}
    }
    parsed.offsets.insert(key, offset);
}
