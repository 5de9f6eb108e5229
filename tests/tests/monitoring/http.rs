//! The HTTP server: its answers, its access rules, and clients that misbehave.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use holdfast_tests::lab::{LabOptions, Node};
use serde_json::Value;

use super::{
    LOCAL, TOKEN, add_settings, curl, default_token, get, get_without_token, history, holdfast, lab_with_tls, metric,
    reconfigure, wait_event, wait_until, write_secret,
};
use crate::common::{Appender, PATIENCE, lab, log, pbx, ready, seconds, wait_other, write_synced};

fn json(node: &Node, path: &str) -> Value {
    serde_json::from_str(&get(node, path).1).unwrap()
}

#[test]
fn checks_metrics_and_the_api_follow_the_cluster() {
    let lab = lab(LabOptions::default());
    let old = ready(&lab);
    for node in lab.nodes() {
        wait_until("health", || get(node, "/health?strict") == (200, "ok\n".into()));
        assert_eq!(
            get(node, "/active").0,
            if node.name() == old.name() { 200 } else { 503 }
        );
    }
    let (api, cli) = (json(&old, "/api/status"), holdfast(&old, &["status", "--json"]));
    let keys = |status: &Value| status.as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    assert_eq!(keys(&api), keys(&serde_json::from_str(&cli).unwrap()));
    assert_eq!(api["active"], old.name());
    wait_until("equal histories", || {
        json(&old, "/api/events") == Value::from(history(&old).unwrap())
    });
    assert_eq!(
        json(&old, "/api/events?kind=daemon-started&limit=2&since=1h")
            .as_array()
            .unwrap()
            .len(),
        2
    );
    assert_eq!(
        (get(&old, "/api/events?since=soon").0, get(&old, "/holdfast.toml").0),
        (400, 404)
    );
    let url = format!("http://{LOCAL}/metrics");
    assert_eq!(curl(old.command("curl").unwrap(), &["--request", "POST", &url]).0, 405);
    assert_eq!(
        curl(old.command("curl").unwrap(), &["--header", "Host: rebound.test", &url]).0,
        421
    );

    let before = get(&old, "/metrics").1;
    write_synced(old.mnt().join("file"), [1; 1000])
        .within(PATIENCE)
        .unwrap()
        .unwrap();
    let after = get(&old, "/metrics").1;
    let increase = |name: &str| metric(&after, name) - metric(&before, name);
    assert_eq!(increase("holdfast_written_bytes_total"), 1000.0);
    assert_eq!(increase("holdfast_write_duration_seconds_count"), 1.0);
    assert_eq!(increase("holdfast_fsync_duration_seconds_count"), 1.0);

    lab.cut(old.name()).unwrap();
    let new = wait_other(&lab, &old);
    assert_eq!((get(&old, "/active").0, get(&new, "/active").0), (503, 200));
    wait_until("no quorum", || get(&old, "/health") == (503, "critical\n".into()));
    wait_until("degraded", || get(&new, "/health") == (200, "degraded\n".into()));
    assert_eq!(get(&new, "/health?strict").0, 503);
    assert_eq!(metric(&get(&new, "/metrics").1, "holdfast_failovers_total"), 1.0);

    reconfigure(&new, |table| drop(table.remove("web")));
    wait_until("the port to close", || get(&new, "/health").0 == 0);
    add_settings(&new, &format!("[web]\nlisten = '{LOCAL}'"));
    wait_until("the port to open", || get(&new, "/active").0 == 200);
}

#[test]
fn other_users_of_a_node_get_the_checks_and_no_password() {
    let crash = "until rm {dir}/crash 2>/dev/null; do sleep 0.1; done; cat {dir}/output; exit 1";
    let lab = lab(LabOptions {
        units: pbx(crash),
        ..LabOptions::default()
    });
    let node = ready(&lab);
    let checks_answer = || {
        let mut paths = ["/health", "/active", "/metrics"].into_iter();
        paths.all(|path| get_without_token(&node, path).0 == 200)
    };
    wait_until("the checks", checks_answer);
    for path in ["/", "/api/status", "/api/events", "/api/traffic", "/health/"] {
        assert_eq!(get_without_token(&node, path).0, 401, "{path}");
    }

    let token = default_token(&node);
    let output = format!("postgres://pbx:Example4711@db refuses {token}\n");
    fs::write(node.dir().join("output"), output).unwrap();
    fs::write(node.dir().join("crash"), "").unwrap();
    wait_event(&node, "unit-restarted", |_| true);
    let (code, events) = get(&node, "/api/events");
    assert_eq!(code, 200);
    assert!(
        events.contains("postgres://[redacted]@db refuses [redacted]"),
        "{events}"
    );
    assert!(!events.contains("Example4711") && !events.contains(&token), "{events}");
    assert!(!get(&node, "/api/status").1.contains("Example4711"));

    // The lab writes the configuration with the default mode, as 0.5.0 did.
    for node in lab.nodes() {
        let mode = || fs::metadata(node.files().config()).unwrap().mode();
        wait_until("a private configuration", || mode() & 0o007 == 0);
    }

    fs::remove_file(node.dir().join("web.token")).unwrap();
    wait_until("the refusal", || get_without_token(&node, "/api/events").0 == 403);
    wait_until("the checks", checks_answer);
}

#[test]
fn another_address_serves_only_with_tls_and_a_secret() {
    let lab = lab_with_tls();
    let (node, address) = (lab.node("n1"), lab.id().address("n1"));
    let ca = lab.dir().join("conf/n1/ca.pem");
    let fetch = |path: &str, credentials: &[&str]| {
        let (resolve, url) = (format!("n1:7402:{address}"), format!("https://n1:7402{path}"));
        let arguments = ["--cacert", ca.to_str().unwrap(), "--resolve", &resolve, &url];
        curl(lab.client_command("curl").unwrap(), &[&arguments, credentials].concat()).0
    };
    let token = ["--oauth2-bearer", TOKEN];
    wait_until("the server", || fetch("/metrics", &token) == 200);
    for path in [
        "/",
        "/page.js",
        "/health",
        "/active",
        "/metrics",
        "/api/status",
        "/api/events",
        "/other",
    ] {
        for wrong in [&[][..], &["--oauth2-bearer", &TOKEN[..8]], &["--user", "admin:"]] {
            assert_eq!(fetch(path, wrong), 401, "{path} {wrong:?}");
        }
    }
    let plain = format!("http://{address}:7402/metrics");
    assert_eq!(
        curl(lab.client_command("curl").unwrap(), &[token[0], token[1], &plain]).0,
        0
    );

    write_secret(&node.dir().join("web.password"), "pass: wörd");
    add_settings(node, "[web]\npassword_file = 'web.password'");
    wait_until("the password", || fetch("/", &["--user", "admin:pass: wörd"]) == 200);
    write_secret(&node.dir().join("own.token"), "rotated");
    wait_until("the new token", || fetch("/", &[token[0], "rotated"]) == 200);
    assert_eq!(fetch("/", &token), 401);

    reconfigure(node, |table| {
        table["web"].as_table_mut().unwrap().retain(|key, _| key == "listen");
    });
    wait_until("the refusal", || {
        log(node, "holdfast").contains("requires TLS and a token or password")
    });
    assert_eq!(fetch("/", &[]), 401, "the previous settings stay in force");
    assert!(!log(node, "holdfast").contains(TOKEN));
}

/// Connects again and again, and sends requests without reading more than the start of the answers.
fn flood(request: &[u8], is_over: &AtomicBool) {
    while !is_over.load(Ordering::Relaxed) {
        let Ok(mut stream) = TcpStream::connect(LOCAL) else {
            continue;
        };
        stream.set_write_timeout(Some(seconds(1))).unwrap();
        stream.set_read_timeout(Some(seconds(1))).unwrap();
        drop(stream.write_all(request).and_then(|()| stream.read(&mut [0; 100])));
    }
}

#[test]
fn clients_that_stall_or_flood_change_nothing() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let term = json(&active, "/api/status")["term"].clone();
    let resident = || {
        metric(
            &get(&active, "/metrics").1,
            &format!(
                "holdfast_resident_memory_bytes{{cluster=\"lab\",node=\"{}\"}}",
                active.name()
            ),
        )
    };
    let appender = Appender::start(active.mnt().join("file"), true);
    appender.wait_for(10);
    let before = resident();

    let stall = |_| {
        let mut stream = TcpStream::connect(LOCAL)?;
        stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: loc")?;
        Ok(stream)
    };
    let stalled: Vec<TcpStream> = active.netns().run(|| (0..300).map(stall).collect()).unwrap();
    let requests = [
        "GET /metrics HTTP/1.1\r\n\r\n".repeat(500),
        format!(
            "GET /api/events HTTP/1.1\r\nAuthorization: Bearer {}\r\n\r\n",
            default_token(&active)
        )
        .repeat(500),
        format!("GET / HTTP/1.1\r\nLong: {}", "x".repeat(4 << 20)),
        "\0\u{1}not HTTP".to_owned(),
    ];
    let is_over = AtomicBool::new(false);
    let answers = thread::scope(|scope| {
        for request in &requests {
            scope.spawn(|| {
                active
                    .netns()
                    .enter_thread()
                    .map(|()| flood(request.as_bytes(), &is_over))
                    .unwrap();
            });
        }
        let answers: Vec<u16> = (0..20).map(|_| get(&active, "/active").0).collect();
        is_over.store(true, Ordering::Relaxed);
        answers
    });
    assert_eq!(answers, [200; 20]);
    appender.wait_for(appender.acknowledged() + 10);
    assert!(appender.finish().1.is_none());
    assert_eq!(json(&active, "/api/status")["term"], term);
    assert!(
        history(&active)
            .unwrap()
            .iter()
            .all(|event| event["kind"] != "lease-expired")
    );
    let grown = resident() - before;
    assert!(grown < f64::from(32 << 20), "{grown} bytes");
    drop(stalled);
}
