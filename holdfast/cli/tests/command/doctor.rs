//! `doctor` before the daemons run, on loopback addresses. The cluster tests cover it with running daemons.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener;
use std::thread;

use serde_json::Value;

use super::validate::Site;
use super::{at, holdfast, outcome};

fn doctor(arguments: &[&str]) -> (i32, Value) {
    let (code, printed, complaint) = outcome(&holdfast(&[&["doctor", "--json"], arguments].concat()));
    let report: Value = serde_json::from_str(&printed).unwrap_or_else(|_| panic!("{printed}{complaint}"));
    for finding in report["findings"].as_array().unwrap() {
        let needs_advice = finding["status"] == "warning" || finding["status"] == "failed";
        assert!(!needs_advice || finding["advice"].is_string(), "{finding}");
    }
    assert_eq!(code, i32::from(report["status"] == "failed"), "{report:#}");
    (code, report)
}

fn statuses<'a>(report: &'a Value, check: &str) -> Vec<&'a str> {
    let findings = report["findings"].as_array().unwrap().iter();
    let findings = findings.filter(|finding| finding["check"] == check);
    findings.map(|finding| finding["status"].as_str().unwrap()).collect()
}

#[test]
fn stopped_nodes_test_both_directions_when_they_wait_for_each_other() {
    let site = Site::new("127.38.5.");
    let (_, alone) = doctor(&["--config", at(&site.config())]);
    assert_eq!(
        statuses(&alone, "ports"),
        ["warning", "warning", "skipped", "skipped"].repeat(2),
        "{alone:#}"
    );
    assert_eq!(statuses(&alone, "cluster"), ["warning"]);
    assert_eq!(statuses(&alone, "sync-latency").len(), 1);
    assert!(
        !site.path("store").exists() && !site.path("mount").exists(),
        "doctor must create nothing"
    );

    let configs = ["n1", "n2", "n3"].map(|node| site.path(&format!("out/{node}/holdfast.toml")));
    let together = configs.map(|config| thread::spawn(move || doctor(&["--wait", "60s", "--config", at(&config)]).1));
    for report in together.map(|thread| thread.join().unwrap()) {
        assert_eq!(statuses(&report, "ports"), ["ok"; 8], "{report:#}");
        assert!(!statuses(&report, "tls").contains(&"failed"), "{report:#}");
    }
}

#[test]
fn an_unsuitable_store_and_a_dead_docker_engine_are_failures() {
    let site = Site::new("127.38.6.");
    fs::write(site.path("compose.yml"), "services: {}\n").unwrap();
    site.append("[[unit]]\nname = 'pbx'\ncompose = '{dir}/compose.yml'\ndocker_socket = '{dir}/d'\n");
    let engine = UnixListener::bind(site.path("d")).unwrap();
    let engine = thread::spawn(move || {
        let (mut stream, _) = engine.accept().unwrap();
        assert!(stream.read(&mut [0; 1024]).unwrap() > 0);
        stream
            .write_all(b"HTTP/1.0 200 OK\r\n\r\n{\"Version\":\"27.1.0\"}")
            .unwrap();
    });
    let (_, report) = doctor(&["--config", at(&site.config())]);
    assert!(report.to_string().contains("Docker 27.1.0 answers"), "{report:#}");
    engine.join().unwrap();

    fs::write(site.path("store"), "").unwrap();
    let (code, report) = doctor(&["--config", at(&site.config())]);
    assert_eq!(
        (code, statuses(&report, "docker")[0], statuses(&report, "store")[0]),
        (1, "failed", "failed")
    );
}

#[test]
fn a_bundle_is_private_and_has_no_secrets_even_if_the_configuration_is_invalid() {
    let site = Site::new("127.38.7.");
    let bundle = site.path("bundle.tar.gz");
    let key = fs::read_to_string(site.path("out/n1/node.key")).unwrap();
    for addition in [
        "[alerts]\nwebhook = 'http://127.38.7.1:9/hunter2'\n[[unit]]\nname = 'a'\nstart = ['/bin/pbx --key hunter2']\n",
        "stop = 'pbx hunter2'\npassword = 'hunter2'\n",
        "kill = hunter2\n",
    ] {
        site.append(addition);
        doctor(&["--config", at(&site.config()), "--bundle", at(&bundle)]);
        assert_eq!(fs::metadata(&bundle).unwrap().permissions().mode() & 0o777, 0o600);
        let mut contents = String::new();
        let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(fs::File::open(&bundle).unwrap()));
        for mut entry in archive.entries().unwrap().map(Result::unwrap) {
            contents += &entry.path().unwrap().to_string_lossy();
            entry.read_to_string(&mut contents).unwrap();
        }
        assert!(contents.contains("bundle/holdfast.toml") && contents.contains("bundle/doctor.json"));
        assert!(
            !contents.contains("hunter2") && !contents.contains(key.lines().nth(1).unwrap()),
            "{contents}"
        );
    }
    let before = fs::read(site.config()).unwrap();
    let refused = holdfast(&["doctor", "--config", at(&site.config()), "--bundle", at(&site.config())]);
    assert_eq!((outcome(&refused).0, fs::read(site.config()).unwrap()), (2, before));
}
