//! The web page in a real browser. With `SCREENSHOTS=DIRECTORY`, the test keeps a picture of each state.

use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use holdfast_tests::clock::{pause, unix_ms};
use holdfast_tests::lab::{LabOptions, Node};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::browser::Browser;
use super::{LOCAL, default_token, get, history, holdfast, wait_until};
use crate::common::skip::skip;
use crate::common::{Appender, lab, pbx, ready, seconds, wait_other};

const MARKUP: &str = "<img src=x onerror=document.title=1>";

/// Lists the short words of the node cards and the heading that are split over two lines.
const BROKEN_WORDS: &str = r"{
    show('cluster', 'the telephone system of the head office and its branches');
    const broken = [];
    for (const part of document.querySelectorAll('h1, .node')) {
        const texts = document.createTreeWalker(part, NodeFilter.SHOW_TEXT);
        while (texts.nextNode()) {
            for (const word of texts.currentNode.data.matchAll(/[\w.]{2,15}/g)) {
                const range = new Range();
                range.setStart(texts.currentNode, word.index);
                range.setEnd(texts.currentNode, word.index + word[0].length);
                if (range.getClientRects().length > 1) broken.push(word[0]);
            }
        }
    }
    broken
}";

/// Remembers the most active nodes, and the most holders of the VIP, that the page shows at once from now on.
const COUNT_CLAIMS: &str = "
    var most = 0;
    new MutationObserver(() => {
        const count = (selector) => document.querySelectorAll(selector).length;
        most = Math.max(most, count('[data-role=active]'), count('.vip:has(.pill)'));
    }).observe(document.body, { subtree: true, childList: true });";

fn open(node: &Node) -> Browser {
    let mut browser = Browser::open(node, &format!("http://admin:{}@{LOCAL}/", default_token(node)));
    browser.emulate(1200, "light");
    browser.wait_text("#verdict", "is serving");
    browser
}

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
    let mut browser = open(watcher);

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
    browser.wait_text("#verdict", "OK: ");
    picture(&mut browser, "healthy");

    old.kill().unwrap();
    appender.finish();
    browser.wait_text(&format!("[data-node={}]", old.name()), "unreachable");
    picture(&mut browser, "failing-over");
    let new = wait_other(&lab, old);
    let appender = Appender::start(new.mnt().join("after"), true);
    browser.wait_text("#verdict", "DEGRADED: ");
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
    for width in [1920, 960, 861, 860, 670, 601, 600, 320] {
        browser.emulate(width, "light");
        assert_eq!(browser.evaluate(BROKEN_WORDS), json!([]), "at {width} pixels");
        assert_eq!(browser.evaluate("document.documentElement.scrollWidth"), width);
        picture(&mut browser, &format!("width-{width}"));
    }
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

#[test]
fn the_page_says_only_what_its_node_knows() {
    if !Browser::is_installed() {
        return skip("chromium is not installed (`scripts/setup.sh all`)");
    }
    let options = LabOptions {
        units: pbx("exec sleep 1000"),
        ..LabOptions::default()
    };
    let lab = lab(options.set("vip.additional_addresses", vec!["192.168.5.10/24 dev eth0"]));
    let first = ready(&lab);
    let watcher = lab.others(first.name())[0];
    let mut browser = open(watcher);
    browser.wait_text("[data-role=active] .vip", "192.168.5.10");

    browser.evaluate(COUNT_CLAIMS);
    for to in [watcher, &first, watcher, &first] {
        holdfast(to, &["switchover", "--to", to.name()]);
        browser.wait_text("#verdict", &format!("OK: {} is serving", to.name()));
    }
    assert_eq!(browser.evaluate("most"), 1);

    lab.cut(watcher.name()).unwrap();
    browser.wait_text("#verdict", "does not serve, and reaches no other node");
    browser.wait_text("#units", "Unknown: there is no current report");
    browser.wait_text("#vips", "No node that answers holds");
    browser.wait_text("#plot-throughput .legend", "written unknown");
    browser.wait_text("#events", "not cleared");
    lab.heal().unwrap();
    browser.wait_text("#verdict", "OK: ");
    browser.wait_text("#events", "lasted");
    assert_eq!(
        browser.evaluate("byId('events').innerText.includes('cleared after')"),
        false
    );
    assert_eq!(
        browser.evaluate("state.points.some(point => point.written_bytes_per_s === null)"),
        true
    );

    // The kernel has taken the VIP long before the daemon gives the agent up.
    let active = ready(&lab);
    active.signal_daemon("vip-agent", Signal::STOP).unwrap();
    wait_until("the loss of the VIP", || {
        get(&active, "/api/status").1.contains("because it hangs")
    });
    active.signal_daemon("vip-agent", Signal::CONT).unwrap();
    ready(&lab);

    while history(&active).unwrap().len() < 40 {
        holdfast(&active, &["clear"]);
    }
    browser.throttle(128_000 / 8);
    browser.evaluate("document.body.replaceChildren(); location.reload()");
    browser.wait_text("#verdict", "OK: ");
    browser.wait_text("#failovers", "PBX stop");
    let rows = "byId('events').children.length";
    let before = browser.evaluate(rows).as_u64().unwrap();
    browser.wait_text("#more-events", "Show older ones");
    browser.evaluate("byId('more-events').click()");
    browser.wait_text("#events", "was elected");
    assert!(browser.evaluate(rows).as_u64().unwrap() > before);

    // A lab has neither a Compose unit nor kept calls, so the page gets them added to the daemon's own answers.
    let services = "{
        const status = structuredClone(state.status);
        const service = { name: 'media', state: 'unhealthy', detail: 'no answer', critical: true };
        status.nodes.find(node => node.name === status.active).units[0].services = [service];
        showUnits(status);
        document.querySelector('#units .services').innerText.split(/\\s+/).join(' ')
    }";
    assert_eq!(browser.evaluate(services), "media unhealthy no answer");
    let calls = "{
        const move = lists.failovers.events.findLast(event => event.failover);
        showOutages([move, { kind: 'calls-restored', unix_ms: move.unix_ms + 900, message: '2 calls kept, 1 ended' }]);
        document.querySelector('#failovers .calls').innerText
    }";
    assert_eq!(browser.evaluate(calls), "2 calls kept, 1 ended");
    let incident = "{
        const move = lists.failovers.events.findLast(event => event.failover);
        showOutages([move, { kind: 'outage', unix_ms: move.unix_ms + 900, duration_ms: 179000, message: 'down' }]);
        `${byId('failovers').children.length} row of ${length(179000)}`
    }";
    assert_eq!(browser.evaluate(incident), "1 row of 2 min 59 s");
    let frozen = "document.dispatchEvent(new Event('freeze')); document.title.split(' ')[0]";
    assert_eq!(browser.evaluate(frozen), "Unknown");

    std::fs::write(watcher.dir().join("web.token"), "another-token-0123456789").unwrap();
    browser.wait_text("#stale", "The password was refused");
    let requests = |browser: &mut Browser| {
        browser.evaluate("0");
        let is_request = |it: &&Value| it["method"] == "Network.requestWillBeSent";
        browser.notifications.iter().filter(is_request).count()
    };
    let challenges = |it: &&Value| it["params"]["response"]["headers"]["www-authenticate"].is_string();
    assert_eq!(browser.notifications.iter().filter(challenges).count(), 0);
    let before = requests(&mut browser);
    pause(seconds(3));
    assert_eq!(requests(&mut browser), before);
}

#[test]
fn an_outage_of_two_or_three_nodes_is_listed_with_its_length() {
    let lab = lab(LabOptions {
        units: pbx("exec sleep 1000"),
        ..LabOptions::default()
    });
    let mut known = Vec::new();
    for count in [2, 3] {
        let active = ready(&lab);
        let others = lab.others(active.name());
        wait_until("the stored time of service", || {
            let stored = |node: &Node| node.files().store().join("last-served").metadata()?.modified();
            let is_recent =
                |node| stored(node).is_ok_and(|time| time + seconds(3) > UNIX_EPOCH + Duration::from_millis(unix_ms()));
            lab.nodes().iter().all(is_recent)
        });
        let victims = &[others[0], &active, others[1]][..count];
        let began_ms = unix_ms();
        victims.iter().for_each(|node| node.kill().unwrap());
        pause(seconds(12));
        let restarted_ms = unix_ms();
        victims.iter().for_each(|node| drop(node.start().unwrap()));
        ready(&lab);
        let is_listed = |event: &Value| {
            let (end_ms, length_ms) = (event["unix_ms"].as_u64().unwrap(), event["duration_ms"].as_u64());
            let from_ms = event["failover"]["began_unix_ms"]
                .as_u64()
                .or(length_ms.map(|ms| end_ms - ms));
            ["outage", "failover"].contains(&event["kind"].as_str().unwrap())
                && end_ms > restarted_ms
                && from_ms.is_some_and(|from_ms| from_ms.abs_diff(began_ms) < 7000)
        };
        wait_until("the outage", || history(&active).unwrap().iter().any(is_listed));
        known = history(&active).unwrap();
        assert_eq!(known.iter().filter(|event| is_listed(event)).count(), 1, "{known:#?}");
    }
    let outage = known.iter().rfind(|event| event["kind"] == "outage").unwrap();
    if Browser::is_installed() {
        open(&lab.nodes()[0]).wait_text("#failovers li:first-child", outage["message"].as_str().unwrap());
    }
}
