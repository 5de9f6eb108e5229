//! Splits a shell's code into words, and expands them as far as their text allows. Nothing here touches a file.

use std::collections::BTreeMap;

/// Stands in a word for a value that only running the job would tell.
pub(super) const UNKNOWN: &str = "$";
/// A longer word counts as unknown. This also limits the nesting.
const WORD_BYTES_MAX: usize = 2048;

pub(super) type Variables = BTreeMap<String, String>;

/// Returns the commands of a line, each as its words without quotes. A `$(...)` stays in its word, and the file of a
/// redirection begins with `>`.
pub(super) fn commands(line: &str) -> Vec<Vec<String>> {
    let mut all = Vec::new();
    let mut command = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    let mut open_substitutions = 0;
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match character {
            '`' if open_substitutions == 0 => {
                let code = String::from_iter(characters.by_ref().take_while(|it| *it != '`'));
                word.extend(["$(", code.as_str(), ")"]);
            }
            '(' if open_substitutions > 0 || word.ends_with('$') => {
                open_substitutions += 1;
                word.push(character);
            }
            _ if open_substitutions > 0 => {
                open_substitutions -= usize::from(character == ')');
                word.push(character);
            }
            '\\' => word.extend(characters.next()),
            '"' | '\'' if quote.is_none() => quote = Some(character),
            _ if quote == Some(character) => quote = None,
            _ if quote.is_some() => word.push(character),
            '#' if word.is_empty() => break,
            ' ' | '\t' | '&' | '<' | '>' if word == ">" => {}
            // The digit names a descriptor.
            '<' | '>' if ["", "1", "2"].contains(&word.as_str()) => word = ">".to_owned(),
            '<' | '>' => command.push(std::mem::replace(&mut word, ">".to_owned())),
            ' ' | '\t' => command.push(std::mem::take(&mut word)),
            ';' | '&' | '|' | '(' | ')' => {
                command.push(std::mem::take(&mut word));
                all.push(std::mem::take(&mut command));
            }
            _ => word.push(character),
        }
    }
    command.push(word);
    all.push(command);
    for command in &mut all {
        command.retain(|word| !word.is_empty());
    }
    all.retain(|command| !command.is_empty());
    all
}

/// Returns a word with the values of its variables, and adds the code of each `$(...)` to `inner`.
pub(super) fn expand(word: &str, variables: &Variables, inner: &mut Vec<String>) -> String {
    let mut text = String::new();
    let mut rest = word;
    while let Some((before, after)) = rest.split_once('$') {
        if word.len() > WORD_BYTES_MAX || text.len() > WORD_BYTES_MAX {
            return UNKNOWN.to_owned();
        }
        let (term, tail) = match after.chars().next() {
            Some('(') => enclosed(after, '(', ')'),
            Some('{') => enclosed(after, '{', '}'),
            _ => split_name(after),
        };
        let value = if after.starts_with('(') {
            // Two parentheses begin a calculation.
            inner.extend((!term.starts_with('(')).then(|| term.to_owned()));
            output(term, variables)
        } else {
            parameter(term, variables)
        };
        text.extend([before, value.as_deref().unwrap_or(UNKNOWN)]);
        rest = tail;
    }
    text + rest
}

/// Splits a text that begins with `open` into what the pair encloses, and what follows it.
fn enclosed(text: &str, open: char, close: char) -> (&str, &str) {
    let mut depth = 0;
    let end = text.find(|character| {
        depth += i32::from(character == open) - i32::from(character == close);
        depth == 0
    });
    end.map_or((&text[1..], ""), |end| (&text[1..end], &text[end + 1..]))
}

fn split_name(text: &str) -> (&str, &str) {
    if text.starts_with(['@', '*', '?']) {
        return text.split_at(1);
    }
    let end = text.find(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    text.split_at(end.unwrap_or(text.len()))
}

fn parameter(term: &str, variables: &Variables) -> Option<String> {
    let (name, operation) = split_name(term);
    let value = variables.get(name).cloned();
    match operation.trim_start_matches(':').split_at_checked(1) {
        None if operation.is_empty() => value,
        Some(("-" | "=", default)) => value.or_else(|| Some(expand(default, variables, &mut Vec::new()))),
        Some(("?", _) | ("%", "/") | ("[", "0]")) => value,
        Some(("%", "/*")) => directory_of(&value?),
        _ => None,
    }
}

/// Returns what the commands print with which scripts find their own directory or a program.
fn output(code: &str, variables: &Variables) -> Option<String> {
    let command = commands(code).into_iter().next()?;
    let last = command.iter().rfind(|word| !word.starts_with('>'))?;
    let last = expand(last, variables, &mut Vec::new());
    match command[0].as_str() {
        "dirname" => directory_of(&last),
        "cd" | "readlink" | "realpath" | "which" => Some(last),
        _ => None,
    }
}

fn directory_of(path: &str) -> Option<String> {
    path.rsplit_once('/').map(|(directory, _)| directory.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_split_as_a_shell_splits_it() {
        let found = commands(r#"a "b; c"\ d 2>&1 >> log|(e `f; g`/h)&& i $(j "$(k)" | l) # m"#);
        let expected: [&[&str]; 3] = [
            &["a", "b; c d", ">1", ">log"],
            &["e", "$(f; g)/h"],
            &["i", r#"$(j "$(k)" | l)"#],
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn a_word_keeps_a_mark_for_each_value_that_is_unknown() {
        let variables = [("A", "/a"), ("0", "/opt/job")].map(|(name, value)| (name.to_owned(), value.to_owned()));
        let variables = Variables::from(variables);
        for (word, expected) in [
            ("$A/${A}x$B", "/a//ax$"),
            ("${B:-$A/b}${A:?}${A#/}", "/a/b/a$"),
            (r#"$(dirname "$(realpath "$0")")/x"#, "/opt/x"),
            ("${0%/*}/$(date +%F)$((1 + 1))", "/opt/$$"),
            ("${\u{e9}$(", "$"),
            (&"$(dirname ".repeat(9999), "$"),
        ] {
            assert_eq!(expand(word, &variables, &mut Vec::new()), expected, "{word}");
        }
    }
}
