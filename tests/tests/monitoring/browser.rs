//! A headless Chromium, driven through the DevTools protocol on a pipe.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::{fs, thread};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::Node;
use holdfast_tests::process::run_ok;
use serde_json::{Value, json};

use crate::common::{PATIENCE, seconds};

const FLAGS: [&str; 10] = [
    "--headless",
    // Chromium refuses to run as root with its sandbox.
    "--no-sandbox",
    "--remote-debugging-pipe",
    "--disable-gpu",
    "--hide-scrollbars",
    "--no-first-run",
    "--no-proxy-server",
    "--disable-background-networking",
    "--disable-component-update",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
];

pub(super) struct Browser {
    child: Child,
    messages: Receiver<Value>,
    last_id: u64,
    session: Option<Value>,
    /// The notifications so far, such as exceptions and requests.
    pub(super) notifications: Vec<Value>,
}

impl Browser {
    pub(super) fn is_installed() -> bool {
        run_ok(Command::new("chromium").arg("--version"), PATIENCE).is_ok()
    }

    /// Opens a page in this node's network namespace.
    pub(super) fn open(node: &Node, url: &str) -> Self {
        let home = node.dir().join("chromium");
        let mut command = node.command("sh").unwrap();
        command
            .args(["-c", r#"exec chromium "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1"#, "sh"])
            .args(FLAGS)
            .arg(format!("--user-data-dir={}", home.display()))
            .env("HOME", &home);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (output, (sender, messages)) = (BufReader::new(child.stdout.take().unwrap()), channel());
        thread::spawn(move || {
            let mut messages = output
                .split(0)
                .map_while(|bytes| serde_json::from_slice(&bytes.ok()?).ok());
            messages.try_for_each(|message| sender.send(message))
        });
        let mut browser = Self {
            child,
            messages,
            last_id: 0,
            session: None,
            notifications: Vec::new(),
        };
        let target = browser.call("Target.createTarget", &json!({ "url": "about:blank" }));
        let attached = browser.call(
            "Target.attachToTarget",
            &json!({ "targetId": target["targetId"], "flatten": true }),
        );
        browser.session = Some(attached["sessionId"].clone());
        for domain in ["Runtime", "Log", "Network"] {
            browser.call(&format!("{domain}.enable"), &json!({}));
        }
        browser.call("Page.navigate", &json!({ "url": url }));
        browser
    }

    fn call(&mut self, method: &str, parameters: &Value) -> Value {
        self.last_id += 1;
        let mut request = json!({ "id": self.last_id, "method": method, "params": parameters });
        if let Some(session) = &self.session {
            request["sessionId"] = session.clone();
        }
        let input = self.child.stdin.as_mut().unwrap();
        input.write_all(format!("{request}\0").as_bytes()).unwrap();
        loop {
            let mut message = self.messages.recv_timeout(seconds(120)).expect(method);
            if message["id"] == self.last_id {
                assert!(message["error"].is_null(), "{method}: {message}");
                return message["result"].take();
            }
            self.notifications.push(message);
        }
    }

    pub(super) fn evaluate(&mut self, expression: &str) -> Value {
        let mut answer = self.call(
            "Runtime.evaluate",
            &json!({ "expression": expression, "returnByValue": true }),
        );
        answer["result"]["value"].take()
    }

    /// Waits until a visible element that matches the CSS selector contains this text.
    pub(super) fn wait_text(&mut self, selector: &str, text: &str) {
        let (selector, text) = (json!(selector), json!(text));
        let test = format!(
            "[...document.querySelectorAll({selector})].some(e => e.checkVisibility() && e.innerText.includes({text}))"
        );
        if wait_for(
            "the page",
            PATIENCE,
            || Ok((self.evaluate(&test) == true).then_some(())),
        )
        .is_err()
        {
            let page = self.evaluate("document.body.innerText");
            panic!("no {text} in {selector}:\n{}", page.as_str().unwrap_or_default());
        }
    }

    pub(super) fn emulate(&mut self, width: u32, color_scheme: &str) {
        let metrics = json!({ "width": width, "height": 700, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", &metrics);
        let features = json!({ "features": [{ "name": "prefers-color-scheme", "value": color_scheme }] });
        self.call("Emulation.setEmulatedMedia", &features);
    }

    pub(super) fn throttle(&mut self, bytes_per_s: u32) {
        let line = json!({ "offline": false, "latency": 100, "downloadThroughput": bytes_per_s, "uploadThroughput": bytes_per_s });
        self.call("Network.emulateNetworkConditions", &line);
    }

    pub(super) fn screenshot(&mut self, file: &Path) {
        let image = self.call("Page.captureScreenshot", &json!({ "captureBeyondViewport": true }));
        fs::write(file, BASE64_STANDARD.decode(image["data"].as_str().unwrap()).unwrap()).unwrap();
    }
}

/// The lab ends Chromium's other processes, because they are in the node's namespace.
impl Drop for Browser {
    fn drop(&mut self) {
        drop(self.child.kill().and_then(|()| self.child.wait()));
    }
}
