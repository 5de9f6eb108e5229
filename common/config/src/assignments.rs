//! Reads the lines `NAME=VALUE` of environment files, systemd units, crontabs and INI files. Nothing is expanded or
//! unescaped.

/// Returns the name and the value of a line, with the value's quotes. A comment has none, and `export` is skipped.
pub fn split(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.trim_ascii().trim_start_matches("export ").split_once('=')?;
    (!name.starts_with(['#', ';'])).then(|| (name.trim_ascii(), value.trim_ascii()))
}

pub fn unquote(value: &str) -> &str {
    value.trim_matches(['"', '\''])
}

/// Returns the name and the unquoted value of a line such as `NAME = "value"`, if a variable can have that name.
pub fn variable(line: &str) -> Option<(&str, &str)> {
    let (name, value) = split(line)?;
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    is_name.then(|| (name, unquote(value)))
}

/// Returns the unquoted values that a text assigns to this name, in their order. In most files the last one counts.
pub fn values<'a>(text: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    let all = text.lines().filter_map(variable);
    all.filter(move |(found, _)| *found == name).map(|(_, value)| value)
}

/// Returns the section, the name and the value of each line of an INI file. Above the first header, the section is empty.
pub fn in_sections(text: &str) -> impl Iterator<Item = (&str, &str, &str)> {
    let mut section = "";
    text.lines().filter_map(move |line| {
        if let Some(header) = line.trim_ascii_start().strip_prefix('[') {
            section = header.split(']').next()?.trim_ascii();
            return None;
        }
        split(line).map(|(name, value)| (section, name, value))
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_notations_of_all_kinds_of_files_are_read() {
        let text = "A=1\r\n #A=2\n;A=3\n export A='4=4'\n[one] # A=5\nA = \"6\"\nAB=7\n* * * * * A=8";
        assert_eq!(Vec::from_iter(super::values(text, "A")), ["1", "4=4", "6"]);
        assert_eq!(super::in_sections(text).nth(2), Some(("one", "A", "\"6\"")));
        assert_eq!(text.lines().filter_map(super::variable).count(), 4);
    }
}
