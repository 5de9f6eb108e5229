//! The manual and the messages: the command reference is current, links work, and the vocabulary is the glossary's.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::path::{Path, PathBuf};

use clap::Parser as _;
use holdfast::generate;
use proc_macro2::{Delimiter, TokenStream, TokenTree};
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

const PRODUCT: [&str; 16] = [
    "common/config",
    "common/health",
    "common/system",
    "fuse-mount",
    "holdfast/backup",
    "holdfast/cli",
    "holdfast/cluster",
    "holdfast/daemon",
    "holdfast/monitoring",
    "holdfast/recordings",
    "holdfast/setup",
    "replicator",
    "storage",
    "vip-agent",
    "vip-agent/calls",
    "vip-agent/core",
];

/// Words that have a more usual synonym in every sense, each with that synonym.
const WITHDRAWN: &[(&[&str], &str)] = &[
    (
        &[
            "mend",
            "mends",
            "mended",
            "mending",
            "put right",
            "puts right",
            "healer",
        ],
        "repair",
    ),
    (&["rot", "rots", "rotten", "rotted"], "corruption"),
    (&["majority"], "quorum"),
    (&["unwell"], "unhealthy"),
    (
        &[
            "stop in order",
            "stops in order",
            "stopped in order",
            "stopping in order",
        ],
        "gracefully",
    ),
    (&["by itself", "by themselves"], "automatically"),
    (&["the role moves"], "failover or switchover"),
    (&["forgetful"], "after an unclean shutdown"),
    (&["odd one out"], "divergent replica"),
    (&["greeting", "greetings"], "handshake"),
    (&["reign", "reigns"], "role epoch"),
    (&["reckoning"], "verification"),
    (&["deliberate bug", "deliberate bugs"], "mutation"),
    (&["folder", "folders"], "directory"),
    (&["is said"], "is reported"),
    (&["the runbook"], "the name of a page"),
];

/// The code's words for a problem. They may appear in the internals, but not where a user reads them.
const INTERNAL_WORDS: [&str; 4] = ["alarm", "alarms", "a finding", "findings"];

const MANUAL_WORDS_MAX: usize = 31_600;
/// The pages that do not count against `MANUAL_WORDS_MAX`.
const REFERENCES: [&str; 5] = ["cli.md", "configuration.md", "problems.md", "releases.md", "status.md"];

fn root() -> PathBuf {
    fs::canonicalize("../..").unwrap()
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn files_below(directory: &Path, extensions: &[&str]) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(files_below(&path, extensions));
        } else if extensions
            .iter()
            .any(|wanted| path.extension() == Some(wanted.as_ref()))
        {
            files.push(path);
        }
    }
    files
}

fn pages() -> Vec<PathBuf> {
    [
        vec![root().join("README.md"), root().join("CONTRIBUTING.md")],
        files_below(&root().join("docs"), &["md"]),
    ]
    .concat()
}

/// Returns the README and the pages directly in `docs/`, which are written for administrators.
fn user_pages() -> Vec<PathBuf> {
    let mut pages = pages();
    pages.retain(|page| page.parent() == Some(&root().join("docs")) || *page == root().join("README.md"));
    pages
}

fn parse(markdown: &str) -> Parser<'_> {
    Parser::new_ext(markdown, Options::ENABLE_TABLES)
}

fn headings(markdown: &str) -> Vec<String> {
    let (mut headings, mut current) = (Vec::new(), None);
    for event in parse(markdown) {
        match (event, &mut current) {
            (Event::Start(Tag::Heading { .. }), _) => current = Some(String::new()),
            (Event::Text(text) | Event::Code(text), Some(heading)) => heading.push_str(&text),
            (Event::End(TagEnd::Heading(_)), _) => headings.extend(current.take()),
            _ => {}
        }
    }
    headings
}

/// Returns the anchors that GitHub gives to the headings of a page.
fn anchors(markdown: &str) -> HashSet<String> {
    let mut anchors = HashSet::new();
    for heading in headings(markdown) {
        let mut slug = heading.to_lowercase().replace(' ', "-");
        slug.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
        let (mut anchor, mut repeats) = (slug.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{slug}-{repeats}");
        }
    }
    anchors
}

/// `link` is relative to `page`.
fn is_broken(page: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() {
        page.to_owned()
    } else {
        page.with_file_name(file)
    };
    !link.contains("://") && (!target.exists() || !anchor.is_empty() && !anchors(&read(&target)).contains(anchor))
}

/// Returns the rows of all tables. Each row maps the title of a column to the code spans in its cell.
fn table_rows(markdown: &str) -> Vec<HashMap<&str, Vec<&str>>> {
    let mut rows = Vec::new();
    for table in markdown.split("\n\n").filter(|block| block.starts_with('|')) {
        let mut lines = table.lines();
        let titles: Vec<_> = lines.next().unwrap().split('|').map(str::trim).collect();
        // The second line only separates the titles from the rows.
        for line in lines.skip(1) {
            let spans = line.split('|').map(|cell| cell.split('`').skip(1).step_by(2).collect());
            rows.push(titles.iter().copied().zip(spans).collect());
        }
    }
    rows
}

/// Returns true if formatted Rust code defines this `function` or `Type::method` at its top level.
fn defines(code: &str, path: &str) -> bool {
    let (owner, name) = match path.split_once("::") {
        Some((owner, name)) => (Some(owner), name),
        None => (None, path),
    };
    let mut enclosing_impl = None;
    for line in code.lines() {
        if line.starts_with("impl") {
            enclosing_impl = Some(line);
        } else if line == "}" {
            enclosing_impl = None;
        }
        let is_signature = line.contains(&format!("fn {name}(")) || line.contains(&format!("fn {name}<"));
        let is_in_scope = match owner {
            Some(owner) => enclosing_impl.is_some_and(|header| header.split([' ', '<']).any(|word| word == owner)),
            None => !line.starts_with(' '),
        };
        if is_signature && is_in_scope {
            return true;
        }
    }
    false
}

/// Collects the string literals of Rust code, except for doc comments, lint reasons, `expect` texts and test modules.
fn collect_literals(tokens: TokenStream, literals: &mut Vec<String>) {
    let (mut in_test_item, mut previous) = (false, String::new());
    for token in tokens {
        match &token {
            TokenTree::Group(group) if group.delimiter() == Delimiter::Bracket && matches!(&*previous, "#" | "!") => {
                let attribute = group.stream().to_string().replace(' ', "");
                in_test_item |= attribute == "cfg(test)";
                if !attribute.starts_with("doc=") && !attribute.starts_with("expect(") {
                    collect_literals(group.stream(), literals);
                }
            }
            TokenTree::Group(group) if in_test_item => in_test_item = group.delimiter() != Delimiter::Brace,
            TokenTree::Group(group) if previous != "expect" => collect_literals(group.stream(), literals),
            TokenTree::Punct(punct) if punct.as_char() == ';' => in_test_item = false,
            TokenTree::Literal(literal) if !in_test_item => literals.push(literal.to_string()),
            _ => {}
        }
        previous = if matches!(token, TokenTree::Group(_)) {
            String::new()
        } else {
            token.to_string()
        };
    }
}

/// Returns each message of the product with its file. A literal without a space is an identifier, not a message.
fn messages() -> Vec<(PathBuf, String)> {
    let mut messages = Vec::new();
    for path in PRODUCT
        .iter()
        .flat_map(|name| files_below(&root().join(name).join("src"), &["rs"]))
    {
        let name = path.strip_prefix(root()).unwrap().to_str().unwrap();
        if ["/fuzzing", "/tests", "/disk/sim"]
            .iter()
            .any(|part| name.contains(part))
        {
            continue;
        }
        let mut literals = Vec::new();
        collect_literals(read(&path).parse().unwrap(), &mut literals);
        for literal in literals.into_iter().filter(|literal| literal.contains(' ')) {
            let joined: String = literal.split("\\\n").map(str::trim_start).collect();
            messages.push((path.clone(), joined.replace("\\n", " ").replace("\\\"", "\"")));
        }
    }
    assert!(messages.len() > 500, "the scan found only {} messages", messages.len());
    messages
}

/// Returns the words of a text in lower case, each between two spaces. It leaves out released identifiers: names in
/// `code`, `{placeholders}`, "keys", snake_case and paths.
fn prose(text: &str) -> String {
    let mut prose = String::new();
    for token in text.split_whitespace() {
        let bare = token.trim_matches(['(', ')', ',', '.', ':', ';']);
        let is_quoted = |mark| bare.starts_with(mark) && bare.ends_with(mark);
        if is_quoted('`') || is_quoted('"') || bare.contains(['_', '/']) || bare.contains(".md") {
            prose.push_str(" X");
            continue;
        }
        let outside_braces = token.split(['{', '}']).step_by(2);
        for word in outside_braces.flat_map(|part| part.split(|c: char| !c.is_alphabetic())) {
            if !word.is_empty() {
                prose += &format!(" {}", word.to_lowercase());
            }
        }
    }
    prose + " "
}

fn withdrawn_words(text: &str) -> Vec<String> {
    let prose = prose(text);
    let mut found = Vec::new();
    for (words, synonym) in WITHDRAWN {
        let used = words.iter().filter(|word| prose.contains(&format!(" {word} ")));
        found.extend(used.map(|word| format!("\"{word}\" (write \"{synonym}\")")));
    }
    found
}

#[track_caller]
fn assert_none(findings: &[String]) {
    assert!(findings.is_empty(), "\n{}\n", findings.join("\n"));
}

#[test]
fn the_command_reference_is_current() {
    let is_current = read(&root().join("docs/cli.md")) == generate::reference();
    assert!(is_current, "docs/cli.md is out of date; run `make docs`");
}

/// Splits a line at the spaces outside quotes.
fn shell_words(line: &str) -> impl Iterator<Item = &str> {
    line.split(['"', '\'']).enumerate().flat_map(|(index, part)| {
        let is_quoted = index % 2 == 1;
        part.split(move |c: char| !is_quoted && c.is_whitespace())
            .filter(|word| !word.is_empty())
    })
}

#[test]
fn every_command_has_an_example_that_parses_and_every_argument_a_description() {
    let mut findings = Vec::new();
    for (name, mut command) in generate::commands() {
        let help = command.render_long_help().to_string();
        let examples = help.split_once("\nExample").map_or("", |(_, examples)| examples);
        if !examples.contains(&name) {
            findings.push(format!("{name}: the help has no example"));
        }
        for line in examples.replace("\\\n", "").lines().map(str::trim) {
            // What follows a comment sign, a redirection or a pipe is for the shell.
            let words = shell_words(line).take_while(|word| !word.starts_with(['#', '>', '<', '|', '&']));
            if line.starts_with("holdfast ")
                && let Err(error) = holdfast::command::Arguments::try_parse_from(words)
                && error.use_stderr()
            {
                findings.push(format!("{name}: the example `{line}` fails: {error}"));
            }
        }
        let undescribed = command.get_arguments().filter(|arg| arg.get_help().is_none());
        findings.extend(undescribed.map(|arg| format!("{name}: {arg} has no description")));
    }
    assert_none(&findings);
}

#[test]
fn commands_that_interrupt_calls_say_so() {
    let mut commands = generate::commands();
    let mut findings = Vec::new();
    for name in [
        "switchover",
        "pbx stop",
        "pbx restart",
        "node drain",
        "serve",
        "import",
        "export",
    ] {
        let (_, command) = commands
            .iter_mut()
            .find(|(full, _)| *full == format!("holdfast {name}"))
            .unwrap();
        if !command.render_long_help().to_string().to_lowercase().contains("calls") {
            findings.push(format!("holdfast {name}: the help does not mention calls"));
        }
    }
    assert_none(&findings);
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    let mut findings = Vec::new();
    for page in pages() {
        for event in parse(&read(&page)) {
            if let Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) = event
                && is_broken(&page, &dest_url)
            {
                findings.push(format!("{}: broken link to {dest_url}", page.display()));
            }
        }
    }
    assert_none(&findings);
}

#[test]
fn every_page_and_section_that_a_message_cites_exists() {
    let mut findings = Vec::new();
    for (path, message) in messages() {
        for (at, _) in message.match_indices("docs/") {
            let end = message[at..].find(|c: char| !c.is_alphanumeric() && !"/.#-_{".contains(c));
            let link = message[at..][..end.unwrap()].trim_end_matches('.');
            if link.contains('{') || link == "docs/PAGE.md" {
                continue;
            }
            let section = message[..at]
                .strip_suffix("\" in ")
                .and_then(|before| before.rsplit('"').next());
            let is_missing = |section| {
                !headings(&read(&root().join(link)))
                    .iter()
                    .any(|heading| heading == section)
            };
            if is_broken(&root().join("README.md"), link) || section.is_some_and(is_missing) {
                findings.push(format!("{}: {message}", path.display()));
            }
        }
    }
    assert_none(&findings);
}

#[test]
fn every_page_and_section_that_a_released_message_cites_exists() {
    let links = include_str!("released-links.txt").lines();
    let broken: Vec<String> = links
        .filter(|link| !link.starts_with('#') && is_broken(&root().join("README.md"), link))
        .map(|link| format!("{link} does not exist; keep that heading, with a link to where its text is"))
        .collect();
    assert_none(&broken);
}

#[test]
fn the_users_manual_stays_within_its_limit() {
    let is_reference = |page: &PathBuf| REFERENCES.iter().any(|name| page.ends_with(name));
    let words: usize = user_pages()
        .iter()
        .filter(|page| !is_reference(page))
        .map(|page| read(page).split_whitespace().count())
        .sum();
    assert!(
        words <= MANUAL_WORDS_MAX,
        "the user's manual has {words} words, and may have {MANUAL_WORDS_MAX}; see \"Edit the manual\" in CONTRIBUTING.md"
    );
}

#[test]
fn users_read_of_problems_and_not_of_alarms() {
    let pages = user_pages().into_iter().map(|page| (page.clone(), read(&page)));
    let mut findings = Vec::new();
    for (path, text) in pages.chain(messages()) {
        let prose = prose(&text);
        let used = INTERNAL_WORDS
            .iter()
            .filter(|word| prose.contains(&format!(" {word} ")));
        findings.extend(used.map(|word| format!("{}: \"{word}\" (write \"problem\")", path.display())));
    }
    assert_none(&findings);
}

#[test]
fn every_file_and_function_in_the_reading_order_exists() {
    let page = read(&root().join("docs/internals/architecture.md"));
    let (_, from_section) = page.split_once("\n## Reading order\n").unwrap();
    let rows = table_rows(from_section.split("\n## ").next().unwrap());
    assert!(rows.len() > 100, "the scan found only {} rows", rows.len());
    let mut findings = Vec::new();
    for row in rows {
        let directory = row.get("Directory").map_or("", |spans| spans[0]);
        let files = row.get("File").unwrap_or_else(|| &row["Files"]);
        assert!(!files.is_empty(), "this row names no file: {row:?}");
        for file in files {
            let Ok(code) = fs::read_to_string(root().join(directory).join(file)) else {
                findings.push(format!("{directory}{file} does not exist"));
                continue;
            };
            let functions = row.get("Function").into_iter().flatten();
            let missing = functions.filter(|function| !defines(&code, function));
            findings.extend(missing.map(|function| format!("{file} does not define {function}")));
        }
    }
    assert_none(&findings);
}

#[test]
fn every_problem_id_has_an_entry() {
    let page = read(&root().join("docs/problems.md"));
    let is_entry = |line: &&str| line.starts_with(['#', '|']);
    let titles: Vec<&str> = page
        .lines()
        .filter(is_entry)
        .filter_map(|line| line.split('|').find(|cell| !cell.is_empty()))
        .collect();
    let documented: HashSet<&str> = titles
        .iter()
        .flat_map(|title| title.split([' ', '`', ',', '[', ']']))
        .collect();
    let missing = holdfast_health::catalog::Kind::ALL
        .iter()
        .map(|kind| kind.id())
        .filter(|id| !documented.contains(id));
    assert_none(
        &missing
            .map(|id| format!("{id} has no heading or table row"))
            .collect::<Vec<_>>(),
    );
}

#[test]
fn no_page_or_shipped_file_uses_a_withdrawn_word() {
    let mut files = pages();
    files.extend(files_below(
        &root().join("deploy"),
        &["toml", "service", "conf", "yml", "json"],
    ));
    files.extend(files_below(&root().join("holdfast/monitoring/src"), &["html"]));
    let mut findings = Vec::new();
    for path in files {
        let text = read(&path);
        // The glossary's last section maps the released names.
        let text = text.split("\n## Other names in interfaces").next().unwrap();
        for paragraph in text.split("\n\n") {
            findings.extend(
                withdrawn_words(paragraph)
                    .iter()
                    .map(|word| format!("{}: {word}", path.display())),
            );
        }
    }
    assert_none(&findings);
}

#[test]
fn no_message_uses_a_withdrawn_word() {
    let mut findings = Vec::new();
    for (path, message) in messages() {
        // Nodes compare this description of their timers, so it is a released identifier.
        let found = withdrawn_words(&message.replace(", forgetful {} ms", ""));
        findings.extend(
            found
                .iter()
                .map(|word| format!("{}: {word} in {message}", path.display())),
        );
    }
    assert_none(&findings);
}

#[test]
fn the_checks_find_what_they_look_for() {
    assert_eq!(withdrawn_words("The store's Folder was\nmended by itself.").len(), 3);
    assert_none(&withdrawn_words(
        r#"Recommended: `mended`, "mended": {mended}, forgetful_wait_ms, adr/14-mending.md"#,
    ));

    let readme = root().join("README.md");
    assert!(!is_broken(&readme, "docs/operations.md#resync-a-node"));
    assert!(is_broken(&readme, "docs/operations.md#no-such-heading") && is_broken(&readme, "docs/no-such-page.md"));

    let source = "fn free() {}\nimpl<T> Log<T> {\n    fn trim(&self) {}\n}\n";
    assert!(defines(source, "free") && defines(source, "Log::trim"));
    assert!(!defines(source, "trim") && !defines(source, "Store::trim") && !defines(source, "Log::free"));

    let code = r#"/// no
        #[error("a")] fn f() { g("b").expect("no"); } #[cfg(test)] mod tests { "no" } const C: &str = "c";"#;
    let mut literals = Vec::new();
    collect_literals(code.parse().unwrap(), &mut literals);
    assert_eq!(literals, [r#""a""#, r#""b""#, r#""c""#]);
}
