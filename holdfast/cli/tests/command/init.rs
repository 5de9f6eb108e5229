//! `init`, `config validate` and what they refuse.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use holdfast_config::{Config, Health, Unit, UnitControl};

use super::{at, holdfast, outcome};

const NODES: [&str; 6] = [
    "--node",
    "n1=10.0.0.131",
    "--node",
    "n2=10.0.0.132",
    "--node",
    "n3=10.0.0.133:7500",
];

fn init(out: &Path, more: &[&str]) -> (i32, String, String) {
    let mut arguments = vec!["init", "--cluster", "pbx", "--out", at(out)];
    arguments.extend(more);
    outcome(&holdfast(&arguments))
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

/// A refused `init` says why and leaves nothing behind.
fn refused(more: &[&str], words: &[&str]) {
    let directory = tempfile::tempdir().unwrap();
    let (code, _, complaint) = init(&directory.path().join("out"), more);
    assert_ne!(code, 0);
    for word in words {
        assert!(complaint.contains(word), "{word:?} is missing in: {complaint}");
    }
    assert_eq!(
        fs::read_dir(directory.path()).unwrap().count(),
        0,
        "something was left behind"
    );
}

#[test]
fn each_node_gets_a_complete_directory() {
    let directory = tempfile::tempdir().unwrap();
    let out = directory.path().join("deep/out");
    let mut more = NODES.to_vec();
    more.extend([
        "--vip",
        "10.0.0.130/24",
        "--store",
        "/srv/hf",
        "--mount",
        "/srv/pbx",
        "--log-mib",
        "64",
    ]);
    let (code, said, complaint) = init(&out, &more);
    assert_eq!((code, complaint.as_str()), (0, ""));
    for word in [
        "n3",
        "root@10.0.0.133:/etc/holdfast/",
        "systemctl enable --now holdfast vip-agent",
        "/ca in a safe place",
    ] {
        assert!(said.contains(word), "{word:?} is missing in: {said}");
    }
    assert_eq!(
        (mode(&out), mode(&out.join("ca")), mode(&out.join("ca/ca.key"))),
        (0o700, 0o700, 0o600)
    );
    let mut ids = Vec::new();
    for (this, name) in ["n1", "n2", "n3"].into_iter().enumerate() {
        let own = out.join(name);
        assert_eq!((mode(&own), mode(&own.join("node.key"))), (0o700, 0o600));
        let config = holdfast_config::load(&own.join("holdfast.toml")).unwrap();
        assert_eq!((config.this, config.cluster.nodes[this].name.as_str()), (this, name));
        assert_eq!(
            (config.store.path, config.mount.path),
            (PathBuf::from("/srv/hf"), PathBuf::from("/srv/pbx"))
        );
        assert_eq!(config.store.log_bytes, 64 << 20);
        assert_eq!(config.vip.unwrap().address.to_string(), "10.0.0.130");
        assert_eq!(
            (
                config.cluster.nodes[2].replication_port,
                config.cluster.nodes[2].control_port
            ),
            (7500, 7501)
        );
        ids.push(config.cluster.id);
        let (code, said, _) = outcome(&holdfast(&["config", "validate", at(&own.join("holdfast.toml"))]));
        assert_eq!(code, 0);
        assert!(
            said.contains(&format!(": node {name} (10.0.0.13{})", this + 1)),
            "{said}"
        );
    }
    assert!(ids.iter().all(|id| *id == ids[0] && id.len() == 32), "{ids:?}");
}

#[test]
fn a_node_directory_is_still_valid_after_it_is_moved() {
    let directory = tempfile::tempdir().unwrap();
    let out = directory.path().join("out");
    assert_eq!(init(&out, &NODES).0, 0);
    let elsewhere = directory.path().join("etc");
    fs::rename(out.join("n2"), &elsewhere).unwrap();
    let config = holdfast_config::load(&elsewhere.join("holdfast.toml")).unwrap();
    assert!(config.vip.is_none());
    assert_eq!(config.tls.key, elsewhere.join("node.key"));
}

#[test]
fn the_certificate_of_one_cluster_is_refused_in_another() {
    let directory = tempfile::tempdir().unwrap();
    let (one, other) = (directory.path().join("one"), directory.path().join("other"));
    assert_eq!((init(&one, &NODES).0, init(&other, &NODES).0), (0, 0));
    fs::copy(other.join("n1/ca.pem"), one.join("n1/ca.pem")).unwrap();
    let (code, _, complaint) = outcome(&holdfast(&["config", "validate", at(&one.join("n1/holdfast.toml"))]));
    assert_eq!(code, 1);
    assert!(
        complaint.contains("tls.cert") && complaint.contains("is not signed by the CA"),
        "{complaint}"
    );
}

#[test]
fn an_empty_directory_is_taken_and_a_full_one_is_not() {
    let directory = tempfile::tempdir().unwrap();
    let out = directory.path().join("out");
    fs::create_dir(&out).unwrap();
    assert_eq!(init(&out, &NODES).0, 0);
    let key = fs::read(out.join("ca/ca.key")).unwrap();
    let (code, _, complaint) = init(&out, &NODES);
    assert_eq!(code, 1);
    assert!(
        complaint.contains("is not empty") && complaint.contains("--out"),
        "{complaint}"
    );
    assert_eq!(fs::read(out.join("ca/ca.key")).unwrap(), key);
}

#[test]
fn invalid_arguments_are_refused() {
    refused(&NODES[..4], &["cluster.nodes", "got 2 nodes", "exactly three"]);
    let four = [&NODES[..], &["--node", "n4=10.0.0.134"]].concat();
    refused(&four, &["got 4 nodes", "exactly three"]);
    let third = |node: &'static str| [&NODES[..5], &[node]].concat();
    refused(&third("n2=10.0.0.133"), &["\"n2\"", "different names"]);
    refused(&third("n3=10.0.0.132"), &["both n2 and n3", "different addresses"]);
    refused(&third("../n3=10.0.0.133"), &["\"../n3\"", "lower-case"]);
    refused(&third("ca=10.0.0.133"), &["\"ca\""]);
    refused(&third("n3"), &["\"n3\"", "NAME=ADDRESS"]);
    refused(&third("n3=fd00::3"), &["families"]);
    let with = |option: &'static str, value: &'static str| [&NODES[..], &[option, value]].concat();
    refused(
        &with("--vip", "10.1.0.130/24"),
        &["vip.address", "outside the network of n1"],
    );
    refused(&with("--vip", "10.0.0.130"), &["ADDRESS/PREFIX"]);
    refused(&with("--store", "data"), &["store.path", "absolute"]);
    refused(&with("--log-mib", "1"), &["store.log_mib", "64 to 65536"]);
}

/// Runs `init` with a profile and returns the configuration of n2 and what was printed.
fn init_profile(out: &Path, nodes: &[&str], more: &[&str]) -> (Config, String) {
    let (code, printed, complaint) = init(out, &[nodes, more].concat());
    assert_eq!((code, complaint.as_str()), (0, ""));
    (holdfast_config::load(&out.join("n2/holdfast.toml")).unwrap(), printed)
}

fn sip_probes(config: &Config) -> Vec<String> {
    let probes = config.units.iter().flat_map(|unit| &unit.probes);
    probes
        .filter_map(|probe| match &probe.health {
            Health::Sip(target) => Some(target.to_string()),
            _ => None,
        })
        .collect()
}

#[test]
fn the_kamailio_profile_has_its_units_and_their_files() {
    let directory = tempfile::tempdir().unwrap();
    let out = directory.path().join("out");
    let more = [
        "--vip",
        "10.0.0.130/24",
        "--profile",
        "kamailio",
        "--public-address",
        "203.0.113.7",
    ];
    let (config, printed) = init_profile(&out, &NODES, &more);
    assert!(printed.contains("scp -pr") && printed.contains("password"), "{printed}");
    assert_eq!(sip_probes(&config), ["udp:10.0.0.130:5060", "tcp:10.0.0.130:5060"]);
    let starts_with_the_mount = |unit: &&Unit| !unit.needs_vip && unit.after == Some(Vec::new());
    let early: Vec<_> = config
        .units
        .iter()
        .filter(starts_with_the_mount)
        .map(|unit| &unit.name)
        .collect();
    assert_eq!(early, ["redis", "postgresql"]);
    for unit in &config.units {
        let UnitControl::Command { start, .. } = &unit.control else {
            panic!("{unit:?}")
        };
        let script = out.join("n2").join(start[0].strip_prefix("/etc/holdfast/").unwrap());
        assert_eq!(mode(&script) & 0o100, 0o100, "{}", script.display());
    }
    let settings = fs::read_to_string(out.join("n2/kamailio/settings.sh")).unwrap();
    assert!(settings.contains("PUBLIC_ADDRESS=\"203.0.113.7\""), "{settings}");
}

#[test]
fn every_profile_is_filled_in_for_ipv4_and_ipv6() {
    let ipv6 = ["--node", "n1=fd00::1", "--node", "n2=fd00::2", "--node", "n3=fd00::3"];
    for profile in ["portsip", "kamailio"] {
        for (nodes, vip, host) in [
            (NODES, "10.0.0.130/24", ":10.0.0.130:"),
            (ipv6, "fd00::9/64", ":[fd00::9]:"),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let more = ["--vip", vip, "--mount", "/srv/pbx", "--profile", profile];
            let (config, _) = init_profile(&directory.path().join("out"), &nodes, &more);
            assert_eq!(config.mount.path, Path::new("/srv/pbx"));
            assert!(
                sip_probes(&config).iter().any(|probe| probe.contains(host)),
                "{:?}",
                config.units
            );
            let text = fs::read_to_string(&config.file).unwrap();
            assert!(!text.contains("{vip}") && !text.contains("{mnt}"), "{text}");
        }
    }
}

#[test]
fn wrong_profile_arguments_are_refused() {
    let with_vip = |more: &[&'static str]| [&NODES[..], &["--vip", "10.0.0.130/24"], more].concat();
    refused(&[&NODES[..], &["--profile", "kamailio"]].concat(), &["--vip"]);
    refused(&with_vip(&["--profile", "unknown-pbx"]), &["portsip", "kamailio"]);
    refused(
        &with_vip(&["--profile", "portsip", "--mount", "/srv/a\"b"]),
        &["quotes"],
    );
    refused(
        &with_vip(&["--profile", "portsip", "--public-address", "203.0.113.7"]),
        &["only to --profile kamailio"],
    );
    refused(
        &with_vip(&["--profile", "kamailio", "--public-address", "2001:db8::7"]),
        &["IPv4", "IPv6"],
    );
}

/// The keys that stay describe the site. The page's address is among them, because a file without it opens no port.
#[test]
fn every_other_key_that_init_writes_has_its_default() {
    let directory = tempfile::tempdir().unwrap();
    let out = directory.path().join("out");
    let (code, _, complaint) = init(
        &out,
        &[&NODES[..4], &["--node", "n3=10.0.0.133", "--vip", "10.0.0.130/24"]].concat(),
    );
    assert_eq!(code, 0, "{complaint}");
    let file = out.join("n1/holdfast.toml");
    let written = holdfast_config::load_with_monitoring(&file).unwrap();
    let mut minimal = String::new();
    let mut table = "";
    let text = fs::read_to_string(&file).unwrap();
    for line in text.lines() {
        if line.starts_with('[') {
            table = line.trim_matches(['[', ']']);
        }
        let key = line.split(' ').next().unwrap();
        let keys_of_site = [
            "version",
            "node",
            "[cluster]",
            "[[cluster.nodes]]",
            "name",
            "id",
            "[vip]",
            "address",
        ];
        if keys_of_site.contains(&key) || ["tls", "classes", "web"].contains(&table) {
            minimal += &format!("{line}\n");
        }
    }
    assert!(!minimal.contains("hold_ms") && !minimal.contains("[floors]"));
    fs::write(&file, minimal).unwrap();
    assert_eq!(holdfast_config::load_with_monitoring(&file).unwrap(), written);
}
