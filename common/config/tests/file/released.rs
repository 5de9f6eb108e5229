//! The files that released programs wrote. `scripts/record-sites.sh` records them.

use std::fs;
use std::path::Path;

use holdfast_config::monitoring::Monitoring;
use holdfast_config::{edit, load_with_monitoring, parse_without_keys, render, settings, units_fingerprint};

use crate::directory::GOOD;

const FILE: &str = "/etc/holdfast/holdfast.toml";
const FORMER_KEYS: &str = "internal = true\nlinks = [\"/etc/pbx\"]\nbinds = [\"/var/spool/pbx\"]\n";

#[test]
fn each_released_file_keeps_the_values_that_it_has() {
    let mut count = 0;
    for release in fs::read_dir("../../tests/fixtures/sites").unwrap() {
        for site in fs::read_dir(release.unwrap().path()).unwrap() {
            let path = site.unwrap().path().canonicalize().unwrap().join("holdfast.toml");
            let (config, monitoring) = load_with_monitoring(&path).unwrap();
            let effective = settings::of(&config, &monitoring);
            let written: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
            for table in ["store", "mount", "scrub", "floors", "timers", "vip"] {
                // The first release has no floors.
                let keys = written.get(table).map(|keys| keys.as_table().unwrap());
                for (key, value) in keys.into_iter().flatten() {
                    assert_eq!(effective[&format!("{table}.{key}")], value.to_string(), "{path:?}");
                }
            }
            let units = written.get("unit").map_or(0, |units| units.as_array().unwrap().len());
            assert_eq!(config.units.len(), units, "{path:?}");
            assert_eq!(config.classes.len(), written["classes"].as_table().unwrap().len());
            count += 1;
        }
    }
    assert_eq!(count, 10);
}

#[test]
fn links_load_as_binds_and_are_compared_as_the_file_has_them() {
    let file = Path::new(FILE);
    let config = parse_without_keys(file, &format!("{GOOD}{FORMER_KEYS}")).unwrap();
    assert_eq!(config.units[1].binds, ["/var/spool/pbx", "/etc/pbx"].map(Path::new));
    assert_eq!(parse_without_keys(file, &render(&config)).unwrap().units, config.units);

    let compared = settings::of(&config, &Monitoring::default());
    assert_eq!(compared["unit.pbx.internal"], "true");
    assert_eq!(compared["unit.pbx.links"], r#"["/etc/pbx"]"#);
    assert_eq!(compared["unit.pbx.binds"], r#"["/var/spool/pbx"]"#);
}

#[test]
fn the_units_have_the_fingerprint_that_they_have_in_the_latest_release() {
    let compose = r#"[[unit]]
        name = "containers"
        compose = "/compose.yml"
        health_tcp = ["127.0.0.1:80", { service = "nats", target = "127.0.0.1:4222" }]"#;
    let config = parse_without_keys(Path::new(FILE), &format!("{GOOD}{compose}\n{FORMER_KEYS}")).unwrap();
    // 0.5.0 hashes this text.
    let released = concat!(
        r#"[Unit { name: "containers", control: Compose(Compose { file: "/compose.yml", project: None, "#,
        "non_critical: [], critical_services: [], docker_socket: None }), health: Some(Tcp(127.0.0.1:80)), ",
        r#"more_health: [Tcp(127.0.0.1:4222)], probe_services: {1: "nats"}, health_every: 1s, health_timeout: 5s, "#,
        "health_grace: 10s, health_failures: 3, start_timeout: 60s, stop_timeout: 30s, internal: true, ",
        "critical: true, restarts: 1, restart_window: 600s, after: None, needs_vip: true, calls_command: [], ",
        r#"compare: [], requires: [], links: ["/etc/pbx"], binds: ["/var/spool/pbx"], keep_local: [], "#,
        "local_data: [], version_command: [], manual_stop_limit: None, health_overload: None, ",
        r#"restores_calls: false, check_command: [], drop_in: "", cluster_only: false }]"#,
    );
    let hash = blake3::hash(released.as_bytes()).to_hex();
    assert_eq!(units_fingerprint(&config.units[2..]), &hash[..16]);
}

#[test]
fn a_migration_writes_links_as_binds() {
    let added = ["/etc/pbx".into(), "/srv/faxes".into()];
    let (text, config) = edit::with_binds(Path::new(FILE), &format!("{GOOD}{FORMER_KEYS}"), &added).unwrap();
    assert!(!text.contains("links"), "{text}");
    assert_eq!(config.units[0].binds, [Path::new("/srv/faxes")]);
    assert_eq!(config.units[1].binds, ["/var/spool/pbx", "/etc/pbx"].map(Path::new));
}
