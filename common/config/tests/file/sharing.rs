//! Copying the shared sections from one node's file into another's, and replacing a file in steps.

use std::fs;
use std::path::Path;

use holdfast_config::edit::{Replacement, with_shared};
use holdfast_config::{Review, settings};
use proptest::prelude::*;

use crate::directory::{Directory, GOOD};

const FILE: &str = "/etc/holdfast/holdfast.toml";

fn merged(target: &str, source: &str) -> String {
    with_shared(Path::new(FILE), target, source).unwrap()
}

fn settings_of(text: &str) -> settings::Settings {
    let review = Review::of_text(Path::new(FILE), text);
    let errors: Vec<_> = review
        .findings()
        .into_iter()
        .filter(|found| !found.key.starts_with("tls"))
        .collect();
    assert_eq!(errors, [], "{text}");
    settings::of(review.draft().unwrap(), review.monitoring())
}

#[test]
fn only_the_changed_values_change() {
    let target = GOOD
        .replace("node = \"n1\"", "node = \"n2\" # in the cellar")
        .replace("tick_ms = 50", "# Slow switch.\ntick_ms = 50")
        .replace("130/24\"", "130/24\"\ninterface = \"ens3\"")
        .replace("5432\"", "5432\" # the database")
        + "\n[store]\npath = \"/srv/n2\"\n# The end.\n";
    assert_eq!(merged(&target, GOOD), target);
    let source = GOOD
        .replace("5432", "5433")
        .replace("130/24\"", "130/24\"\ninterface = \"eth0\"");
    assert_eq!(merged(&target, &source), target.replace("5432", "5433"));
}

#[test]
fn a_change_to_any_probe_of_a_service_is_shared() {
    let target = GOOD.to_owned()
        + r#"[[unit]]
name = "containers"
compose = "/opt/pbx/compose.yml"
health_tcp = [{ service = "a", target = "127.0.0.1:7001" }, { service = "b", target = "127.0.0.1:7002" }]
"#;
    for port in ["7001", "7002"] {
        let source = target.replace(port, "7003");
        assert_eq!(merged(&target, &source), source);
    }
}

const VIP_OPTIONS: &str = r#"
additional_addresses = ["fd00::130/64", "192.168.5.10/24 dev eth1"]
acquire = ["/bin/acquire", "a \"b\""]
release = ["/bin/release"]
command_timeout_ms = "5s"
command_attempts = 2
reach = ["ping:fd00::1", "sip:tls:trunk.example.com:5061", ["/bin/check", "a b"]]
gate = false
probe = false"#;

#[test]
fn the_optional_keys_of_the_vip_are_shared_and_absent_unless_used() {
    let source = GOOD.replace("130/24\"", &format!("130/24\"{VIP_OPTIONS}"));
    let (plain, wanted) = (settings_of(GOOD), settings_of(&source));
    assert_eq!(wanted.len(), plain.len() + 8);
    assert_eq!(
        wanted["vip.additional_addresses"],
        r#"["fd00::130/64", "192.168.5.10/24 dev eth1"]"#
    );
    assert_eq!(settings_of(&merged(GOOD, &source)), wanted);
    assert_eq!(settings_of(&merged(&source, GOOD)), plain);
}

#[test]
fn mistakes_in_the_optional_keys_of_the_vip_are_not_shared() {
    let mistakes = [
        (r#"additional_addresses = ["fd00::130"]"#, "with a prefix"),
        (r#"additional_addresses = ["fd00::130/64 on eth1"]"#, "dev eth1"),
        (r#"additional_addresses = ["10.0.0.130/25"]"#, "10.0.0.130 twice"),
        (r#"additional_addresses = ["192.168.5.255/24"]"#, "no machine can have"),
        (r#"acquire = ["aws", "ec2"]"#, "absolute path"),
        ("command_attempts = 0", "1 to 20"),
        (r#"reach = "ping:10.0.0.1""#, "a list of targets"),
        (r#"reach = ["ping:10.0.0.256"]"#, "10.0.0.256"),
        (r#"reach = ["sip:trunk"]"#, "sip:udp:"),
        (r#"reach = [["check"]]"#, "/usr/local/bin/check"),
    ];
    for (line, words) in mistakes {
        let source = GOOD.replace("130/24\"", &format!("130/24\"\n{line}"));
        let error = with_shared(Path::new(FILE), GOOD, &source).unwrap_err().to_string();
        assert!(error.contains(words), "{line}: {error}");
    }
}

/// Sections in several notations. `{n}` is a number that differs between the two files.
const SECTIONS: [&[&str]; 6] = [
    &[
        "[timers]\n# tick\ntick_ms = 50\n# grace\ngrace_ms = {n}000\n",
        "[timers]\ngrace_ms = \"{n}s\" # inline\n",
    ],
    &["# The VIP.\n[vip]\naddress = \"10.0.0.{n}/24\"\n"],
    &[
        "[classes]\n\"a/b\" = \"logs\"\n\"c{n}\" = \"prompts\"\n",
        "[alerts]\nwebhook = \"https://a.test/{n}\"\n",
    ],
    &[
        "# Unit a.\n[[unit]]\nname = \"a\"\nocf = \"x:y\"\n[unit.parameters]\np = {n}\n",
        "[[unit]]\nname = \"a\"\nocf = \"x:y\"\n# Dotted.\nparameters.q = {n}\n",
        "[[unit]]\nname = \"a\"\nstart = [\"/bin/sh\", \"-c\", \"\"\"\n# script {n}\ntrue\"\"\"]\n",
    ],
    &["# Unit b.\n[[unit]]\nname = \"b\"\n# Its service.\nsystemd = \"b{n}.service\"\n"],
    &[
        "# Own.\n[store]\npath = \"/srv/{n}\"\n",
        "[web]\nlisten = \"127.0.0.1:800{n}\"\n",
    ],
];

fn any_file() -> impl Strategy<Value = String> {
    let sections = SECTIONS.map(|forms| prop::option::of(prop::sample::select(forms)));
    let sections = sections.prop_map(Vec::from).prop_shuffle();
    (sections, 1..3u8).prop_map(|(sections, n)| {
        let head = GOOD.split("[timers]").next().unwrap();
        let body: Vec<&str> = sections.into_iter().flatten().collect();
        format!("{head}{}\n# The end.\n", body.join("\n").replace("{n}", &n.to_string()))
    })
}

proptest! {
    #[test]
    fn shared_keys_come_from_the_source_and_all_else_stays(target in any_file(), source in any_file()) {
        let text = merged(&target, &source);
        let (before, wanted, after) = (settings_of(&target), settings_of(&source), settings_of(&text));
        for key in before.keys().chain(wanted.keys()).chain(after.keys()) {
            let expected = if settings::is_shared(key) { &wanted } else { &before };
            prop_assert_eq!(after.get(key), expected.get(key), "{} in:\n{}", key, text);
        }
        let is_kept = |line: &&str| line.starts_with('#') && !line.contains("script") && !line.contains("Dotted");
        for comment in target.lines().filter(is_kept) {
            prop_assert_eq!(text.matches(comment).count(), 1, "{} in:\n{}", comment, text);
        }
        prop_assert_eq!(&merged(&text, &source), &text);
    }
}

#[test]
fn the_settings_cover_every_key_of_web_and_alerts_and_hide_the_webhook() {
    let more = "[web]\nlisten = '127.0.0.1:1'\ncert = 'c'\nkey = 'k'\ntoken_file = 't'\npassword_file = 'p'\n\
        [alerts]\ncommand = ['/bin/true']\nwebhook = 'https://a.test/hunter2'\nwebhook_token_file = 't'\nwebhook_ca = 'c'\n\
        more_webhooks = ['https://b.test/hunter2']\nproxy = 'http://p.test'";
    let settings = settings_of(&format!("{GOOD}{more}"));
    for key in holdfast_config::keys() {
        assert!(
            settings.contains_key(&key) || !matches!(settings::section(&key), "web" | "alerts"),
            "{key}"
        );
    }
    assert!(!format!("{settings:?}").contains("hunter2"));
}

#[test]
fn a_replacement_leaves_the_old_file_or_the_new_one_with_a_backup() {
    let directory = Directory::good();
    let file = directory.config();
    let names = || fs::read_dir(directory.path("")).unwrap().count();
    let before = names();
    let prepare = || Replacement::prepare(&file, GOOD.into(), "new").unwrap();
    drop(prepare());
    assert_eq!((fs::read_to_string(&file).unwrap().as_str(), names()), (GOOD, before));

    let late = prepare();
    directory.write("edited");
    assert!(late.commit().is_err());
    assert_eq!(fs::read_to_string(&file).unwrap(), "edited");

    directory.write(GOOD);
    let backup = prepare().commit().unwrap();
    assert_eq!(
        [&file, &backup].map(|path| fs::read_to_string(path).unwrap()),
        ["new", GOOD]
    );
}

#[test]
fn priorities_and_links_are_shared_and_absent_unless_used() {
    let source = GOOD
        .replace("[cluster]", "[cluster]\nfailback = true\nfailback_after_s = \"5m\"")
        .replace(".133\"", ".133\"\npriority = 0")
        + "calls_command = [\"/bin/calls\"]\nlinks = [\"/etc//pbx/\"]\n";
    let (plain, wanted) = (settings_of(GOOD), settings_of(&source));
    assert_eq!(wanted.len(), plain.len() + 5);
    assert_eq!(wanted["unit.pbx.links"], r#"["/etc/pbx"]"#);
    assert_eq!(settings_of(&merged(GOOD, &source)), wanted);
    assert_eq!(merged(&source, GOOD), GOOD);
    for (from, to, complaint) in [
        (".132\"", ".132\"\npriority = 0", "at most one node with priority 0"),
        ("/etc//pbx/", "/etc", "overlaps"),
        ("/etc//pbx/", "/var/lib/portsip/db", "overlaps"),
        ("/etc//pbx/", "/opt/a\", \"/opt/a/b", "overlaps"),
        ("/etc//pbx/", "pbx", "absolute path"),
    ] {
        let error = with_shared(Path::new(FILE), GOOD, &source.replace(from, to)).unwrap_err();
        assert!(error.to_string().contains(complaint), "{error}");
    }
}
