//! Lists the commands in `holdfast --help` under headings, in the order in which an administrator needs them.

use clap::{Command, CommandFactory as _};

use super::Arguments;

const GROUPS: [(&str, &[&str]); 6] = [
    ("Set up", &["doctor", "setup", "join", "migrate", "drill", "alerts"]),
    ("Watch", &["status", "why", "events", "health", "wait"]),
    (
        "Operate",
        &[
            "switchover",
            "pbx",
            "maintenance",
            "node",
            "config",
            "cluster",
            "procedure",
            "clear",
            "if-active",
        ],
    ),
    (
        "Keep the data safe",
        &["backup", "snapshot", "recordings", "classes", "check", "scrub"],
    ),
    ("Recover or leave", &["recover", "export", "vip", "leave"]),
    ("Set up by hand", &["init", "import", "serve"]),
];

/// Returns the definition of the program, with the grouped list as its help.
pub fn grouped() -> Command {
    let command = Arguments::command();
    let heading = *command.get_styles().get_header();
    let mut list = String::new();
    for (title, names) in GROUPS {
        list += &format!("{heading}{title}:{heading:#}\n");
        for subcommand in names.iter().filter_map(|name| command.find_subcommand(name)) {
            let about = subcommand.get_about().map(ToString::to_string).unwrap_or_default();
            list += &format!("  {:11}  {about}\n", subcommand.get_name());
        }
        list.push('\n');
    }
    command.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{list}{heading}Options:{heading:#}\n{{options}}{{after-help}}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_visible_command_is_in_one_group() {
        let mut command = grouped();
        let visible = command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
        let mut visible = Vec::from_iter(visible.map(|subcommand| subcommand.get_name().to_owned()));
        let mut listed = Vec::from_iter(GROUPS.iter().flat_map(|(_, names)| names.iter().copied()));
        visible.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, visible);
        let help = command.render_help().to_string();
        assert!(
            help.contains("\nWatch:\n  status       Show the cluster's health"),
            "{help}"
        );
    }
}
