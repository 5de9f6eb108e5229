//! Replaces, readdresses and removes nodes, and renews their certificates, while the cluster is in use.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use crate::common::{
    Appender, PATIENCE, all_output, assert_records, assert_same, ip, lab, ready, seconds, stop, switch, wait_logged,
    wait_problem,
};
use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::lab::{Lab, LabOptions, Node};

/// Runs `holdfast node` with these arguments. Returns whether it succeeded, and all its output.
fn call(node: &Node, words: &[&str]) -> (bool, String) {
    let config = node.files().config();
    let config = ["--config", config.to_str().expect("UTF-8")];
    called(node, &[&["holdfast", "node"], words, &config].concat())
}

fn called(node: &Node, words: &[&str]) -> (bool, String) {
    let output = node.exec_within(words, seconds(60)).unwrap();
    (output.status.success(), all_output(&output))
}

#[track_caller]
fn refused(outcome: (bool, String), because: &str) {
    let (done, said) = outcome;
    assert!(!done && said.contains(because), "{because} isn't in: {said}");
}

#[track_caller]
fn done(outcome: (bool, String)) -> String {
    assert!(outcome.0, "{}", outcome.1);
    outcome.1
}

fn ca(lab: &Lab) -> String {
    lab.dir().join("conf/ca").display().to_string()
}

fn spare(lab: &Lab, node: &Node) -> String {
    lab.id().spare(node.name()).to_string()
}

fn give_address(node: &Node, address: &str) {
    ip(node, &format!("address add {address}/24 dev eth0"));
}

fn take_address(node: &Node, address: &str) {
    ip(node, &format!("address del {address}/24 dev eth0"));
}

fn status(node: &Node) -> String {
    called(node, &["holdfast", "status"]).1.replace("\n    ", " ")
}

fn wait_status(node: &Node, words: &str) {
    let seen = wait_for("the words in the status", PATIENCE, || {
        Ok(status(node).contains(words).then_some(()))
    });
    seen.unwrap_or_else(|error| panic!("{error:#}: {words:?} isn't in:\n{}", status(node)));
}

fn token_of(said: &str) -> String {
    let line = said.lines().find(|line| line.starts_with("holdfast-join-"));
    line.unwrap_or_else(|| panic!("no token in: {said}")).to_owned()
}

/// Runs `holdfast join` on the new machine. The paths are explicit, because each node of a lab has its own.
fn join(node: &Node, token: &str) -> (bool, String) {
    let path = |name: &str| node.dir().join(name).display().to_string();
    let words = [
        "holdfast",
        "join",
        token,
        "--into",
        &path("."),
        "--store",
        &path("store"),
    ];
    let more = ["--mount", &path("mnt"), "--socket", &path("holdfast.sock")];
    called(node, &[words.as_slice(), &more].concat())
}

/// A dead machine that could be repaired and started again: its store and configuration, kept in another directory.
struct Old {
    directory: PathBuf,
    /// The configuration from the time when the machine died, with its paths changed to `directory`.
    configuration: String,
}

impl Old {
    fn keep(node: &Node) -> Self {
        let directory = node.dir().with_extension("old");
        fs::create_dir(&directory).unwrap();
        fs::rename(node.dir().join("store"), directory.join("store")).unwrap();
        fs::create_dir(directory.join("mnt")).unwrap();
        let (from, to) = (node.dir().display().to_string(), directory.display().to_string());
        let text = fs::read_to_string(node.files().config()).unwrap();
        let configuration = text.replace(&format!("{from}/"), &format!("{to}/"));
        fs::remove_file(node.files().config()).unwrap();
        Self {
            directory,
            configuration,
        }
    }

    /// Runs the old machine's daemon until a few seconds after its peers have refused it for this reason, and asserts that
    /// it gets no resync.
    fn assert_refused(&self, node: &Node, reason: &str) {
        let log = self.directory.join("log");
        fs::write(self.directory.join("holdfast.toml"), &self.configuration).unwrap();
        let mut command = node.command("holdfast").unwrap();
        command
            .arg("serve")
            .arg("--config")
            .arg(self.directory.join("holdfast.toml"));
        command.stdout(Stdio::null()).stderr(File::create(&log).unwrap());
        let mut daemon = command.spawn().unwrap();
        // The start may be slow, because all nodes share one disk. A timeout is ignored here, because the caller checks
        // the log and reports what is missing.
        let _ = wait_for("its peers to refuse it", PATIENCE, || {
            Ok(fs::read_to_string(&log)?.contains(reason).then_some(()))
        });
        pause(seconds(4));
        let pid = rustix::process::Pid::from_child(&daemon);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        daemon.wait().unwrap();
        let logged = fs::read_to_string(log).unwrap();
        assert!(logged.contains(reason), "{logged}");
        assert!(!logged.contains("this node is being resynced"), "{logged}");
    }
}

const NOT_HEARD: &str = "in this node's configuration, but the connection comes from";
const RETIRED: &str = "was retired when another machine replaced it";

#[test]
fn a_new_machine_takes_the_place_of_a_dead_one() {
    let lab = lab(LabOptions {
        agent: false,
        ..LabOptions::default()
    });
    let active = ready(&lab);
    let dead = lab.others(active.name())[0].clone();
    let (ca, address, name) = (ca(&lab), spare(&lab, &dead), dead.name().to_owned());
    let replace = ["replace", &name, "--addr", &address, "--ca", &ca];
    refused(call(&active, &replace), "still answers");
    refused(call(&dead, &replace), "is this node");
    let records = active.mnt().join("records");
    let load = Appender::start(records.clone(), true);
    load.wait_for(50);
    dead.kill().unwrap();
    wait_problem(&active, "node-unreachable", &[&name]);

    // The CA of another cluster is refused before anything is changed.
    let other = active.dir().join("other");
    let other_out = other.display().to_string();
    let nodes = [
        "--node",
        "n1=10.0.0.1",
        "--node",
        "n2=10.0.0.2",
        "--node",
        "n3=10.0.0.3",
    ];
    let init = [
        &["holdfast", "init", "--cluster", "lab", "--out", &other_out],
        nodes.as_slice(),
    ]
    .concat();
    done(called(&active, &init));
    let wrong = ["replace", &name, "--addr", &address, "--ca", &format!("{other_out}/ca")];
    refused(call(&active, &wrong), "is not trusted by");
    refused(call(&active, &["replace", "n9", "--ca", &ca]), "no node is named");
    let taken = lab.id().address(active.name()).to_string();
    refused(
        call(&active, &["replace", &name, "--addr", &taken, "--ca", &ca]),
        "three different addresses",
    );

    let mut old = Old::keep(&dead);
    // The command works on any node, not only on the active one.
    let third = lab.others(active.name())[1].clone();
    let said = done(call(&third, &replace));
    assert!(
        said.contains("The change is in effect on") && said.contains(active.name()),
        "{said}"
    );
    let token = token_of(&said);
    // The old machine returns before the new one has joined. Its peers refuse it, and it gets no resync.
    old.assert_refused(&dead, NOT_HEARD);
    refused(join(&dead, &token[..token.len() - 4]), "Copy the whole token");
    refused(join(&dead, &token), &format!("does not have the address {address}"));
    give_address(&dead, &address);
    fs::create_dir(dead.dir().join("store")).unwrap();
    fs::write(dead.dir().join("store/file"), "somebody's").unwrap();
    refused(join(&dead, &token), "is not empty");
    assert!(
        !dead.files().config().exists(),
        "nothing is written before all is right"
    );
    fs::remove_dir_all(dead.dir().join("store")).unwrap();
    let said = done(join(&dead, &token));
    assert!(said.contains("systemctl enable --now holdfast vip-agent"), "{said}");
    refused(join(&dead, &token), "this machine is a node already");
    dead.start().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();

    // The old machine returns again, and claims to have moved back. Its key no longer works, not even to read the status,
    // from which it would learn the new addresses.
    old.configuration = old.configuration.replace("revision = 0", "revision = 100");
    assert!(old.configuration.contains("revision = 100"));
    old.assert_refused(&dead, RETIRED);
    assert_eq!(
        fs::read_to_string(old.directory.join("holdfast.toml")).unwrap(),
        old.configuration
    );
    assert!(fs::read_to_string(active.files().config()).unwrap().contains(&address));
    assert!(!third.dir().join(format!("invitation-{name}")).exists());
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let (written, error) = load.finish();
    assert!(error.is_none(), "{error:?}");
    switch(&active, &dead);
    assert_records(&dead.mnt().join("records"), written);
    assert_same(&lab);
}

#[test]
fn a_token_admits_one_machine_until_it_expires_and_the_old_key_stops_at_the_same_address() {
    let lab = lab(LabOptions {
        agent: false,
        ..LabOptions::default()
    });
    let active = ready(&lab);
    let [dead, third] = [0, 1].map(|at| lab.others(active.name())[at].clone());
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let has_key = || {
        fs::read_to_string(active.dir().join("store/orders.json"))
            .is_ok_and(|text| text.contains(&format!("keys/current/{}", dead.name())))
    };
    wait_for("the record of the old key", PATIENCE, || Ok(has_key().then_some(()))).unwrap();
    dead.kill().unwrap();
    let (old, ca) = (Old::keep(&dead), ca(&lab));
    let replace = |on: &Node, expires: &str| {
        let words = ["replace", dead.name(), "--ca", &ca, "--expires", expires];
        // Retry, because the dead node's connections end a moment after the kill.
        let said = wait_for("the replacement", PATIENCE, || {
            Ok(Some(call(on, &words)).filter(|(done, _)| *done))
        });
        let said = done(said.unwrap());
        assert!(said.contains("key stops working"), "{said}");
        token_of(&said)
    };
    let expired = replace(&active, "1s");
    pause(seconds(1));
    refused(join(&dead, &expired), "the token has expired");
    let earlier = replace(&third, "1h");
    let token = replace(&active, "1h");
    pause(seconds(2));
    refused(join(&dead, &earlier), "replaced again");
    assert!(!dead.dir().join("join.key").exists());

    // The first attempt fails after it has fetched the key. Only the same machine may repeat it.
    fs::create_dir_all(dead.dir().join("store/in-the-way")).unwrap();
    refused(join(&dead, &token), "is not empty");
    let elsewhere = dead.dir().join("elsewhere").display().to_string();
    let other = called(&dead, &["holdfast", "join", &token, "--into", &elsewhere]);
    refused(other, "another machine has used this token");
    fs::remove_dir_all(dead.dir().join("store")).unwrap();
    let secret = fs::read(dead.dir().join("join.key")).unwrap();
    done(join(&dead, &token));
    // An attempt that was interrupted after it had written its files has left this one too.
    fs::write(dead.dir().join("join.key"), secret).unwrap();
    done(join(&dead, &token));
    dead.start().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();

    // The peers remember the retirement, and neither accept nor call the old machine.
    dead.kill().unwrap();
    for node in [&third, &active] {
        stop(node);
        node.kill().unwrap();
        node.start().unwrap();
    }
    old.assert_refused(&dead, RETIRED);
    dead.start().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
}

/// Makes a file immutable, even for root, until this value is dropped.
struct Fixed(PathBuf);

impl Fixed {
    fn new(file: PathBuf) -> Self {
        Self::set("+i", &file);
        Self(file)
    }

    fn set(flag: &str, file: &Path) {
        let set = std::process::Command::new("chattr").arg(flag).arg(file).status();
        assert!(set.expect("chattr is there").success());
    }
}

impl Drop for Fixed {
    fn drop(&mut self) {
        Self::set("-i", &self.0);
    }
}

/// A new machine counts towards the quorum only after both remaining nodes have adopted its address. Otherwise each of
/// them could count a different machine under the same name.
#[test]
fn a_new_machine_counts_only_when_all_go_by_its_place() {
    let lab = lab(LabOptions {
        agent: false,
        ..LabOptions::default()
    });
    let active = ready(&lab);
    let [dead, third] = [0, 1].map(|at| lab.others(active.name())[at].clone());
    let (ca, address, name) = (ca(&lab), spare(&lab, &dead), dead.name().to_owned());
    let replace = ["replace", &name, "--addr", &address, "--ca", &ca];
    dead.kill().unwrap();
    wait_problem(&active, "node-unreachable", &[&name]);
    let old = Old::keep(&dead);
    let fixed = Fixed::new(third.files().config());
    // Retry, because the dead node's connections end a moment after the kill.
    let said = wait_for("the replacement", PATIENCE, || {
        Ok(Some(call(&active, &replace)).filter(|(done, _)| *done))
    });
    let said = done(said.unwrap());
    assert!(
        said.contains(&format!("{}: it has not adopted the change yet", third.name())),
        "{said}"
    );
    give_address(&dead, &address);
    done(join(&dead, &token_of(&said)));
    dead.start().unwrap();
    wait_status(
        &dead,
        &format!(
            "{} has not adopted the addresses that {} has",
            third.name(),
            active.name()
        ),
    );
    refused(call(&third, &["remove", &name]), "has not adopted the newest addresses");
    // The old machine cannot take part either, because the node that knows the new address refuses it.
    old.assert_refused(&dead, "the peer refused the connection");
    drop(fixed);
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    assert_same(&lab);
}

/// Follows the manual for two permanently lost machines: the last node is recovered, and new machines replace the
/// others.
#[test]
fn new_machines_take_the_places_of_all_but_the_last() {
    let lab = lab(LabOptions {
        agent: false,
        ..LabOptions::default()
    });
    let active = ready(&lab);
    let file = active.mnt().join("call.wav");
    let written = crate::common::write_synced(file, "what was there");
    written.within(PATIENCE).expect("ends").unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let last = lab.others(active.name())[0].clone();
    let dead = lab.others(last.name()).into_iter().cloned().collect::<Vec<_>>();
    lab.nodes().iter().for_each(|node| node.kill().unwrap());
    for node in &dead {
        fs::remove_dir_all(node.dir().join("store")).unwrap();
        fs::remove_file(node.files().config()).unwrap();
    }
    let (recovered, said) = crate::administration::recover::recover(&last, &["--force"], "lab\n");
    assert!(recovered && said.contains("done: "), "{said}");
    last.start().unwrap();
    wait_problem(&last, "recovery-waiting", &[]);

    for node in &dead {
        let address = spare(&lab, node);
        let replace = ["replace", node.name(), "--addr", &address, "--ca", &ca(&lab)];
        let mut said = String::new();
        let replaced = wait_for("the replacement", PATIENCE, || {
            let (done, words) = call(&last, &replace);
            said = words;
            Ok(done.then_some(()))
        });
        replaced.unwrap_or_else(|error| panic!("{error:#}: {said}\n{}", status(&last)));
        give_address(node, &address);
        done(join(node, &token_of(&said)));
        node.start().unwrap();
        // The cluster serves only after the first new machine has completed its resync.
        let serving = lab.node(&lab.wait_ready(PATIENCE).unwrap()).clone();
        let content = crate::common::content(&serving.mnt().join("call.wav"));
        assert_eq!(content, b"what was there");
    }
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    assert_same(&lab);
}

#[test]
fn all_nodes_move_to_other_addresses_one_after_the_other() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let [first, second] = [0, 1].map(|at| lab.others(active.name())[at].clone());
    let records = active.mnt().join("records");
    let load = Appender::start(records.clone(), false);
    load.wait_for(50);
    let to = spare(&lab, &active);
    refused(
        call(&first, &["move", active.name(), "--addr", &to]),
        "is active and would be cut off",
    );
    refused(
        call(&first, &["move", first.name(), "--addr", "10.0.0"]),
        "--addr: expected ADDRESS",
    );
    refused(
        call(&first, &["move", first.name(), "--addr", "fd00::1"]),
        "of different families",
    );

    let before = fs::read_to_string(second.files().config()).unwrap();
    stop(&second);
    wait_problem(&active, "node-unreachable", &[second.name()]);
    let moving = ["move", first.name(), "--addr", &spare(&lab, &first)];
    refused(
        call(&active, &moving),
        &format!("both other nodes are needed, and {} does not answer", second.name()),
    );
    second.start().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    relocate(&lab, &first, &active);
    // A node that has missed the change learns the new address from its peers.
    stop(&second);
    fs::write(second.files().config(), before).unwrap();
    second.start().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    let text = fs::read_to_string(second.files().config()).unwrap();
    assert!(text.contains(&spare(&lab, &first)), "{text}");
    relocate(&lab, &second, &active);
    let (written, error) = load.finish();
    assert!(error.is_none(), "{error:?}");
    assert_records(&records, written);
    switch(&active, &first);
    relocate(&lab, &active, &first);
    assert_same(&lab);
    switch(&first, &active);
    // Status may still report problems, because a switchover has only just happened.
    let all_is_well = wait_for("a status without a complaint", PATIENCE, || {
        let shown = status(&second);
        let all = lab.nodes().iter().all(|node| shown.contains(&spare(&lab, node)));
        Ok((all && !shown.contains('!')).then_some(()))
    });
    all_is_well.unwrap_or_else(|error| panic!("{error:#}\n{}", status(&second)));
    assert_records(&records, written);
    // Roll out an outdated configuration to all three nodes at once. The daemons must restore the current addresses.
    let (moved, before) = (spare(&lab, &first), lab.id().address(first.name()).to_string());
    for node in lab.nodes() {
        let file = node.files().config();
        let text = fs::read_to_string(&file).unwrap();
        let older = text.lines().filter(|line| !line.starts_with("revision"));
        let older: Vec<String> = older.map(|line| line.replace(&moved, &before)).collect();
        fs::write(&file, older.join("\n")).unwrap();
    }
    let back = wait_for("the addresses in all three files", PATIENCE, || {
        let mut all = lab
            .nodes()
            .iter()
            .map(|node| fs::read_to_string(node.files().config()).unwrap());
        Ok(all.all(|text| text.contains(&moved)).then_some(()))
    });
    back.unwrap();
}

/// Moves `node` to its spare address as the manual describes. The command runs on `asked`.
fn relocate(lab: &Lab, node: &Node, asked: &Node) {
    let (to, from) = (spare(lab, node), lab.id().address(node.name()).to_string());
    let said = done(call(asked, &["move", node.name(), "--addr", &to]));
    assert!(said.contains("The change is in effect on"), "{said}");
    // The node does not use its new address yet, so a move of another node is refused.
    let third = lab
        .nodes()
        .iter()
        .find(|third| ![node.name(), asked.name()].contains(&third.name()));
    let third = third.expect("three nodes").name();
    refused(
        call(asked, &["move", third, "--addr", &lab.id().spare(third).to_string()]),
        &format!("both other nodes are needed, and {} ", node.name()),
    );
    let text = fs::read_to_string(node.files().config()).unwrap();
    assert!(text.contains(&to), "its own file has it, too: {text}");
    wait_problem(node, "address-change-pending", &[&to.to_string()]);
    stop(node);
    // Remove the old address first. When a subnet's primary address is removed, the kernel also removes the addresses
    // that were added to that subnet later.
    take_address(node, &from);
    give_address(node, &to);
    // The kernel has removed the default route together with the old address.
    let gateway = lab.id().address("switch").to_string();
    done(called(node, &["ip", "route", "add", "default", "via", &gateway]));
    node.start().unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();
}

#[test]
fn a_node_that_was_taken_out_is_not_heard_until_it_is_taken_in() {
    let lab = lab(LabOptions {
        agent: false,
        ..LabOptions::default()
    });
    let active = ready(&lab);
    let [gone, other] = [0, 1].map(|at| lab.others(active.name())[at].clone());
    refused(call(&active, &["remove", gone.name()]), "still answers");
    stop(&gone);
    wait_problem(&active, "node-unreachable", &[gone.name()]);
    stop(&other);
    wait_problem(&active, "no-quorum", &[]);
    refused(call(&active, &["remove", gone.name()]), "both other nodes are needed");
    other.start().unwrap();
    let active = lab.node(&lab.wait_ready(PATIENCE).unwrap()).clone();
    let asked = if active.name() == gone.name() {
        other.clone()
    } else {
        active.clone()
    };
    wait_status(&asked, "is active");
    let removed = wait_for("the removal", PATIENCE, || {
        Ok(call(&asked, &["remove", gone.name()]).0.then_some(()))
    });
    removed.unwrap();
    wait_problem(&asked, "node-removed", &[gone.name()]);
    let shown = status(&asked);
    assert!(!shown.contains('!') && !shown.contains("cannot connect"), "{shown}");
    done(called(&asked, &["holdfast", "check"]));
    gone.start().unwrap();
    wait_logged(&gone, "holdfast", &["was removed from the cluster"]);
    refused(call(&asked, &["remove", other.name()]), "still answers");
    refused(
        call(&asked, &["move", gone.name(), "--addr", "10.0.0.9"]),
        "was removed",
    );
    // The only remaining peer cannot be moved, because the cluster would have no quorum without it.
    let left = lab
        .nodes()
        .iter()
        .find(|node| ![gone.name(), asked.name()].contains(&node.name()));
    refused(
        call(&asked, &["move", left.unwrap().name(), "--addr", "10.0.0.9"]),
        &format!("{} was removed: add a machine for it first", gone.name()),
    );
    done(call(&asked, &["replace", gone.name(), "--ca", &ca(&lab)]));
    lab.wait_all_up_to_date(PATIENCE).unwrap();
    assert_same(&lab);
    // A node cannot be removed if only one of its peers has lost contact with it.
    lab.cut_between(left.unwrap().name(), gone.name()).unwrap();
    wait_status(left.unwrap(), &format!("cannot connect to {}", gone.name()));
    let reached = format!("{} still reaches it", asked.name());
    // Retry, because the connection to that node ends a moment after the cut.
    let said = wait_for("the other node's word", PATIENCE, || {
        let (done, said) = call(left.unwrap(), &["remove", gone.name()]);
        assert!(!done, "a node that serves was thrown out: {said}");
        Ok(said.contains(&reached).then_some(()))
    });
    said.unwrap();
    lab.heal().unwrap();
}

fn certificate(node: &Node) -> Vec<u8> {
    let conf = node.dir().with_file_name("conf").join(node.name()).join("node.pem");
    fs::read(conf).unwrap()
}

/// Replaces the CA itself. At the end the nodes trust only the new CA, and no daemon has been restarted.
#[test]
fn certificates_are_exchanged_without_an_interruption() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let daemons = || {
        lab.nodes()
            .iter()
            .map(|node| node.daemon("holdfast").expect("runs").id.pid)
            .collect::<Vec<_>>()
    };
    let (before, term) = (daemons(), lab.status().unwrap()["term"].clone());
    let records = active.mnt().join("records");
    let load = Appender::start(records.clone(), true);
    load.wait_for(50);

    let had = certificate(&active);
    done(call(&active, &["certify", "--ca", &ca(&lab)]));
    assert_ne!(certificate(&active), had);
    wait_logged(&active, "holdfast", &["reloaded the addresses and certificates"]);

    // The new CA is in a directory that is removed together with the lab.
    let new = lab.dir().join("conf/new");
    let nodes = [
        "--node",
        "n1=10.0.0.1",
        "--node",
        "n2=10.0.0.2",
        "--node",
        "n3=10.0.0.3",
    ];
    let out = new.display().to_string();
    let init = [
        &["holdfast", "init", "--cluster", "lab", "--out", &out],
        nodes.as_slice(),
    ]
    .concat();
    done(called(&active, &init));
    let new_ca = format!("{out}/ca");
    refused(call(&active, &["certify", "--ca", &new_ca]), "is not trusted by");
    let old_pem = fs::read_to_string(lab.dir().join("conf/ca/ca.pem")).unwrap();
    let new_pem = fs::read_to_string(new.join("ca/ca.pem")).unwrap();
    let trust = |text: &str| {
        for node in lab.nodes() {
            put(&lab.dir().join("conf").join(node.name()).join("ca.pem"), text);
        }
        pause(seconds(3));
    };
    trust(&format!("{old_pem}{new_pem}"));
    for node in lab.nodes() {
        done(call(node, &["certify", "--ca", &new_ca]));
    }
    pause(seconds(3));
    trust(&new_pem);
    // Force every connection to be made again, so that none relies on a handshake with the old certificates.
    for node in lab.others(active.name()) {
        lab.cut(node.name()).unwrap();
        pause(seconds(5));
        lab.heal().unwrap();
        lab.wait_all_up_to_date(PATIENCE).unwrap();
    }
    // An unusable key file is reported and changes nothing.
    let key = lab.dir().join("conf").join(active.name()).join("node.key");
    let had = fs::read_to_string(&key).unwrap();
    put(&key, "no key");
    wait_problem(&active, "config-invalid", &[]);
    put(&key, &had);
    let quiet = wait_for("the end of the notice", PATIENCE, || {
        Ok((!status(&active).contains("[config-invalid]")).then_some(()))
    });
    quiet.unwrap();

    let (written, error) = load.finish();
    assert!(error.is_none(), "{error:?}");
    assert_eq!((daemons(), lab.status().unwrap()["term"].clone()), (before, term));
    assert_records(&records, written);
    assert_same(&lab);
}

/// Replaces a file atomically and keeps its mode.
fn put(path: &Path, text: &str) {
    let new = path.with_extension("put");
    fs::copy(path, &new).unwrap();
    fs::write(&new, text).unwrap();
    fs::rename(new, path).unwrap();
}
