//! Tests that loading the output of `render` gives the original configuration.

use std::path::Path;

use crate::directory::Directory;
use holdfast_config::{Config, Health, Unit, UnitControl, Vip, Watchdog, load, load_without_keys, render};
use proptest::prelude::*;

fn again(config: &Config) -> Config {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("holdfast.toml");
    std::fs::write(&file, render(config)).unwrap();
    let mut loaded = load_without_keys(&file).unwrap_or_else(|error| panic!("{error}\n{}", render(config)));
    loaded.file.clone_from(&config.file);
    loaded
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(ToString::to_string).collect()
}

#[test]
fn a_good_configuration() {
    let directory = Directory::good();
    let config = load(&directory.config()).unwrap();
    directory.write(&render(&config));
    assert_eq!(load(&directory.config()).unwrap(), config);
    let text = std::fs::read_to_string(directory.config()).unwrap();
    assert!(
        text.contains("\nkey = \"node.key\"\n"),
        "a folder that is copied elsewhere must still fit together: {text}"
    );
}

#[test]
fn a_hold_that_is_turned_off_stays_off() {
    let mut config = load(&Directory::good().config()).unwrap();
    assert_eq!(config.timers.hold.as_secs(), 300);
    config.timers.hold = std::time::Duration::ZERO;
    assert_eq!(again(&config).timers, config.timers);
}

#[test]
fn without_vip_and_units() {
    let directory = Directory::good();
    let config = Config {
        vip: None,
        watchdog: None,
        units: Vec::new(),
        ..load(&directory.config()).unwrap()
    };
    directory.write(&render(&config));
    assert_eq!(load(&directory.config()).unwrap(), config);
}

#[test]
fn every_kind_of_unit_and_probe_is_read_and_written_back() {
    let directory = Directory::good();
    let units = r#"
[[unit]]
name = "board"
start = ["/usr/bin/board"]
critical = false
after = []
needs_vip = false
restarts = 0
health_grace_ms = 0
health_command = [["/bin/true"], ["/bin/test", "a"]]
health_sip = ["udp:pbx.example:5060", "TLS:[fd00::1]:5061"]
[[unit]]
name = "pgsql"
ocf = "ocf:heartbeat:pgsql"
parameters = { pgdata = "/var/lib/portsip/postgresql", pgport = 5433 }
[[unit]]
name = "containers"
compose = "/opt/pbx/compose.yml"
compose_project = "pbx"
docker_socket = "/run/docker.sock"
non_critical = ["databoard"]
health_tcp = ["127.0.0.1:80", { service = "nats", target = "127.0.0.1:4222" }]
health_command = { service = "database", target = ["/bin/true"] }
after = ["pgsql"]
compare = ["/opt/pbx", "/etc/firewalld"]
requires = ["/usr/bin/php"]
"#;
    let text = std::fs::read_to_string(directory.config()).unwrap() + units;
    std::fs::write(directory.config(), &text).unwrap();
    let config = load(&directory.config()).unwrap();
    let [.., board, pgsql, containers] = config.units.as_slice() else {
        panic!("three units were added");
    };
    let services = Vec::from_iter(containers.probes.iter().map(|probe| probe.service.as_deref()));
    assert_eq!(services, [Some("database"), None, Some("nats")]);
    assert_eq!((board.probes.len(), board.critical, board.restarts), (4, false, 0));
    assert!(matches!(&pgsql.control, UnitControl::Ocf(ocf) if ocf.parameters["pgport"] == "5433"));
    assert_eq!(containers.compare.len(), 2);
    assert_eq!(containers.requires.len(), 1);
    assert_eq!(again(&config).units, config.units);

    std::fs::write(
        directory.config(),
        text.replace("after = [\"pgsql\"]", "after = [\"board\"]"),
    )
    .unwrap();
    let refused = load(&directory.config()).unwrap_err().to_string();
    assert!(refused.contains("cannot wait for the non-critical unit"), "{refused}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]
    #[test]
    fn any_configuration(argument in "[\\PC&&[^\u{fffd}]]*", mount in "/[ -~&&[^/.]]{1,20}x", failures in 1u32..100, renew in 50u64..200) {
        let directory = Directory::good();
        let mut config = load(&directory.config()).unwrap();
        config.tls.ca = Path::new("/etc/pki/ca.pem").to_path_buf();
        (config.tls.cert, config.tls.key) = (config.tls.ca.clone(), config.tls.ca.clone());
        config.mount.path = mount.into();
        let start = words(&["/bin/sh", "-c", &argument, "\"'\\\n\t"]);
        let control = UnitControl::Command { stop: start.clone(), status: start.clone(), kill: start.clone(), revive: start.clone(), start };
        let probes = vec![Health::Command(words(&["/bin/true", &argument])).into()];
        config.units.push(Unit { probes, health_failures: failures, internal: failures % 2 == 0, ..Unit::new("odd", control) });
        config.watchdog = Some(Watchdog::new("/dev/watchdog1"));
        config.vip = config.vip.map(|vip| Vip { renew_every: std::time::Duration::from_millis(renew), ..vip });
        prop_assert_eq!(again(&config), config);
    }
}
