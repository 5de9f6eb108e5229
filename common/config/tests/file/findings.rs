//! Tests that one check reports every finding, and that files are accepted in the notations and encodings that people
//! use.

use std::fs;
use std::time::Duration;

use holdfast_config::limits::{FILE_BYTES_MAX, FINDINGS_MAX, UNITS_MAX};
use holdfast_config::{Review, Severity, load, text};

use crate::directory::{Directory, GOOD};

fn findings(text: &str) -> Vec<String> {
    let directory = Directory::good();
    let review = Review::of_text(&directory.config(), text);
    review.findings().iter().map(ToString::to_string).collect()
}

fn assert_findings(text: &str, starts: &[&str]) {
    let found = findings(text);
    assert_eq!(found.len(), starts.len(), "{found:#?}");
    for (found, start) in found.iter().zip(starts) {
        assert!(found.starts_with(start), "expected {start:?}; got {found:?}");
    }
}

#[test]
fn each_mistake_is_reported_once_and_in_one_run() {
    let text = GOOD
        .replace("id = \"3f0d\"", "id = 3f0d")
        .replace("10.0.0.132", "pbx2")
        .replace("node.key", "missing.key")
        .replace("tick_ms = 50", "tick_ms = true\ngrace_ms = 3")
        .replace(
            "[\"/usr/bin/docker\", \"start\", \"db\"]",
            "\"/usr/bin/docker start db\"",
        )
        .replace("127.0.0.1:5432", "localhost:5060")
        .replace("systemd", "sytemd");
    assert_findings(
        &text,
        &[
            "6: error: cluster.id: expected one TOML value",
            "14: error: cluster.nodes[1].address: expected the static IP address",
            "23: error: tls.key: ",
            "26: error: timers.tick_ms: expected a whole number of milliseconds, such as 50, or a duration",
            "27: warning: timers.grace_ms: expected at least 200 milliseconds; got 3",
            "34: error: unit[0].start: expected a list of a program's absolute path",
            "37: error: unit[0].health_tcp: expected an IP address and a port, such as \"127.0.0.1:5060\"; got \"localhost:5060\"",
            "41: error: unit[1].sytemd: expected `systemd`; got the unknown key `sytemd`",
        ],
    );
}

#[test]
fn no_value_of_any_key_gives_a_message_from_serde() {
    let directory = Directory::good();
    for key in holdfast_config::keys() {
        let (table, name) = key.rsplit_once('.').unwrap_or(("", &key));
        let header = match table {
            "" => String::new(),
            "unit" | "cluster.nodes" => format!("[[{table}]]"),
            _ => format!("[{table}]"),
        };
        for value in [
            "-1",
            "1.5",
            "true",
            "\"\\u001b\"",
            "[1]",
            "[[]]",
            "{ a = [] }",
            "1979-05-27",
            "99999999999999999999",
        ] {
            let review = Review::of_text(&directory.config(), &format!("{header}\n{name} = {value}\n"));
            for finding in review.findings() {
                let message = &finding.message;
                let is_raw =
                    ["invalid type", "invalid value", "u64", "struct ", "\u{1b}"].map(|raw| message.contains(raw));
                assert!(!is_raw.contains(&true), "{key} = {value}: {finding}");
                let is_about_a_file = finding.key.starts_with("tls.");
                assert!(
                    is_about_a_file || message.starts_with("expected "),
                    "{key} = {value}: {finding}"
                );
            }
        }
    }
}

#[test]
fn durations_and_sizes_may_have_units() {
    let directory = Directory::good();
    let more = "grace_ms = \"2.5s\"\nforgetful_wait_ms = \"1m 30s\"\n[scrub]\nevery_h = \"2 days\"\n[store]\nlog_mib = \"2GiB\"";
    directory.write(&GOOD.replace("tick_ms = 50", more));
    let config = load(&directory.config()).unwrap();
    assert_eq!(config.timers.grace, Duration::from_millis(2500));
    assert_eq!(config.timers.unclean_wait, Duration::from_secs(90));
    assert_eq!(
        (config.scrub.every.as_secs(), config.store.log_bytes),
        (48 * 3600, 2 << 30)
    );
    for (line, start) in [
        (
            "grace_ms = \"5m\"",
            "26: error: timers.grace_ms: expected 0 to 60000 ms",
        ),
        (
            "grace_ms = \"10us\"",
            "26: error: timers.grace_ms: expected a whole number",
        ),
        ("grace_ms = 3s", "26: error: timers.grace_ms: expected one TOML value"),
        ("grace = \"3s\"", "26: error: timers.grace: expected `grace_ms`"),
    ] {
        assert_findings(&GOOD.replace("tick_ms = 50", line), &[start]);
    }
}

#[test]
fn every_common_encoding_gives_the_same_configuration() {
    let directory = Directory::good();
    let expected = load(&directory.config()).unwrap();
    let encodings: [fn(&str) -> Vec<u8>; 4] = [
        |text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes(),
        |text| {
            format!("\u{feff}{text}")
                .encode_utf16()
                .flat_map(u16::to_le_bytes)
                .collect()
        },
        |text| {
            format!("\u{feff}{text}")
                .encode_utf16()
                .flat_map(u16::to_be_bytes)
                .collect()
        },
        |text| [b"# B\xfcro M\xfcnchen\n", text.as_bytes()].concat(),
    ];
    let files = ["holdfast.toml", "ca.pem", "node.pem", "node.key"].map(|name| directory.path(name));
    let texts = files.each_ref().map(|file| fs::read_to_string(file).unwrap());
    for encode in encodings {
        for (file, text) in files.iter().zip(&texts) {
            fs::write(file, encode(text)).unwrap();
        }
        assert_eq!(load(&directory.config()).unwrap(), expected);
    }
}

#[test]
fn a_file_that_cannot_be_read_as_text_is_refused_with_the_cause() {
    let directory = Directory::good();
    let with = |more: &[u8]| [GOOD.as_bytes(), more].concat();
    for (bytes, cause) in [
        (
            with(b"[store]\npath = '/srv/b\xfcro'\n"),
            ":42: store.path: expected UTF-8",
        ),
        (with(b"[store]\nb\xfcro = 1\n"), ":42: syntax: expected UTF-8"),
        (
            GOOD.bytes().flat_map(|byte| [byte, 0]).collect(),
            "UTF-16 without a byte order mark",
        ),
        (GOOD.replace('\n', "\r").into_bytes(), "only carriage returns"),
    ] {
        fs::write(directory.config(), &bytes).unwrap();
        let refused = load(&directory.config()).unwrap_err().to_string();
        assert!(refused.contains(cause), "{refused}");
        // `holdfast config apply` and the edits decode the file first, and check the text later.
        assert!(
            !Review::of_text(&directory.config(), &text::decode(&bytes))
                .findings()
                .is_empty()
        );
    }
}

#[test]
fn a_password_is_never_read_as_another_one() {
    let directory = Directory::good();
    let read = |bytes: &[u8], comment_marks: &[char]| {
        fs::write(directory.path("secret"), bytes).unwrap();
        text::read_intact(&directory.path("secret"), comment_marks)
    };
    assert_eq!(read(b"\xff\xfeb\0\xfc\0", &[]).unwrap(), "bü");
    for bytes in [&b"#b\xfcro"[..], b"p\0w\0", b"p\rw", "\u{feff}\u{feff}pw".as_bytes()] {
        assert!(read(bytes, &[]).is_err(), "{bytes:?}");
    }
    let refused = read(b"# B\xfcro\nPASSWORD='#\xfc'\n", &['#']).unwrap_err();
    assert!(refused.to_string().starts_with("line 2: expected UTF-8"), "{refused}");
}

#[test]
fn probable_mistakes_are_warnings_and_the_file_still_loads() {
    let directory = Directory::good();
    let more = "stop_timeout_ms = 120\nhealth_command = [\"/bin/true\", \"&&\", \"/bin/false\"]\n[mount]\npath = \"/srv/pbx \"\n";
    let text = format!("{GOOD}{more}");
    assert_findings(
        &text,
        &[
            "41: warning: unit[1].stop_timeout_ms: ",
            "42: warning: unit[1].health_command: commands run without a shell",
            "44: warning: mount.path: expected a path without a leading or trailing space",
        ],
    );
    directory.write(&text);
    assert!(load(&directory.config()).is_ok());
}

#[test]
fn input_beyond_a_limit_is_refused() {
    let directory = Directory::good();
    let padded = |size: usize| format!("{GOOD}#{}", " ".repeat(size - GOOD.len() - 1));
    directory.write(&padded(FILE_BYTES_MAX));
    assert!(load(&directory.config()).is_ok());
    directory.write(&padded(FILE_BYTES_MAX + 1));
    for file in [directory.config(), "/dev/zero".into()] {
        let refused = load(&file).unwrap_err();
        let cause = std::error::Error::source(&refused).unwrap().to_string();
        assert!(cause.contains("at most 1 MiB"), "{cause}");
    }
    let units = "[[unit]]\n".repeat(UNITS_MAX);
    assert!(findings(&format!("{GOOD}{units}"))[0].contains("at most 1000 units"));
    let binds = String::from_iter((0..30_000).map(|index| format!("'/srv/{index}', ")));
    let found = findings(&format!(
        "{GOOD}[[unit]]\nname = 'many'\nsystemd = 'a.service'\nbinds = [{binds}]\n"
    ));
    assert!(found[0].contains("at most 1000 directories"), "{found:?}");
    for deep in [
        format!("a = {}", "[".repeat(100_000)),
        format!("{}a = 1", "a.".repeat(100_000)),
        format!(
            "x = {}1{}",
            format!("{{{}a = ", "a.".repeat(78)).repeat(78),
            "}".repeat(78)
        ),
    ] {
        assert!(
            findings(&deep)[0].contains("at most 80 levels"),
            "{:?}",
            findings(&deep)
        );
    }
    let unknown: String = (0..1000).map(|index| format!("k{index} = 1\n")).collect();
    let review = Review::of_text(&directory.config(), &unknown);
    assert!(review.is_truncated() && review.count(Severity::Error) == FINDINGS_MAX);
}
