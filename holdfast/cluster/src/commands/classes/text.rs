//! What `holdfast classes` prints.
//!
//! In the daemon's answer, `given` lists the directories that have a class of their own. `configured` lists the rules
//! in `[classes]`, each with the class that its directory really has in `is`.

use holdfast_proto::control::{Classes, GivenClass};
use holdfast_storage::meta::class::{Class, Close, Profile, Wait, is_call_record};
use holdfast_system::clock::Clock;
use holdfast_system::escape::{escape, printable};
use serde_json::json;
use std::fmt::Write;

fn change_waits(profile: Profile) -> &'static str {
    match profile.write {
        Wait::Sequenced if profile.behind.is_some() => "it is sequenced, and the disks lag by at most 1 MiB or 1 s",
        Wait::Sequenced => "the active node has it (sequenced)",
        Wait::Received => "a second node has it (received)",
        Wait::Committed => "it is on two disks (committed)",
    }
}

fn close_waits(profile: Profile) -> &'static str {
    match profile.close {
        Close::Nothing => "nothing",
        Close::Durable => "the file is on two disks",
        Close::Sealed => "the file is on two disks; then it is sealed",
    }
}

fn where_from(given: &GivenClass) -> String {
    let how = match given.by_hand {
        true => "manually",
        false => "from [classes] at creation",
    };
    format!("set {how}, {}", Clock::read().at(given.since_unix_ms))
}

/// Quotes an escaped path for Bash, whose `$'…'` has the same escape sequences.
fn shell_word(escaped: &str) -> String {
    if escaped.chars().all(|c| c.is_alphanumeric() || "/._-+".contains(c)) {
        return escaped.to_owned();
    }
    format!("$'{}'", escaped.replace('\'', r"\x27"))
}

/// Formats the table of the classes, followed by the directories that have or should have one.
pub(super) fn all(listed: &Classes) -> String {
    let mut out = String::new();
    let mut line = |text: String| {
        let _ = writeln!(out, "{}", printable(text.trim_end()));
    };
    line(format!(
        "{:<12}{:<59}{}",
        "CLASS", "A CHANGE RETURNS WHEN", "CLOSE WAITS UNTIL"
    ));
    for class in Class::ALL {
        let profile = class.profile();
        line(format!(
            "{:<12}{:<59}{}",
            class.name(),
            if class == Class::Recordings && listed.write_behind {
                "a write is sequenced, or another change is received"
            } else {
                change_waits(profile)
            },
            close_waits(profile)
        ));
    }
    if listed.write_behind {
        line("recordings.write_behind is on: a failover can lose the last 100 ms of writes to a recording.".into());
    }
    line("In every class, fsync waits until the file and all names are on two disks.".into());
    let last = Class::ALL
        .into_iter()
        .filter(|class| class.profile().last)
        .map(Class::name);
    line(format!(
        "When changes must queue, those in {} have the lowest priority.",
        last.collect::<Vec<_>>().join(" and ")
    ));
    line(String::new());
    line(format!("{:<12}DIRECTORY BELOW {}", "CLASS", escape(&listed.mount_path)));
    if listed.given.iter().all(|given| !given.path.is_empty()) {
        line(format!(
            "{:<12}/: everything without a class of its own",
            Class::Default.name()
        ));
    }
    for given in &listed.given {
        line(format!("{:<12}/{}: {}", given.class, given.path, where_from(given)));
    }
    for rule in &listed.configured {
        if rule.is.is_empty() {
            line(format!(
                "{:<12}/{}: listed in [classes]; the directory does not exist yet",
                rule.class, rule.path
            ));
        } else if rule.is != rule.class {
            line(format!(
                "{:<12}/{}: [classes] lists {}, which applies only at creation; to change it, run: holdfast classes \
                 set {} {}",
                rule.is,
                rule.path,
                rule.class,
                rule.class,
                shell_word(&format!("{}/{}", escape(&listed.mount_path), rule.path))
            ));
        }
    }
    if listed.active.is_empty() {
        line(format!(
            "No node is active. This list comes from the replica on {}.",
            listed.asked
        ));
    }
    out
}

pub(super) fn json(listed: &Classes) -> String {
    let classes = Class::ALL.map(|class| {
        let profile = class.profile();
        let write = match profile.write {
            _ if class == Class::Recordings && listed.write_behind => "sequenced",
            Wait::Sequenced => "sequenced",
            Wait::Received => "received",
            Wait::Committed => "committed",
        };
        let close = match profile.close {
            Close::Nothing => "nothing",
            Close::Durable => "durable",
            Close::Sealed => "sealed",
        };
        json!({
            "name": class.name(), "write": write, "close": close, "last": profile.last,
            "behind_bytes_max": profile.behind.map(|behind| behind.bytes),
            "behind_ms_max": profile.behind.map(|behind| behind.ms),
        })
    });
    let given = listed.given.iter().map(|given| {
        json!({
            "path": format!("/{}", given.path), "class": given.class, "by_hand": given.by_hand,
            "since_unix_ms": given.since_unix_ms,
        })
    });
    let configured = listed.configured.iter().map(|rule| {
        let is = (!rule.is.is_empty()).then_some(&rule.is);
        json!({ "path": format!("/{}", rule.path), "class": rule.class, "is": is })
    });
    let document = json!({
        "mount": listed.mount_path, "active": (!listed.active.is_empty()).then_some(&listed.active),
        "asked": listed.asked, "classes": classes,
        "given": given.collect::<Vec<_>>(), "configured": configured.collect::<Vec<_>>(),
    });
    format!("{document:#}\n")
}

/// Explains where a path's `class` comes from, which is normally the nearest directory at or above it that has a class
/// of its own. `inside` is the path relative to the mount.
pub(super) fn origin(inside: &str, class: &str, listed: &Classes) -> String {
    let above = |given: &&GivenClass| {
        given.path.is_empty()
            || inside
                .strip_prefix(&given.path)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let is_in_records = |given: &GivenClass| is_call_record(&inside.as_bytes()[given.path.len()..]);
    match listed.given.iter().filter(above).max_by_key(|given| given.path.len()) {
        Some(given) if given.path == inside => format!("its own class: {}", where_from(given)),
        Some(given) if given.class == Class::Logs.name() && class == Class::Default.name() && is_in_records(given) => {
            format!(
                "taken for call records by its name; the rest of /{} is logs",
                given.path
            )
        }
        Some(given) if given.class != class => format!(
            "kept from its creation or previous location; /{} is {} ({})",
            given.path,
            given.class,
            where_from(given)
        ),
        None if class != Class::Default.name() => {
            "kept from its creation or previous location; no parent directory has a class of its own".into()
        }
        Some(given) => format!(
            "inherited from /{}, which is {} ({})",
            given.path,
            given.class,
            where_from(given)
        ),
        None => "no parent directory has a class of its own".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(paths: &[&str]) -> Classes {
        let given = |path: &&str| GivenClass {
            path: (*path).into(),
            class: "logs".into(),
            by_hand: true,
            since_unix_ms: 0,
            inode: 9,
        };
        Classes {
            given: paths.iter().map(given).collect(),
            ..Classes::default()
        }
    }

    #[test]
    fn a_suggested_command_gets_the_exact_path() {
        let name = b"/srv/it's $HOME; `id`\n\\ \xe9";
        let script = format!("printf %s {}", shell_word(&escape(name)));
        let output = std::process::Command::new("bash")
            .args(["-c", &script])
            .output()
            .unwrap();
        assert_eq!(output.stdout, name);
    }

    #[test]
    fn a_path_has_its_class_from_the_nearest_directory() {
        let listed = listed(&["", "pbx", "pbx/log"]);
        assert!(origin("pbx/log", "logs", &listed).starts_with("its own"));
        assert!(origin("pbx/log/a/b", "logs", &listed).starts_with("inherited from /pbx/log,"));
        assert!(origin("pbx/log/cel/a", "default", &listed).starts_with("taken for call records"));
        assert!(origin("pbx/logs", "logs", &listed).starts_with("inherited from /pbx,"));
        assert!(origin("pbx2", "logs", &listed).starts_with("inherited from /,"));
        assert!(origin("pbx/log/a", "durable", &listed).starts_with("kept from"));
    }
}
