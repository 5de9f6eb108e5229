//! Events, alerts, metrics and the web page, with real daemons and real clients.

mod alerts;
mod browser;
mod events;
mod health;
mod http;
mod page;
mod prometheus;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::options::merge;
use holdfast_tests::lab::{Lab, LabOptions, Node};
use holdfast_tests::process::{run, run_ok};
use serde_json::Value;

use crate::common::{PATIENCE, seconds};

/// The web server's address, as `holdfast init` configures it. All nodes of a lab can use it, because each has its own
/// loopback interface.
const LOCAL: &str = "127.0.0.1:7402";
const TOKEN: &str = "token-0123456789";

fn holdfast(node: &Node, words: &[&str]) -> String {
    run_ok(node.command("holdfast").unwrap().args(words), PATIENCE).unwrap()
}

fn history(node: &Node) -> anyhow::Result<Vec<Value>> {
    let text = run_ok(node.command("holdfast")?.args(["events", "--json"]), PATIENCE)?;
    Ok(serde_json::from_str(&text)?)
}

/// Waits until the node's history has an event of this kind that matches.
fn wait_event(node: &Node, kind: &str, matches: impl Fn(&Value) -> bool) -> Value {
    let find = || {
        Ok(history(node)?
            .into_iter()
            .find(|event| event["kind"] == kind && matches(event)))
    };
    wait_for(kind, PATIENCE, find).unwrap_or_else(|error| panic!("{error:#}:\n{}", holdfast(node, &["events"])))
}

fn wait_until(what: &str, mut is_true: impl FnMut() -> bool) {
    wait_for(what, PATIENCE, || Ok(is_true().then_some(()))).unwrap();
}

/// Returns the status code and the body. The code is 0 if there was no response.
fn curl(mut command: Command, arguments: &[&str]) -> (u16, String) {
    command.args([
        "--silent",
        "--noproxy",
        "*",
        "--max-time",
        "10",
        "--write-out",
        "%{http_code}",
    ]);
    let output = run(command.args(arguments), seconds(20)).unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let (body, code) = text.split_at(text.len() - 3);
    (code.parse().unwrap(), body.to_owned())
}

/// Returns the token that `holdfast init` has written.
fn default_token(node: &Node) -> String {
    let text = fs::read_to_string(node.dir().join("web.token")).unwrap();
    text.trim().to_owned()
}

fn get_without_token(node: &Node, path: &str) -> (u16, String) {
    curl(node.command("curl").unwrap(), &[&format!("http://{LOCAL}{path}")])
}

fn get(node: &Node, path: &str) -> (u16, String) {
    let url = format!("http://{LOCAL}{path}");
    curl(
        node.command("curl").unwrap(),
        &["--oauth2-bearer", &default_token(node), &url],
    )
}

fn metric(text: &str, series: &str) -> f64 {
    let mut lines = text.lines().filter_map(|line| line.strip_prefix(series));
    let value = lines.next().and_then(|rest| rest.rsplit(' ').next()?.parse().ok());
    value.unwrap_or_else(|| panic!("no {series} in:\n{text}"))
}

/// Changes the configuration file of a running node.
fn reconfigure(node: &Node, change: impl FnOnce(&mut toml::Table)) {
    let file = node.files().config();
    let mut table: toml::Table = fs::read_to_string(&file).unwrap().parse().unwrap();
    change(&mut table);
    holdfast_config::edit::replace(&file, &table.to_string()).unwrap();
}

fn add_settings(node: &Node, text: &str) {
    reconfigure(node, |table| merge(table, &text.parse().unwrap()));
}

fn write_secret(path: &Path, text: &str) {
    fs::write(path, format!("{text}\n")).unwrap();
    fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
}

/// Starts a lab whose nodes listen on every address, with their own certificates and `TOKEN`.
fn lab_with_tls() -> Lab {
    let options = LabOptions::default()
        .set("web.listen", "0.0.0.0:7402")
        .set("web.cert", "../conf/{node}/node.pem")
        .set("web.key", "../conf/{node}/node.key")
        .set("web.token_file", "own.token");
    let lab = crate::common::lab(options);
    for node in lab.nodes() {
        assert_eq!(get(node, "/health").0, 0, "nothing listens without the token");
        write_secret(&node.dir().join("own.token"), TOKEN);
    }
    lab
}
