//! The webhook and the alert command.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use holdfast_tests::clock::pause;
use holdfast_tests::lab::{Lab, LabOptions};
use parking_lot::Mutex;
use serde_json::Value;

use super::{TOKEN, add_settings, get, holdfast, metric, wait_event, wait_until, write_secret};
use crate::common::{lab, log, ready, seconds, wait_logged, wait_other, wait_problem};

const SECRET_PATH: &str = "/hook/secret-path";

#[derive(Debug, Clone)]
struct Delivery {
    head: String,
    event: Value,
}

/// A webhook receiver on the lab's client machine.
struct Receiver(Arc<Mutex<Vec<Delivery>>>);

impl Receiver {
    /// Starts the receiver and configures all nodes to use it. `answer` gets the deliveries so far, including the
    /// current one. It returns an HTTP status code, or `None` to hang.
    fn start(lab: &Lab, settings: &str, answer: impl Fn(&[Delivery]) -> Option<u16> + Send + 'static) -> Self {
        let address = lab.id().address("client");
        let listener = lab.client_netns().run(|| Ok(TcpListener::bind((address, 0))?)).unwrap();
        let url = format!("http://{}{SECRET_PATH}", listener.local_addr().unwrap());
        let deliveries = Arc::new(Mutex::new(Vec::new()));
        let shared = Arc::clone(&deliveries);
        thread::spawn(move || {
            let mut hanging = Vec::new();
            for mut stream in listener.incoming().flatten() {
                let Some(delivery) = read(&stream) else { continue };
                let mut all = shared.lock();
                all.push(delivery);
                match answer(&all) {
                    Some(code) => drop(write!(stream, "HTTP/1.1 {code} X\r\ncontent-length: 0\r\n\r\n")),
                    None => hanging.push(stream),
                }
            }
        });
        for node in lab.nodes() {
            write_secret(&node.dir().join("hook.token"), TOKEN);
            let settings = settings.replace("{lab}", lab.dir().to_str().unwrap());
            add_settings(
                node,
                &format!("[alerts]\nwebhook = '{url}'\nwebhook_token_file = 'hook.token'\n{settings}"),
            );
        }
        for node in lab.nodes() {
            wait_logged(node, "holdfast", &["applied the changes to [web] and [alerts]"]);
        }
        Self(deliveries)
    }

    /// Returns the kinds of all alerts, except for `disk-slow`, which a busy test machine can cause.
    fn incidents(&self) -> Vec<Value> {
        let all = self.0.lock();
        let events = all.iter().map(|delivery| &delivery.event);
        events
            .filter(|event| event["problem"]["id"] != "disk-slow")
            .map(|event| event["kind"].clone())
            .collect()
    }

    fn of_kind(&self, kind: &str) -> Vec<Delivery> {
        let mut all = self.0.lock().clone();
        all.retain(|delivery| delivery.event["kind"] == kind);
        all
    }
}

fn read(stream: &TcpStream) -> Option<Delivery> {
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while reader.read_line(&mut head).ok()? > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "))?;
    let mut body = vec![0; length.parse().ok()?];
    reader.read_exact(&mut body).ok()?;
    Some(Delivery {
        head,
        event: serde_json::from_slice(&body).ok()?,
    })
}

#[test]
fn a_failover_is_sent_once_by_one_node_to_the_webhook_and_the_command() {
    let lab = lab(LabOptions::default());
    let old = ready(&lab);
    let command = r#"command = ["/bin/sh", "-c", "{ printf '%s ' $HOLDFAST_EVENT_KIND; cat; } >> {lab}/alerts"]"#;
    let receiver = Receiver::start(&lab, command, |_| Some(204));
    holdfast(&old, &["clear"]);
    old.kill().unwrap();
    let new = wait_other(&lab, &old);
    wait_event(&new, "problem-raised", |event| {
        event["problem"]["id"] == "node-unreachable"
    });
    old.start().unwrap();
    wait_until("the end of the problem", || {
        !receiver.of_kind("problem-cleared").is_empty()
    });

    let [Delivery { head, event }] = &receiver.of_kind("failover")[..] else {
        panic!("{:#?}", receiver.0)
    };
    assert!(
        event["sent_by"] == new.name() && event["failover"]["from"] == old.name(),
        "{event}"
    );
    assert!(event["failover"]["vip_ms"].is_u64(), "{event}");
    assert!(head.starts_with(&format!("POST {SECRET_PATH} ")) && head.contains(&format!("Bearer {TOKEN}")));
    assert_eq!(wait_event(&old, "failover", |_| true)["id"], event["id"]);
    assert_eq!(
        receiver.incidents(),
        ["failover", "problem-cleared"],
        "{:#?}",
        receiver.0
    );
    assert!(
        event["text"]
            .as_str()
            .unwrap()
            .ends_with(event["advice"].as_str().unwrap())
    );

    let run = fs::read_to_string(lab.dir().join("alerts")).unwrap();
    let [input] = run
        .lines()
        .filter_map(|line| line.strip_prefix("failover "))
        .collect::<Vec<_>>()[..]
    else {
        panic!("{run}")
    };
    assert_eq!(serde_json::from_str::<Value>(input).unwrap()["id"], event["id"]);
}

#[test]
fn an_alert_outlives_its_sender_and_retries_are_bounded() {
    let lab = lab(LabOptions::default());
    let old = ready(&lab);
    let old_name = old.name().to_owned();
    let settings = "min_severity = 'info'\nattempts = 2\ntimeout_ms = 60000\ncommand = ['/bin/sleep', '100']";
    let answer = move |all: &[Delivery]| (all.last()?.event["sent_by"] != old_name).then_some(500);
    let receiver = Receiver::start(&lab, settings, answer);

    // Neither the webhook nor the command answers, but the second alert must still be sent.
    holdfast(&old, &["maintenance", "off"]);
    holdfast(&old, &["clear"]);
    wait_until("both alerts", || receiver.of_kind("command").len() == 2);
    let id = receiver.of_kind("command")[0].event["id"].clone();
    old.kill().unwrap();
    let new = wait_other(&lab, &old);

    wait_logged(&new, "holdfast", &["dropped an alert", id.as_str().unwrap()]);
    pause(seconds(3));
    let attempts = receiver
        .of_kind("command")
        .into_iter()
        .filter(|delivery| delivery.event["id"] == id);
    let senders: Vec<Value> = attempts.map(|delivery| delivery.event["sent_by"].clone()).collect();
    assert_eq!(senders, [old.name(), new.name(), new.name()]);
    wait_problem(&new, "alert-failed", &[]);
    let metrics = get(&new, "/metrics").1;
    assert!(
        metric(
            &metrics,
            "holdfast_alerts_dropped_total{cluster=\"lab\",target=\"webhook\"}"
        ) >= 1.0
    );
    let status = holdfast(&new, &["status", "--json"]);
    for output in [
        log(&new, "holdfast"),
        status,
        holdfast(&new, &["events", "--json"]),
        metrics,
    ] {
        assert!(!output.contains(SECRET_PATH) && !output.contains(TOKEN), "{output}");
    }
}

#[test]
fn a_test_alert_reaches_each_receiver_through_the_proxy_and_only_the_first_gets_the_token() {
    let lab = lab(LabOptions::default());
    let node = ready(&lab);
    let proxy = node.netns().run(|| Ok(TcpListener::bind("127.0.0.1:3128")?)).unwrap();
    let settings = "more_webhooks = ['http://127.0.0.1:1/second']\nproxy = 'http://127.0.0.1:3128'";
    let direct = Receiver::start(&lab, settings, |_| Some(200));
    let (seen, deliveries) = std::sync::mpsc::channel();
    thread::spawn(move || {
        for mut stream in proxy.incoming().flatten() {
            let delivery = read(&stream).unwrap();
            let is_second = delivery.head.contains("/second");
            if delivery.event["kind"] == "test" {
                seen.send((is_second, delivery.head.contains(TOKEN))).unwrap();
            }
            write!(
                stream,
                "HTTP/1.1 {} X\r\ncontent-length: 0\r\n\r\n",
                if is_second { 500 } else { 200 }
            )
            .unwrap();
        }
    });
    let output = node
        .exec_within(&["holdfast", "alerts", "test"], crate::common::PATIENCE)
        .unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(
        printed.starts_with("webhook: delivered\nwebhook-2: 127.0.0.1 answered 500"),
        "{output:?}"
    );
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(
        std::collections::BTreeSet::from_iter(deliveries.try_iter()),
        [(false, true), (true, false)].into()
    );
    assert!(direct.of_kind("test").is_empty());
}

#[test]
fn a_drill_and_a_planned_reboot_send_no_alert_and_a_cut_sends_one() {
    let units = "[[unit]]\nname = 'pbx'\nstart = ['/bin/sleep', '1000']\nhealth_command = ['/bin/sleep', '3']\nhealth_timeout_ms = 9000";
    let lab = lab(LabOptions {
        units: units.into(),
        ..LabOptions::default()
    });
    let first = ready(&lab);
    holdfast(&first, &["wait"]);
    let receiver = Receiver::start(&lab, "attempts = 1\ntimeout_ms = 3000", |_| Some(204));
    holdfast(&first, &["drill", "--yes"]);
    let drill = wait_event(&first, "failover", |event| event["failover"]["drill"] == true);
    assert!(drill["message"].as_str().unwrap().starts_with("drill: "), "{drill}");

    let second = ready(&lab);
    holdfast(&second, &["node", "drain", second.name()]);
    second.kill().unwrap();
    pause(seconds(5));
    second.start().unwrap();
    pause(seconds(5));
    holdfast(&first, &["node", "undrain", second.name()]);
    let third = ready(&lab);
    assert!(receiver.incidents().is_empty(), "{:#?}", receiver.0);

    lab.cut(third.name()).unwrap();
    wait_event(&third, "problem-raised", |event| event["problem"]["id"] == "no-quorum");
    wait_logged(&third, "holdfast", &["could not deliver an alert"]);
    lab.heal().unwrap();
    wait_until("the all-clear", || !receiver.of_kind("problem-cleared").is_empty());
    pause(seconds(5));
    assert_eq!(
        receiver.incidents(),
        ["failover", "problem-cleared"],
        "{:#?}",
        receiver.0
    );
}

#[test]
fn a_drill_with_the_timers_for_virtual_machines_pages_nobody() {
    let mut options = crate::failover::takeover::with_pbx();
    options.units = options.units.replace(
        "exec sleep 100000",
        "while sleep 0.5; do date >>{mnt}/calls; sync {mnt}/calls; done",
    );
    let timers =
        "[timers]\nelection_ticks = 160\ndisk_stall_ms = 10000\nhold_ms = 300000\n[mount]\nrequest_deadline_ms = 40000";
    options.settings = timers.parse().unwrap();
    let lab = lab(options);
    let (old, _) = crate::failover::takeover::settled(&lab);
    holdfast(&old, &["wait", "--timeout", "30s"]);
    // The start of the cluster has raised problems of its own.
    pause(seconds(6));
    let receiver = Receiver::start(&lab, "", |_| Some(204));
    let result: Value = serde_json::from_str(&holdfast(&old, &["drill", "--yes", "--json"])).unwrap();
    assert!(result["passed"] == true && result["silence_ms"].is_u64(), "{result}");
    holdfast(&old, &["wait", "--timeout", "30s"]);
    pause(seconds(5));
    assert!(receiver.incidents().is_empty(), "{:#?}", receiver.0);
}
