//! Reads and edits the lines of crontabs, scripts and services. Nothing here touches a file.

use holdfast_config::assignments::{self, values};

/// Ties a shell to the mount on the active node. Elsewhere the shell ends: with 0 on a standby, and with an error if the
/// role is unknown.
const SHELL_GUARD: &str = "/usr/bin/holdfast if-active --shell || exit $(($? - 1))";
const COMMAND_GUARD: &str = "/usr/bin/holdfast if-active -- ";
const IF_ACTIVE: &str = "holdfast if-active";
/// FreePBX's profile guards a whole crontab with this line, and renames the site's own `SHELL`.
const FREEPBX_SHELL: &str = "SHELL=/usr/local/sbin/holdfast-cron-shell";
/// FusionPBX's profile adds a line with this word to its scripts.
const FUSIONPBX_GUARD: &str = "/holdfast-binds.conf ] ||";
/// Debian's cron refuses a whole crontab that has a longer command.
const COMMAND_BYTES_MAX: usize = 998;

/// Why a job cannot be guarded, as the end of a sentence.
pub(super) type Obstacle = &'static str;

fn is_comment(line: &str) -> bool {
    line.trim_ascii_start().starts_with('#')
}

pub(super) fn has_guard(text: &str) -> bool {
    text.lines().any(|line| !is_comment(line) && line.contains(IF_ACTIVE))
}

/// Returns true if a guard covers the whole job, and ends it when the node stops being active. One without a command
/// checks only once, and a shell carries out the rest of a line, such as `>file`, on a standby too.
pub(super) fn has_lasting_guard(text: &str) -> bool {
    text.lines().filter(|line| !is_comment(line)).any(|line| {
        let is_whole = line.trim_ascii_start().starts_with("Exec") || !line.contains([';', '&', '|', '>']);
        let mut rests = line.split(IF_ACTIVE).skip(1).map(str::trim_ascii);
        rests.any(|rest| rest.starts_with("--shell") || (is_whole && !rest.is_empty() && !is_operator(rest)))
    })
}

fn is_operator(rest: &str) -> bool {
    rest.starts_with([';', '&', '|', ')', '<', '>', '#']) || rest.starts_with("2>")
}

fn is_shell(program: &str) -> bool {
    let name = program.rsplit('/').next().unwrap_or_default();
    ["sh", "ash", "bash", "dash", "ksh", "zsh"].contains(&name)
}

/// A line of a crontab that runs a command.
pub(super) struct CronLine<'a> {
    line: &'a str,
    pub schedule: Vec<&'a str>,
    pub user: &'a str,
    pub command: &'a str,
    /// The crontab's text before this line, which sets the job's variables.
    pub above: &'a str,
}

/// Returns each line of a crontab, with its job if it has one.
pub(super) fn lines<'a>(
    table: &'a str,
    owner: Option<&'a str>,
) -> impl Iterator<Item = (&'a str, Option<CronLine<'a>>)> {
    let mut start = 0;
    table.split_inclusive('\n').map(move |line| {
        let above = &table[..start];
        start += line.len();
        (line, CronLine::parse(line, owner).map(|job| CronLine { above, ..job }))
    })
}

impl<'a> CronLine<'a> {
    /// `owner` is the user of a personal crontab. In any other, each line names its user.
    fn parse(line: &'a str, owner: Option<&'a str>) -> Option<Self> {
        let mut rest = line.trim_ascii_start();
        let fields = match rest.chars().next()? {
            '@' => 1,
            '*' | '0'..='9' => 5,
            _ => return None,
        };
        let mut word = || {
            let (word, tail) = rest.split_once([' ', '\t'])?;
            rest = tail.trim_ascii_start();
            Some(word)
        };
        let schedule = (0..fields).map(|_| word()).collect::<Option<_>>()?;
        let user = owner.or_else(word)?;
        Some(Self {
            line,
            schedule,
            user,
            command: rest,
            above: "",
        })
    }

    /// Returns the line with a guard.
    pub(super) fn guarded(&self) -> Result<String, Obstacle> {
        let shell = values(self.above, "SHELL").last().unwrap_or("/bin/sh");
        let command = format!("{SHELL_GUARD}; {}", self.command);
        if self.schedule == ["@reboot"] {
            Err("no node is active when @reboot jobs start")
        } else if !is_shell(shell) {
            Err("its SHELL is not a POSIX shell")
        } else if command.len() > COMMAND_BYTES_MAX {
            Err("the line would be too long for cron")
        } else {
            Ok(self.line[..self.line.len() - self.command.len()].to_owned() + &command)
        }
    }

    /// Returns the line as /etc/cron.d takes it.
    pub(super) fn with_user(&self) -> String {
        let command = self.command.trim_ascii_end();
        format!("{} {} {command}\n", self.schedule.join(" "), self.user)
    }

    /// Returns a text that is equal for the same job in any crontab, with or without a guard.
    pub(super) fn identity(&self) -> String {
        without_guards(&self.with_user())
    }
}

pub(super) fn is_shell_script(text: &str) -> bool {
    let first = text.lines().next().and_then(|line| line.strip_prefix("#!"));
    let mut words = first.unwrap_or_default().split_ascii_whitespace();
    words.find(|word| !word.ends_with("/env")).is_some_and(is_shell)
}

/// Returns a script of /etc/cron.daily or its like with a guard as its second line.
pub(super) fn guard_script(text: &str) -> Result<String, Obstacle> {
    let (first, rest) = text.split_once('\n').unwrap_or((text, ""));
    match is_shell_script(text) {
        true => Ok(format!("{first}\n{SHELL_GUARD}\n{rest}")),
        false => Err("it is not a shell script"),
    }
}

/// Undoes `guard_script`, and leaves any guard that the operator has written.
pub(super) fn unguard_script(text: &str) -> String {
    text.replacen(&format!("\n{SHELL_GUARD}\n"), "\n", 1)
}

/// Returns shell code that has the variables, paths and commands of a service.
pub(super) fn service_as_script(service: &str) -> String {
    let mut settings = String::new();
    let mut commands = String::new();
    for line in service.replace("\\\n", " ").replace("%h", "$HOME").lines() {
        let Some((name, value)) = assignments::split(line) else {
            continue;
        };
        let value = value.trim_start_matches(['-', '+', '!', ':', '@']);
        match name {
            "Description" | "Documentation" => {}
            "Environment" => settings += &format!("export {value}\n"),
            "EnvironmentFile" => settings += &format!(". {value}\n"),
            "WorkingDirectory" => settings += &format!("cd {value}\n"),
            name if name.starts_with("Exec") => commands += &format!("{value}\n"),
            _ => settings += &format!("_='{value}'\n"),
        }
    }
    settings + &commands
}

/// Returns a service's file or drop-in with a guard before each of its commands.
pub(super) fn guard_service(text: &str) -> Result<String, Obstacle> {
    if values(text, "Type").any(|kind| !["simple", "exec", "oneshot", "idle"].contains(&kind)) {
        return Err("its Type= expects a daemon");
    }
    if values(text, "RootDirectory").chain(values(text, "RootImage")).count() > 0 {
        return Err("it has a root directory of its own");
    }
    let mut outputs = values(text, "StandardOutput").chain(values(text, "StandardError"));
    if outputs.any(|output| output.starts_with("truncate:")) {
        return Err("systemd would empty its output file on a standby too");
    }
    if values(text, "SystemCallFilter").any(|calls| !calls.starts_with('~') && !calls.contains("@system-service")) {
        return Err("its sandbox may keep the guard from running");
    }
    let mut guarded = String::new();
    let mut is_continued = false;
    for line in text.split_inclusive('\n') {
        let is_command = !is_continued
            && assignments::variable(line).is_some_and(|(name, value)| {
                ["ExecCondition", "ExecStart", "ExecStop"]
                    .iter()
                    .any(|start| name.starts_with(start))
                    && !value.is_empty()
            });
        if (is_command || is_continued) && line.split_ascii_whitespace().any(|word| word == ";") {
            return Err("one of its lines has several commands");
        }
        is_continued = line.trim_ascii_end().ends_with('\\');
        match line.split_once('=').filter(|_| is_command) {
            Some((_, value)) => {
                // These characters tell systemd how to run the command, so they stay in front.
                let command = value.trim_ascii_start().trim_start_matches(['-', '+', '!', ':']);
                if command.starts_with('@') {
                    return Err("one of its commands begins with @");
                }
                guarded.extend([&line[..line.len() - command.len()], COMMAND_GUARD, command]);
            }
            None => guarded += line,
        }
    }
    Ok(guarded)
}

/// Returns a line as it behaves on the active node, without `holdfast if-active`. One with `--socket` or `--config`
/// stays, because it may mean another cluster.
fn without_guards(line: &str) -> String {
    let line = line.replace(&format!("{SHELL_GUARD}; "), "");
    let mut plain = String::new();
    let mut rest = line.as_str();
    while let Some((before, after)) = rest.split_once(IF_ACTIVE) {
        let after = after.strip_prefix(" --shell").unwrap_or(after);
        let has_separator = after.starts_with(" -- ");
        let command = after.strip_prefix(" -- ").unwrap_or(after).trim_ascii_start();
        if command.starts_with('-') && !has_separator {
            break;
        }
        let directories = ["/usr/local/bin/", "/usr/bin/"];
        plain += directories
            .iter()
            .find_map(|directory| before.strip_suffix(directory))
            .unwrap_or(before);
        if after.starts_with([' ', '\t']) && !command.is_empty() && !is_operator(command) {
            rest = command;
        } else {
            plain += "true";
            rest = after;
        }
    }
    plain + rest
}

/// Returns a crontab, a script or a service without the guards of `migrate`, of the profiles and of the operator.
pub(super) fn unguard(text: &str) -> String {
    let unguard_line = |line: &str| match line.trim_ascii() {
        _ if is_comment(line) => line.to_owned(),
        SHELL_GUARD | FREEPBX_SHELL => String::new(),
        code if code.contains(FUSIONPBX_GUARD) => String::new(),
        code if code.starts_with("HOLDFAST_SHELL=") => line.replacen("HOLDFAST_", "", 1),
        _ => without_guards(line),
    };
    text.split_inclusive('\n').map(unguard_line).collect()
}

pub(super) fn has_freepbx_shell(table: &str) -> bool {
    table.lines().any(|line| line == FREEPBX_SHELL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guard_covers_the_whole_line_of_a_crontab_and_comes_off_again() {
        for (owner, start) in [(Some("pbx"), " */5 2\t* * mon  "), (None, "@daily\tpbx ")] {
            let command = "cd /x && tar c . | gzip >'/y/$(date +\\%F)' %input\n";
            let line = format!("{start}{command}");
            let job = CronLine::parse(&line, owner).unwrap();
            let guarded = job.guarded().unwrap();
            assert_eq!(guarded, format!("{start}{SHELL_GUARD}; {command}"));
            assert_eq!(unguard(&guarded), line);
            assert_eq!(job.user, "pbx");
            assert_eq!(CronLine::parse(&guarded, owner).unwrap().identity(), job.identity());
            let above = "SHELL=/usr/bin/python3\n";
            assert!(CronLine { above, ..job }.guarded().is_err());
        }
        for line in ["@reboot root x".to_owned(), format!("@daily root {}", "x".repeat(990))] {
            assert!(CronLine::parse(&line, None).unwrap().guarded().is_err());
        }
        for line in ["", "# 1 2 3 4 5 root x", "MAILTO=a b c d e f g", "1 2 3"] {
            assert!(CronLine::parse(line, None).is_none());
        }
    }

    #[test]
    fn a_guarded_shell_fails_if_the_role_is_unknown() {
        for (code_of_guard, expected) in [(0, 7), (1, 0), (255, 254)] {
            let guard = SHELL_GUARD.replace(
                "/usr/bin/holdfast if-active --shell",
                &format!("(exit {code_of_guard})"),
            );
            let mut shell = holdfast_system::program::unlimited("sh");
            let ended = shell.args(["-c", &format!("{guard}; exit 7")]).status().unwrap();
            assert_eq!(ended.code(), Some(expected));
        }
    }

    #[test]
    fn each_command_of_a_service_is_guarded_once() {
        let service =
            "[Service]\nExecStart=\nExecStartPre = -+/bin/dump \\\n ExecStart=argument\nExecStart=rsync a b\n";
        let guarded = guard_service(service).unwrap();
        assert!(guarded.contains(&format!("= -+{COMMAND_GUARD}/bin/dump")));
        assert_eq!(guarded.matches(IF_ACTIVE).count(), 2);
        assert_eq!(unguard(&guarded), service);
        for text in [
            "Type=forking",
            "RootDirectory=/x",
            "ExecStart=@/bin/a b",
            "ExecStart=a ; b",
        ] {
            assert!(guard_service(text).is_err(), "{text}");
        }
    }

    #[test]
    fn only_a_shell_script_gets_a_guard() {
        for script in ["#!/bin/sh -e\njob\n", "#! /usr/bin/env bash\njob\n"] {
            let guarded = guard_script(script).unwrap();
            assert_eq!(guarded.lines().nth(1), Some(SHELL_GUARD));
            assert_eq!(unguard(&guarded), script);
        }
        assert!(guard_script("#!/usr/bin/perl\n").is_err() && guard_script("job\n").is_err());
    }

    #[test]
    fn the_guards_of_the_operator_and_the_profiles_come_off_too() {
        for (guarded, plain) in [
            ("@daily holdfast if-active sh -c 'a | b'\n", "@daily sh -c 'a | b'\n"),
            ("@daily holdfast if-active -- '/a b'\n", "@daily '/a b'\n"),
            ("@daily holdfast if-active && a\n", "@daily true && a\n"),
            ("ExecCondition=/usr/bin/holdfast if-active\n", "ExecCondition=true\n"),
            (
                "holdfast if-active --socket /x a\n",
                "holdfast if-active --socket /x a\n",
            ),
            ("# holdfast if-active a\n", "# holdfast if-active a\n"),
        ] {
            assert_eq!(unguard(guarded), plain);
        }
        assert_eq!(
            unguard(&format!("{FREEPBX_SHELL}\nHOLDFAST_SHELL=/bin/bash\n")),
            "SHELL=/bin/bash\n"
        );
        let freepbx = include_str!("../../../../../deploy/profiles/freepbx/crontab.sh");
        assert!(freepbx.contains(&FREEPBX_SHELL.replace("SHELL", "shell")));
        assert!(include_str!("../../../../../deploy/profiles/fusionpbx/guard-jobs.sh").contains(FUSIONPBX_GUARD));
    }
}
