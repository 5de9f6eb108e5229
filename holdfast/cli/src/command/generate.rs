//! `holdfast generate`: writes the command reference, the man pages and the shell completions of both programs.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::{Arg, ArgAction, Args, Command, CommandFactory as _, ValueEnum};
use clap_complete::Shell;

const INTRODUCTION: &str = "\
# Command reference

<!-- Generated from the programs' --help texts by `make docs`. Do not edit. -->

`holdfast` administers the cluster and runs the daemon. `vip-agent` holds the VIP and runs the PBX. Each command also has
`--help` and a man page, such as `man holdfast-check`.

Unless a command lists its own exit codes, it exits with 0 on success and 1 on failure. Invalid arguments exit with 2.

File names and program output are escaped in text, JSON, reports and logs. A backslash appears as `\\\\`, and a control
character or a byte that is not UTF-8 as `\\n`, `\\r`, `\\t` or `\\xNN`. In Bash, `printf %b 'NAME'` restores the name.
";

#[derive(Args)]
pub struct Generate {
    /// What to write
    what: Kind,
    /// The directory to write into
    directory: PathBuf,
}

#[derive(Clone, Copy, ValueEnum)]
enum Kind {
    /// The page cli.md, and the list in problems.md
    Reference,
    /// One man page for each command
    Man,
    /// Completions for Bash, Zsh and fish
    Completions,
}

impl Generate {
    pub fn run(self) -> anyhow::Result<()> {
        write(self.what, &self.directory).with_context(|| format!("writing into {}", self.directory.display()))
    }
}

#[expect(clippy::disallowed_methods, reason = "it writes the manual during a build")]
fn write(what: Kind, directory: &Path) -> std::io::Result<()> {
    fs::create_dir_all(directory)?;
    match what {
        Kind::Reference => {
            fs::write(directory.join("cli.md"), reference())?;
            let page = directory.join("problems.md");
            if page.exists()
                && let Some(text) = holdfast_health::catalog::with_problem_list(&fs::read_to_string(&page)?)
            {
                fs::write(page, text)?;
            }
        }
        Kind::Man => {
            for program in programs() {
                clap_mangen::generate_to(program, directory)?;
            }
        }
        Kind::Completions => {
            for mut program in programs() {
                let name = program.get_name().to_owned();
                for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
                    clap_complete::generate_to(shell, &mut program, &name, directory)?;
                }
            }
        }
    }
    Ok(())
}

fn programs() -> [Command; 2] {
    [
        crate::command::Arguments::command(),
        holdfast_config::agent_arguments::Arguments::command(),
    ]
}

/// Returns both programs and all their visible subcommands, each with its full name, such as `holdfast pbx stop`.
pub fn commands() -> Vec<(String, Command)> {
    fn add(command: &Command, all: &mut Vec<(String, Command)>) {
        let name = command.get_bin_name().unwrap_or(command.get_name());
        all.push((name.to_owned(), command.clone()));
        for subcommand in command.get_subcommands().filter(|command| !command.is_hide_set()) {
            add(subcommand, all);
        }
    }
    let mut all = Vec::new();
    for program in programs() {
        let mut program = program.disable_help_subcommand(true);
        program.build();
        add(&program, &mut all);
    }
    all
}

/// Returns the text of docs/cli.md.
pub fn reference() -> String {
    let commands = commands();
    let mut page = format!("{INTRODUCTION}\n| Command | Purpose |\n|---|---|\n");
    for (name, command) in &commands {
        let purpose = cell(&text(command.get_about()));
        page += &format!("| [`{name}`](#{}) | {purpose} |\n", name.replace(' ', "-"));
    }
    for (name, command) in commands {
        page += &section(&name, command);
    }
    page
}

/// Formats one command's section of the reference: its description, usage, arguments and examples.
fn section(name: &str, mut command: Command) -> String {
    let about = text(command.get_long_about().or(command.get_about()));
    let about = textwrap::fill(
        &about,
        textwrap::Options::new(120).word_splitter(textwrap::WordSplitter::NoHyphenation),
    );
    let mut section = format!("\n## {name}\n\n{about}\n\n```text\n{}\n```\n", command.render_usage());
    let is_documented =
        |arg: &&Arg| !arg.is_hide_set() && !matches!(arg.get_action(), ArgAction::Help | ArgAction::Version);
    let rows: String = command.get_arguments().filter(is_documented).map(row).collect();
    if !rows.is_empty() {
        section += &format!("\n| Argument | Meaning |\n|---|---|\n{rows}");
    }
    if let Some(notes) = command.get_after_long_help().or(command.get_after_help()) {
        section += &format!("\n```text\n{}\n```\n", notes.to_string().trim_end());
    }
    section
}

/// Formats one argument as a row of a Markdown table.
fn row(arg: &Arg) -> String {
    let mut meaning = text(arg.get_long_help().or(arg.get_help()));
    if arg.get_action().takes_values() {
        let possible = arg.get_possible_values();
        let possible: Vec<&str> = possible.iter().map(|value| value.get_name()).collect();
        if !possible.is_empty() {
            meaning += &format!(" [values: {}]", possible.join(", "));
        }
        if let Some(default) = arg.get_default_values().first()
            && !arg.is_hide_default_value_set()
        {
            meaning += &format!(" [default: {}]", default.display());
        }
    }
    format!("| `{}` | {} |\n", cell(&arg.to_string()), cell(&meaning))
}

fn text(help: Option<&clap::builder::StyledStr>) -> String {
    help.map(ToString::to_string).unwrap_or_default()
}

/// Makes text fit into one cell of a Markdown table.
fn cell(text: &str) -> String {
    text.split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
        .replace('|', "\\|")
}
