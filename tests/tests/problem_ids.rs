//! Checks that no problem id is added without a test that asserts it or waits for it. The check reads the sources, so
//! it cannot tell whether a test provokes the real cause.
//!
//! The status crate's `recorded.txt` does not count. Its test injects a notice for every id in the catalog, so it
//! covers an id that nothing ever raises.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use crate::layers::workspace_sources;

/// Returns the test code of a file.
fn test_code(file: &Path) -> String {
    let text = fs::read_to_string(file).unwrap();
    let is_in = |directory: &str| file.iter().any(|part| part == directory);
    if (is_in("tests") && !is_in("src")) || file.to_string_lossy().ends_with("tests.rs") {
        return text;
    }
    let start = text.find("#[cfg(test)]\nmod tests {").unwrap_or(text.len());
    text[start..].to_owned()
}

/// Returns true if the function or macro asserts or waits for its argument at this position. The message of an
/// assertion is no such argument. A helper that fails unless a problem is reported belongs in this list, unless its
/// name begins with `assert_`.
fn checks_argument(callee: &str, position: usize) -> bool {
    match callee {
        "assert!" => position == 0,
        "assert_eq!" => position < 2,
        "gives" | "shows" | "steady_problem" | "wait_finding" | "wait_problem" | "wait_problems" | "wait_status" => {
            position == 1
        }
        "until" | "wait_output" => position == 2,
        _ => callee.starts_with("assert_") && !callee.ends_with('!'),
    }
}

fn is_in_name(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Returns the length of the string or character literal with which the code begins.
fn quoted_len(code: &str) -> usize {
    let bytes = code.as_bytes();
    let mut end = 1;
    while bytes[end] != bytes[0] {
        end += if bytes[end] == b'\\' { 2 } else { 1 };
    }
    end + 1
}

/// Returns the length of the first token: a comment, a literal, a name with the `!` of a macro, or one character.
fn token_len(code: &str) -> usize {
    let first = code.chars().next().unwrap();
    let name_len = code.find(|character| !is_in_name(character)).unwrap_or(code.len());
    let (name, rest) = code.split_at(name_len);
    let after_hashes = rest.trim_start_matches('#');
    // A lifetime also begins with an apostrophe.
    let is_character = first == '\'' && (code.starts_with("'\\") || code.chars().nth(2) == Some('\''));
    if code.starts_with("//") {
        code.find('\n').unwrap_or(code.len())
    } else if first == '"' || is_character {
        quoted_len(code)
    } else if matches!(name, "r" | "br") && after_hashes.starts_with('"') {
        let hashes = &rest[..rest.len() - after_hashes.len()];
        let (_, after_literal) = after_hashes[1..].split_once(&format!("\"{hashes}")).unwrap();
        code.len() - after_literal.len()
    } else if name.is_empty() {
        first.len_utf8()
    } else {
        name_len + usize::from(rest.starts_with('!'))
    }
}

/// An open bracket in the code.
#[derive(Default)]
struct Bracket<'a> {
    /// The token before the bracket.
    callee: &'a str,
    /// The position of the current argument, from 0.
    position: usize,
    /// True after a `!` or `!=` in the current operand.
    is_negated: bool,
}

/// Returns true if a token inside these brackets is asserted or awaited. A negation does not count, because a test for
/// the absence of a problem also passes if nothing ever raises it.
fn is_checked(brackets: &[Bracket<'_>]) -> bool {
    let innermost_first = brackets.iter().rev();
    innermost_first
        .take_while(|bracket| !bracket.is_negated)
        .any(|bracket| checks_argument(bracket.callee, bracket.position))
}

/// Returns the tokens that the code asserts or waits for.
fn checked_tokens(mut code: &str) -> BTreeSet<&str> {
    let mut checked = BTreeSet::new();
    let mut brackets = vec![Bracket::default()];
    let mut previous = "";
    while !code.is_empty() {
        let (token, rest) = code.split_at(token_len(code));
        let innermost = brackets.last_mut().unwrap();
        match token {
            "(" | "[" | "{" => brackets.push(Bracket {
                callee: previous,
                ..Bracket::default()
            }),
            ")" | "]" | "}" => brackets.truncate(brackets.len() - 1),
            "," => {
                innermost.position += 1;
                innermost.is_negated = false;
            }
            "!" => innermost.is_negated = true,
            "&" | "|" if previous == token => innermost.is_negated = false,
            _ if !token.starts_with("//") && is_checked(&brackets) => {
                checked.insert(token);
            }
            _ => {}
        }
        previous = token;
        code = rest.trim_start();
    }
    checked
}

/// Returns true if one of the tokens is the id as a whole string, a string with `[id]`, or the variant of `Kind`.
fn has_id(tokens: &BTreeSet<&str>, id: &str) -> bool {
    let literal = format!("\"{id}\"");
    let variant = String::from_iter(id.split('-').map(|word| word[..1].to_uppercase() + &word[1..]));
    let in_status = format!("[{id}]");
    tokens
        .iter()
        .any(|token| *token == literal || *token == variant || token.contains(&in_status))
}

#[test]
fn every_problem_id_is_asserted_by_a_test() {
    let mut files = workspace_sources();
    files.retain(|file| !file.ends_with("problem_ids.rs") && !file.starts_with("../common/health/src/catalog"));
    let sources: Vec<String> = files.iter().map(|file| test_code(file)).collect();
    let tokens: BTreeSet<&str> = sources.iter().flat_map(|code| checked_tokens(code)).collect();

    let catalog = fs::read_to_string("../common/health/src/catalog/rows.rs").unwrap();
    let headings = catalog.lines().filter(|line| line.ends_with(" {"));
    let mut ids: Vec<&str> = headings.filter_map(|line| line.split('"').nth(1)).collect();
    assert_eq!(ids.len(), catalog.matches(" advice: ").count());
    ids.retain(|id| !has_id(&tokens, id));
    assert_eq!(
        ids, [""; 0],
        "provoke each cause in a test, and pass the id or its `Kind` to a call that `checks_argument` lists"
    );
}

#[test]
fn an_id_counts_only_where_it_is_asserted_or_awaited() {
    for code in [
        r#"wait_problem(&node, "disk-full", &[]);"#,
        r#"assert_eq!(problem["id"], "disk-full");"#,
        r#"assert!(!is_ok && status.contains("! [disk-full] n1"));"#,
        r#"assert!(second != 30 || world.reports("disk-full"));"#,
        r"assert!(!scene.gives(Health::Degraded, &[Kind::DiskFull.id()]).needs_action);",
        r#"assert_shunned(&lab, &standby, "disk-full", "");"#,
        r##"assert!(has::<'a>(')', '"', '\'', "\")", r#"")"#, "disk-full"));"##,
    ] {
        assert!(has_id(&checked_tokens(code), "disk-full"), "{code}");
    }
    for code in [
        r#"assert!(text.contains("a disk-full error"));"#,
        r#"assert!(is_ok, "disk-full");"#,
        r#"assert_eq!(code, 1, "[disk-full]");"#,
        r#"assert!(is_ok); let directory = root.join("disk-full");"#,
        r"scene.notices.push(alarm(Kind::DiskFull.id()));",
        r"assert_eq!(limit, Kind::DiskFullSoon);",
        r#"wait_problem(&node, "disk-slow", &["disk-full"]);"#,
        r#"wait_logged(&node, "holdfast", &["disk-full"]);"#,
        r#"assert!(!status.contains("[disk-full]"));"#,
        r#"assert!(problem.id != "disk-full");"#,
        r#"assert_ne!(problem.id, "disk-full");"#,
        r#"// wait_problem(&node, "disk-full", &[]);"#,
        "assert!(is_ok // [disk-full]\n);",
    ] {
        assert!(!has_id(&checked_tokens(code), "disk-full"), "{code}");
    }
}
