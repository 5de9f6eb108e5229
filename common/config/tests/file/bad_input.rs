//! Tests that each mistake is refused with a message that names the file, the line, the key and the expected value.

use std::fs;

use crate::directory::{Directory, GOOD, params};
use holdfast_config::load;
use holdfast_config::tls_files::first_end;
use rcgen::KeyPair;

/// Loads the configuration, which must fail, and returns the error message including its source.
fn refusal(directory: &Directory) -> String {
    let error = load(&directory.config()).expect_err("must be refused");
    match std::error::Error::source(&error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}

fn has(message: &str, parts: &[&str]) {
    for part in parts {
        assert!(message.contains(part), "{part:?} is missing in: {message}");
    }
}

/// Replaces one piece of the good file and checks that the message names the line, the key and these words.
fn refuses(piece: &str, instead: &str, line: usize, key: &str, words: &[&str]) {
    assert_eq!(GOOD.matches(piece).count(), 1, "{piece:?} must be in the file once");
    let directory = Directory::good();
    directory.write(&GOOD.replace(piece, instead));
    let message = refusal(&directory);
    has(
        &message,
        &[&format!("{}:{line}: {key}: ", directory.config().display())],
    );
    has(&message, words);
}

/// Checks that this value of a key in `[timers]` is refused.
fn refuses_timer(key: &str, value: &str, words: &[&str]) {
    let line = format!("{key} = {value}");
    refuses("tick_ms = 50", &line, 26, &format!("timers.{key}"), words);
}

/// Checks that this value of a further key in `[vip]` is refused.
fn refuses_in_vip(key: &str, value: &str, words: &[&str]) {
    let lines = format!("130/24\"\n{key} = {value}");
    refuses("130/24\"", &lines, 30, &format!("vip.{key}"), words);
}

fn tls_refused(spoil: impl FnOnce(&Directory), line: usize, key: &str, words: &[&str]) {
    let directory = Directory::good();
    spoil(&directory);
    let message = refusal(&directory);
    has(&message, &[&format!("holdfast.toml:{line}: {key}: ")]);
    has(&message, words);
}

#[test]
fn the_good_file_is_good() {
    let directory = Directory::good();
    let config = load(&directory.config()).unwrap();
    assert_eq!(config.this, 0);
    assert_eq!(config.units.len(), 2);
    assert_eq!(config.tls.key, directory.path("node.key"));
}

#[test]
fn no_file() {
    let directory = Directory::good();
    fs::remove_file(directory.config()).unwrap();
    has(
        &refusal(&directory),
        &["holdfast.toml", "cannot read", "holdfast init", "No such file"],
    );
}

#[test]
fn not_toml() {
    refuses(
        "node = \"n1\"",
        "node = n1",
        2,
        "node",
        &["got `node = n1`", "TOML", "\"double quotes\""],
    );
    refuses("[timers]", "[timers", 25, "syntax", &["TOML", "[table]"]);
}

#[test]
fn unknown_keys() {
    refuses(
        "node = \"n1\"",
        "nodes = \"n1\"",
        2,
        "nodes",
        &["unknown key `nodes`", "`node`"],
    );
    refuses_timer("tick", "50", &["unknown key `tick`", "`tick_ms`"]);
    let name = "name = \"n2\"";
    refuses(
        name,
        "name = \"n2\"\nport = 1",
        14,
        "cluster.nodes[1].port",
        &["unknown key `port`", "`replication_port`"],
    );
    refuses(
        "systemd",
        "sytemd",
        40,
        "unit[1].sytemd",
        &["unknown key `sytemd`", "`systemd`"],
    );
}

#[test]
fn wrong_types() {
    refuses_timer(
        "tick_ms",
        "\"50\"",
        &["number of milliseconds, such as 50", "got the string \"50\""],
    );
    refuses_timer("tick_ms", "-5", &["expected a whole number", "got -5"]);
}

#[test]
fn versions() {
    refuses("version = 1", "version = 2", 1, "version", &["got 2", "version = 1"]);
    refuses("version = 1", "", 1, "version", &["is missing", "version = 1"]);
}

#[test]
fn two_or_four_nodes() {
    let third = "[[cluster.nodes]]\nname = \"n3\"\naddress = \"10.0.0.133\"\n";
    refuses(third, "", 8, "cluster.nodes", &["2 nodes", "exactly three"]);
    let fourth = format!("{third}{}", third.replace("n3", "n4").replace("133", "134"));
    refuses(third, &fourth, 8, "cluster.nodes", &["4 nodes", "exactly three"]);
}

#[test]
fn nodes_that_are_not_distinct() {
    refuses(
        "name = \"n2\"",
        "name = \"n1\"",
        13,
        "cluster.nodes[1].name",
        &["\"n1\" twice", "different"],
    );
    for (address, words) in [
        ("10.0.0.132", ["both n2 and n3", "different addresses"]),
        ("fd00::1", ["families", "all three IPv4"]),
    ] {
        refuses("10.0.0.133", address, 18, "cluster.nodes[2].address", &words);
    }
}

#[test]
fn nodes_that_cannot_be() {
    refuses(
        "name = \"n2\"",
        "name = \"N 2\"",
        13,
        "cluster.nodes[1].name",
        &["\"N 2\"", "lower-case"],
    );
    for (address, words) in [
        ("pbx2.example", ["got \"pbx2.example\"", "10.0.0.131"]),
        ("0.0.0.0", ["0.0.0.0", "static IP address"]),
    ] {
        refuses("10.0.0.132", address, 14, "cluster.nodes[1].address", &words);
    }
    refuses(
        "node = \"n1\"",
        "node = \"n4\"",
        2,
        "node",
        &["got \"n4\"", "n1, n2, n3"],
    );
    let ports = "10.0.0.132\"\nreplication_port = 7401";
    refuses(
        "10.0.0.132\"",
        ports,
        12,
        "cluster.nodes[1].control_port",
        &["7401", "two different ports"],
    );
    let port = "10.0.0.132\"\ncontrol_port = 70000";
    refuses(
        "10.0.0.132\"",
        port,
        15,
        "cluster.nodes[1].control_port",
        &["70000", "1 to 65535"],
    );
}

#[test]
fn addresses_that_cannot_be_the_vip() {
    for (address, words) in [
        ("10.0.1.130/24", ["outside the network of n1", "all three nodes"]),
        ("10.0.0.130/30", ["outside the network", "all three nodes"]),
        ("10.0.0.132/24", ["static address of n2", "free address"]),
        ("10.0.0.130", ["prefix", "10.0.0.130/24"]),
        ("10.0.0.130/33", ["prefix", "10.0.0.130/24"]),
        ("10.0.0.255/24", ["no machine can have", "free address"]),
    ] {
        refuses("10.0.0.130/24", address, 29, "vip.address", &words);
    }
    refuses_in_vip("interface", "\"\"", &["\"\"", "eth0"]);
}

#[test]
fn timers_out_of_range() {
    refuses_timer("tick_ms", "5", &["5 ms", "10 to 1000 ms"]);
    refuses_timer("election_ticks", "4", &["got 4", "5 to 1000"]);
    refuses_timer(
        "election_ticks",
        "6",
        &["three times heartbeat_ticks (2)", "at least 7"],
    );
    refuses_timer("heartbeat_ticks", "0", &["got 0", "1 to 100"]);
    refuses_timer("grace_ms", "90000", &["90000 ms", "0 to 60000 ms"]);
    let deadline = "[mount]\nrequest_deadline_ms = 2000\n[vip]";
    refuses(
        "[vip]",
        deadline,
        29,
        "mount.request_deadline_ms",
        &["got 2000 ms", "more than 3000"],
    );
}

#[test]
fn a_watchdog_that_cannot_be_used() {
    let with = |lines: &str| format!("[watchdog]\n{lines}\n[vip]");
    let (device, timeout) = ("watchdog.device", "watchdog.timeout_s");
    refuses(
        "[vip]",
        &with("timeout_s = 10"),
        28,
        device,
        &["is missing", "/dev/watchdog"],
    );
    refuses("[vip]", &with("device = \"watchdog\""), 29, device, &["absolute"]);
    let short = "device = \"/dev/watchdog\"\ntimeout_s = 2";
    refuses("[vip]", &with(short), 30, timeout, &["2 s", "10 to 120 s"]);
}

#[test]
fn timers_that_break_the_vip_inequality() {
    let key = "vip.renew_min_lease_ms";
    let never = ["got 600 ms", "less than 590", "lease 940"];
    refuses_in_vip("renew_min_lease_ms", "600", &never);
    // A short tick makes the lease too short for the default `renew_min_lease_ms`. That key is not in the file, so the
    // error has the line of its table.
    refuses(
        "tick_ms = 50",
        "tick_ms = 20",
        28,
        key,
        &["got 550 ms", "election_ticks"],
    );
    let longer = ["got 1300 ms", "less than 1300"];
    refuses_in_vip("renew_min_lease_ms", "1300", &longer);
    let third = ["got 400 ms", "at most 333"];
    refuses_in_vip("renew_every_ms", "400", &third);
    let drift = ["drift apart", "at most 50"];
    refuses_timer("drift_permille", "60", &drift);
    refuses_in_vip("valid_s", "4", &["4 s", "1 to 3 s"]);
}

#[test]
fn impossible_paths_are_refused() {
    let before_vip = |text: &str| format!("{text}\n\n[vip]");
    let refused = |text: &str, key, words: &[&str]| refuses("[vip]", &before_vip(text), 29, key, words);
    refused("[store]\npath = \"data\"", "store.path", &["\"data\"", "absolute"]);
    refused("[store]\npath = \"/srv/../etc\"", "store.path", &["\"..\"", "absolute"]);
    refused("[mount]\npath = \"/\"", "mount.path", &["\"/\"", "absolute"]);
    for (path, cause) in [
        ("/var/lib/holdfast/", "store.path"),
        ("/var/lib/holdfast/mnt", "inside the other"),
        ("/var/lib", "inside the other"),
    ] {
        let table = format!("[mount]\npath = \"{path}\"");
        refused(&table, "mount.path", &[cause, "two different"]);
    }
    refused("[store]\nlog_mib = 63", "store.log_mib", &["63 MiB", "64 to 65536 MiB"]);
    refused(
        "[store]\nlog_mib = 65537",
        "store.log_mib",
        &["65537 MiB", "64 to 65536 MiB"],
    );
    let long = format!("node = \"n1\"\nsocket = \"/run/{}\"", "x".repeat(103));
    refuses("node = \"n1\"", &long, 3, "socket", &["108 bytes", "at most 107"]);
    let hidden = "node = \"n1\"\nsocket = \"/var/lib/portsip/s\"";
    refuses(
        "node = \"n1\"",
        hidden,
        3,
        "socket",
        &["would hide it", "outside /var/lib/portsip"],
    );
}

#[test]
fn units_that_cannot_be() {
    refuses(
        "name = \"pbx\"\nsys",
        "name = \"db\"\nsys",
        39,
        "unit[1].name",
        &["twice", "different name"],
    );
    refuses(
        "[\"/usr/bin/docker\", \"start\", \"db\"]",
        "[]",
        33,
        "unit[0].start",
        &["got []", "absolute path"],
    );
    refuses(
        "/usr/bin/pgrep",
        "pgrep",
        35,
        "unit[0].status",
        &["\"pgrep\"", "absolute path"],
    );
    refuses(
        "start = [\"/usr/bin/docker\", \"start\", \"db\"]\n",
        "",
        31,
        "unit[0].start",
        &["is missing", "one of systemd, compose, ocf and start"],
    );
    let both = "systemd = \"portsip.service\"\nkill = [\"/bin/kill\"]";
    refuses(
        "systemd = \"portsip.service\"",
        both,
        41,
        "unit[1].kill",
        &["a unit with systemd", "only in a unit that has start"],
    );
    for (service, words) in [
        ("portsip", ["\"portsip\"", "portsip.service"]),
        (
            "postgresql.service",
            ["has no process", "postgresql@VERSION-CLUSTER.service"],
        ),
    ] {
        refuses("portsip.service", service, 40, "unit[1].systemd", &words);
    }
    refuses(
        "127.0.0.1:5432",
        "localhost",
        36,
        "unit[0].health_tcp",
        &["localhost", "127.0.0.1:5060"],
    );
    let tcp = "health_tcp = \"127.0.0.1:5432\"";
    refuses(
        tcp,
        "health_http = \"https://a/\"",
        36,
        "unit[0].health_http",
        &["https://a/", "http://HOST"],
    );
    for port in ["82222", "8O80", "0"] {
        let url = format!("http://127.0.0.1:{port}/");
        refuses(
            tcp,
            &format!("health_http = \"{url}\""),
            36,
            "unit[0].health_http",
            &[&url, "http://HOST:PORT"],
        );
    }
    for (line, key, words) in [
        (
            "health_sip = \"127.0.0.1:5060\"",
            "health_sip",
            ["got \"127.0.0.1:5060\"", "udp:"],
        ),
        (
            "health_sip = [\"udp:pbx:5060\", \"sctp:pbx:5060\"]",
            "health_sip",
            ["sctp", "tls"],
        ),
        ("health_http = 80", "health_http", ["80", "list of these"]),
        (
            "health_command = \"/bin/true\"",
            "health_command",
            ["got the string", "its arguments"],
        ),
        ("after = [\"later\"]", "after", ["later", "earlier in this file"]),
        ("compare = [\"etc/pbx\"]", "compare", ["etc/pbx", "absolute"]),
        ("health_every_ms = 0", "health_every_ms", ["0 ms", "100 to 600000 ms"]),
        ("restarts = 101", "restarts", ["101", "0 to 100"]),
        (
            "critical_services = [\"calls\"]",
            "critical_services",
            ["a unit with start", "has compose"],
        ),
        (
            "non_critical = [\"board\"]",
            "non_critical",
            ["a unit with start", "has compose"],
        ),
    ] {
        refuses(tcp, &format!("{tcp}\n{line}"), 37, &format!("unit[0].{key}"), &words);
    }
    let systemd = "systemd = \"portsip.service\"";
    refuses(
        systemd,
        "ocf = \"../x:pgsql\"",
        40,
        "unit[1].ocf",
        &["../x", "PROVIDER:TYPE"],
    );
    refuses(
        systemd,
        "compose = \"pbx.yml\"",
        40,
        "unit[1].compose",
        &["pbx.yml", "absolute"],
    );
}

#[test]
fn files_that_are_missing_or_no_certificates() {
    for (name, line, key, expected) in [
        ("ca.pem", 21, "tls.ca", "expected a certificate in PEM form"),
        ("node.pem", 22, "tls.cert", "expected a certificate in PEM form"),
        ("node.key", 23, "tls.key", "private key in PEM form"),
    ] {
        let remove = |directory: &Directory| fs::remove_file(directory.path(name)).unwrap();
        let unreadable = format!("{name} cannot be read");
        tls_refused(remove, line, key, &[&unreadable, "holdfast init"]);
        let spoil = |directory: &Directory| fs::write(directory.path(name), "garbage").unwrap();
        tls_refused(spoil, line, key, &[expected]);
    }
}

#[test]
fn of_all_certificates_the_first_to_run_out_is_named() {
    let directory = Directory::good();
    directory.certify(&params("n1", -1, 20));
    let config = load(&directory.config()).unwrap();
    let end = first_end(&config.tls).unwrap();
    assert_eq!(end.file, directory.path("node.pem"));
    let in_days = (end.unix_s - i64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_secs()).unwrap()) / 86_400;
    assert!((19..=20).contains(&in_days), "{end:?}");
    // While a CA is replaced, its file holds the old one and the new one.
    let old = Directory::good();
    let both = fs::read_to_string(directory.path("ca.pem")).unwrap() + &fs::read_to_string(old.path("ca.pem")).unwrap();
    fs::write(directory.path("ca.pem"), both).unwrap();
    assert_eq!(first_end(&load(&directory.config()).unwrap().tls), Some(end));
}

#[test]
fn certificates_out_of_their_time() {
    let expired = |directory: &Directory| directory.certify(&params("n1", -10, -1));
    tls_refused(
        expired,
        22,
        "tls.cert",
        &["expired on 2", "holdfast node certify", "clock"],
    );
    let directory = Directory::good();
    for (from_days, to_days, is_accepted) in [(-10, -1, false), (1000, 2000, true)] {
        directory.certify(&params("n1", from_days, to_days));
        assert_eq!(load(&directory.config()).is_ok(), is_accepted);
        let certificate = fs::read_to_string(directory.path("node.pem")).unwrap();
        let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
        let by_peers = holdfast_config::tls_files::refusal(&directory.path("ca.pem"), &certificate, "n1", now_ms);
        assert_eq!(by_peers.is_none(), is_accepted, "{by_peers:?}");
    }
}

#[test]
fn certificates_of_somebody_else() {
    let other = |directory: &Directory| directory.certify(&params("n2", -1, 10));
    tls_refused(
        other,
        22,
        "tls.cert",
        &["certificate of \"n2, n2\"", "\"n1\" as its common name"],
    );
    let two_names = |directory: &Directory| {
        let mut params = params("n1", -1, 10);
        params
            .subject_alt_names
            .push(rcgen::SanType::DnsName("n2".try_into().unwrap()));
        directory.certify(&params);
    };
    tls_refused(two_names, 22, "tls.cert", &["n1, n1, n2", "only DNS name"]);
    tls_refused(
        Directory::change_ca,
        22,
        "tls.cert",
        &["is not signed by the CA", "ca.pem", "holdfast init"],
    );
}

#[test]
fn keys_that_others_can_read_or_that_do_not_fit() {
    for mode in [0o640, 0o604, 0o660] {
        tls_refused(
            |directory| directory.key_mode(mode),
            23,
            "tls.key",
            &[&format!("mode {mode:04o}"), "chmod 600"],
        );
    }
    let foreign = |directory: &Directory| {
        fs::write(directory.path("node.key"), KeyPair::generate().unwrap().serialize_pem()).unwrap();
    };
    tls_refused(
        foreign,
        23,
        "tls.key",
        &["does not match the certificate", "holdfast init"],
    );
}

#[test]
fn classes_that_cannot_be() {
    let with = |lines: &str| format!("[classes]\n{lines}\n[vip]");
    refuses(
        "[vip]",
        &with("\"a\" = \"fast\""),
        29,
        "classes.a",
        &["got \"fast\"", "one of default"],
    );
    for path in ["", "/a", "../a", "a/../b", "."] {
        let line = format!("\"{path}\" = \"logs\"");
        refuses(
            "[vip]",
            &with(&line),
            29,
            &format!("classes.{path:?}"),
            &["below the mount"],
        );
    }
    let twice = "\"a//b\" = \"logs\"\n\"a/b\" = \"prompts\"";
    refuses("[vip]", &with(twice), 30, "classes.\"a/b\"", &["only once"]);
}
