//! The web page in a real browser. With `SCREENSHOTS=DIRECTORY`, the test keeps a picture of each state.

use std::path::PathBuf;

use holdfast_tests::lab::LabOptions;
use rustix::process::Signal;

use super::browser::Browser;
use super::{LOCAL, default_token, holdfast};
use crate::common::skip::skip;
use crate::common::{Appender, lab, pbx, ready, wait_other};

const MARKUP: &str = "<img src=x onerror=document.title=1>";

/// A unit whose probe fails with markup as its output, for as long as the file `fail` exists.
fn dashboard_unit() -> String {
    let probe = format!("test ! -e {{dir}}/fail || {{ echo '{MARKUP}' >&2; exit 1; }}");
    let unit = pbx("exec sleep 1000").replace("pbx", "dashboard");
    format!("{unit}critical = false\nhealth_grace_ms = 0\nhealth_command = [\"/bin/sh\", \"-c\", \"{probe}\"]\n")
}

#[test]
fn the_page_follows_a_failover_and_says_when_it_is_stale() {
    if !Browser::is_installed() {
        return skip("chromium is not installed (`scripts/setup.sh all`)");
    }
    let lab = lab(LabOptions {
        units: pbx("trap 'sleep 0.5; exit' TERM; while :; do sleep 0.1; done") + &dashboard_unit(),
        ..LabOptions::default()
    });
    let pictures = std::env::var_os("SCREENSHOTS").map_or_else(|| lab.dir().to_owned(), PathBuf::from);
    let picture = |browser: &mut Browser, name: &str| browser.screenshot(&pictures.join(format!("{name}.png")));
    let first = ready(&lab);
    let [old, watcher] = lab.others(first.name())[..] else {
        panic!()
    };
    let login = format!("admin:{}@", default_token(watcher));
    let mut browser = Browser::open(watcher, &format!("http://{login}{LOCAL}/"));
    browser.emulate(1200, "light");
    browser.wait_text("#verdict", "Healthy");

    holdfast(&first, &["switchover", "--to", old.name()]);
    let appender = Appender::start(old.mnt().join("before"), true);
    browser.wait_text("#failovers", "PBX stop");
    browser.wait_text(
        &format!("[data-node={}][data-role=active]", old.name()),
        &lab.vip().to_string(),
    );
    browser.wait_text("#units", "healthy");
    browser.wait_text("#nodes", env!("CARGO_PKG_VERSION"));
    browser.wait_text("#backup", "Last backup: none");
    browser.wait_text("#links", "in sync");
    browser.wait_text("#plot-throughput .legend", "KiB/s");
    browser.wait_text("#verdict", "Healthy");
    picture(&mut browser, "healthy");

    old.kill().unwrap();
    appender.finish();
    browser.wait_text(&format!("[data-node={}]", old.name()), "down");
    picture(&mut browser, "failing-over");
    let new = wait_other(&lab, old);
    let appender = Appender::start(new.mnt().join("after"), true);
    browser.wait_text("#verdict", "Degraded");
    browser.wait_text("#problems", "node-unreachable");
    browser.wait_text(
        &format!("[data-node={}][data-role=active]", new.name()),
        &lab.vip().to_string(),
    );
    browser.wait_text("#failovers li:first-child", &format!("{} → {}", old.name(), new.name()));
    browser.wait_text("#failovers li:first-child", "PBX start");
    browser.wait_text("#events", "unreachable");
    picture(&mut browser, "degraded");

    std::fs::write(new.dir().join("fail"), "").unwrap();
    browser.wait_text("#events", MARKUP);
    assert_eq!(browser.evaluate("document.querySelectorAll('main img').length"), 0);
    let background = "getComputedStyle(document.body).backgroundColor";
    let light = browser.evaluate(background);
    browser.emulate(1200, "dark");
    assert_ne!(browser.evaluate(background), light);
    picture(&mut browser, "dark");
    browser.emulate(360, "light");
    assert_eq!(browser.evaluate("document.documentElement.scrollWidth"), 360);
    picture(&mut browser, "phone");
    appender.finish();
    for notification in &browser.notifications {
        let (method, parameters) = (notification["method"].as_str().unwrap(), &notification["params"]);
        assert!(
            !["Runtime.exceptionThrown", "Log.entryAdded"].contains(&method),
            "{notification}"
        );
        if method == "Network.requestWillBeSent" {
            let url = parameters["request"]["url"].as_str().unwrap().replace(&login, "");
            assert!(url.starts_with(&format!("http://{LOCAL}/")), "{url}");
        }
    }

    browser.emulate(1200, "light");
    watcher.signal_daemon("holdfast", Signal::STOP).unwrap();
    browser.wait_text("#stale", "These data are stale");
    browser.wait_text("#verdict", "Unknown");
    picture(&mut browser, "stale");
    watcher.signal_daemon("holdfast", Signal::CONT).unwrap();
    browser.wait_text("#source", "live");
    assert_eq!(browser.evaluate("document.getElementById('stale').hidden"), true);
}
