//! The distribution's Prometheus, with the files of `deploy/monitoring`.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::Lab;
use holdfast_tests::process::{run, run_ok, run_with_input};
use serde_json::Value;

use super::{TOKEN, curl, lab_with_tls, wait_until};
use crate::common::packages::unpack;
use crate::common::{Appender, DROP_COPIED_MOUNTS, PATIENCE, ready, seconds};

const API: &str = "127.0.0.1:9090";

fn query(lab: &Lab, expression: &str) -> anyhow::Result<Vec<Value>> {
    let (url, data) = (format!("http://{API}/api/v1/query"), format!("query={expression}"));
    let (_, body) = curl(lab.client_command("curl")?, &["--data-urlencode", &data, &url]);
    let answer: Value = serde_json::from_str(&body)?;
    anyhow::ensure!(answer["status"] == "success", "{expression}: {answer}");
    Ok(serde_json::from_value(answer["data"]["result"].clone())?)
}

#[test]
fn prometheus_scrapes_the_lab_and_fires_an_alert_for_a_killed_standby() {
    // Newer distributions have promtool in a package of its own.
    let known = run(Command::new("apt-cache").args(["show", "promtool"]), PATIENCE).unwrap();
    let packages = &["prometheus", "promtool"][..if known.stdout.is_empty() { 1 } else { 2 }];
    let programs = unpack(packages).join("usr/bin");
    let shipped = Path::new("../deploy/monitoring");
    let lab = lab_with_tls();
    let active = ready(&lab);
    let appender = Appender::start(active.mnt().join("file"), true);

    let directory = lab.dir().join("prometheus");
    fs::create_dir(&directory).unwrap();
    for name in ["prometheus.yml", "alerts.yml", "alerts_test.yml"] {
        fs::copy(shipped.join(name), directory.join(name)).unwrap();
    }
    fs::copy(lab.dir().join("conf/n1/ca.pem"), directory.join("holdfast-ca.pem")).unwrap();
    fs::write(directory.join("holdfast.token"), TOKEN).unwrap();
    let hosts = lab
        .nodes()
        .iter()
        .map(|node| format!("{} {}\n", lab.id().address(node.name()), node.name()));
    fs::write(directory.join("hosts"), hosts.collect::<String>()).unwrap();
    let promtool = |words: [&str; 3]| {
        let mut command = lab.client_command(programs.join("promtool")).unwrap();
        run_ok(command.args(words).current_dir(&directory), PATIENCE).unwrap();
    };
    promtool(["check", "config", "prometheus.yml"]);
    promtool(["check", "rules", "alerts.yml"]);
    promtool(["test", "rules", "alerts_test.yml"]);

    // A private mount namespace lets the nodes' names resolve, so the shipped configuration runs unchanged.
    let mut server = lab.client_command("unshare").unwrap();
    server
        .args([
            "--mount",
            "sh",
            "-c",
            &format!(r#"{DROP_COPIED_MOUNTS}; mount --bind hosts /etc/hosts && exec "$@""#),
            "sh",
        ])
        .arg(programs.join("prometheus"))
        .args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"])
        .arg(format!("--web.listen-address={API}"))
        .current_dir(&directory)
        .stderr(File::create(directory.join("log")).unwrap());
    let mut server = server.spawn().unwrap();
    let count = |expression: &str| query(&lab, expression).map_or(0, |found| found.len());
    wait_until("three healthy targets", || count("holdfast_health == 0") == 3);
    wait_until("fsync rates", || {
        count("rate(holdfast_fsync_duration_seconds_count[1m]) > 0") == 1
    });
    assert_eq!(count("ALERTS{alertstate='firing'}"), 0);
    appender.finish();

    let standby = lab.others(active.name())[0];
    standby.kill().unwrap();
    let firing = wait_for("the alert", seconds(90), || {
        Ok(Some(query(&lab, "ALERTS{alertstate='firing'}")?).filter(|firing| !firing.is_empty()))
    });
    let [alert] = &firing.unwrap()[..] else {
        panic!("one cause fires one alert")
    };
    assert!(alert["metric"]["alertname"] == "HoldfastNodeDown" && alert["metric"]["node"] == standby.name());

    let url = format!("https://{}:7402/metrics", active.name());
    let resolve = format!("{}:7402:{}", active.name(), lab.id().address(active.name()));
    let ca = directory.join("holdfast-ca.pem");
    let arguments = [
        "--cacert",
        ca.to_str().unwrap(),
        "--resolve",
        &resolve,
        "--oauth2-bearer",
        TOKEN,
        &url,
    ];
    let (code, metrics) = curl(lab.client_command("curl").unwrap(), &arguments);
    let mut check = lab.client_command(programs.join("promtool")).unwrap();
    let checked = run_with_input(check.args(["check", "metrics"]), metrics.as_bytes(), PATIENCE).unwrap();
    assert!(
        code == 200 && checked.status.success(),
        "{}",
        String::from_utf8_lossy(&checked.stderr)
    );

    // Every metric that the rules and the dashboard use exists, and every query of the dashboard is valid.
    let [rules, dashboard] =
        ["alerts.yml", "grafana-dashboard.json"].map(|name| fs::read_to_string(shipped.join(name)).unwrap());
    let words = [&rules, &dashboard].map(|text| text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'));
    for name in words.into_iter().flatten().filter(|word| word.starts_with("holdfast_")) {
        let family = name.trim_end_matches("_bucket");
        assert!(metrics.contains(&format!("# TYPE {family} ")), "{name}");
    }
    let dashboard: Value = serde_json::from_str(&dashboard).unwrap();
    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().unwrap() {
            let expression = target["expr"].as_str().unwrap();
            query(
                &lab,
                &expression.replace("$cluster", "lab").replace("$__rate_interval", "1m"),
            )
            .unwrap();
        }
    }
    server.kill().unwrap();
    server.wait().unwrap();
}
