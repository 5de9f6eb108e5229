//! Real calls through the Kamailio profile, and the lab options that a PBX needs.

use std::fs;
use std::path::Path;
use std::process::Command;

use holdfast_config::{Health, UnitControl};
use holdfast_tests::clock::wait_for;
use holdfast_tests::demo::scenario::Scenario;
use holdfast_tests::demo::site::{self, Site};
use holdfast_tests::faults::Fault;
use holdfast_tests::lab::{Lab, take_down::take_down, temporary_directory};
use holdfast_tests::phones::{Account, Side};
use holdfast_tests::process::{run, run_ok};

use crate::common::{PATIENCE, lab, seconds, wait_status};

#[test]
fn recorded_calls_survive_a_cut_of_the_active_node() {
    let scenario = Scenario {
        calls: 4,
        faults: &[Fault::Cut],
        steady: seconds(2),
        program: Path::new(env!("CARGO_BIN_EXE_holdfast-demo")),
    };
    let lab = lab(scenario.lab_options().unwrap());
    let outcome = scenario.run(&lab, &|text| println!("{text}")).unwrap();
    let findings = &outcome.findings;
    assert!(findings.iter().all(|finding| finding.holds), "{findings:#?}");
    assert_eq!(outcome.recoveries[0].recovered, 4);
}

/// Kamailio leaves a dialog row with a past timeout behind when an ACK overtakes a slow write of that dialog.
#[test]
fn a_call_that_was_stored_with_a_past_timeout_survives_a_restart() {
    let lab = lab(site::lab_options());
    let site = Site::new(&lab).unwrap();
    let call = site.start_calls(1).unwrap().remove(0);
    let active = lab.node(&site.wait_healthy().unwrap());
    let query = |sql: &str| {
        let mut command = active.command("setpriv").unwrap();
        command.args(["--reuid=kamailio", "--regid=kamailio", "--clear-groups"]);
        command.args(["psql", "-XAt", "--host=@holdfast-kamailio", "kamailio", "-c", sql]);
        run_ok(command.current_dir("/"), PATIENCE).unwrap().trim().to_owned()
    };
    let acknowledged = || Ok((query("SELECT state FROM dialog") == "4").then_some(()));
    wait_for("the acknowledged dialog", PATIENCE, acknowledged).unwrap();
    assert_eq!(query("UPDATE dialog SET timeout = start_time - 1000"), "UPDATE 1");

    let mut restart = active.command("holdfast").unwrap();
    run_ok(restart.args(["pbx", "restart", "kamailio"]), PATIENCE).unwrap();
    site.wait_healthy().unwrap();

    assert_eq!(query("SELECT timeout > start_time + 3600 FROM dialog"), "t");
    assert_eq!(call.hang_up(Side::Caller, PATIENCE).unwrap(), 200);
}

/// Sends one SIP request from the lab's client to Kamailio at the VIP, and returns the first line of the response.
/// `after_to` continues the `To` header.
fn response_to(lab: &Lab, method: &str, after_to: &str) -> String {
    let ask = || {
        let socket = std::net::UdpSocket::bind((lab.id().address("client"), 0))?;
        let (own, vip) = (socket.local_addr()?, lab.vip());
        let request = format!(
            "{method} sip:alice@{own} SIP/2.0\r\nVia: SIP/2.0/UDP {own};branch=z9hG4bK{method}\r\nMax-Forwards: 70\r\n\
             Route: <sip:{vip};lr>\r\nFrom: <sip:alice@{vip}>;tag=1\r\nTo: <sip:alice@{vip}>{after_to}\r\n\
             Call-ID: {method}\r\nCSeq: 1 {method}\r\nContact: <sip:alice@{own}>\r\nContent-Length: 0\r\n\r\n"
        );
        socket.set_read_timeout(Some(PATIENCE))?;
        socket.send_to(request.as_bytes(), (vip, 5060))?;
        let mut buffer = [0; 2048];
        let length = socket.recv(&mut buffer)?;
        Ok(String::from_utf8_lossy(&buffer[..length])
            .lines()
            .next()
            .unwrap_or_default()
            .to_owned())
    };
    lab.client_netns().run(ask).unwrap()
}

#[test]
fn a_postgresql_without_a_free_connection_is_only_an_alarm() {
    let lab = lab(site::lab_options());
    let site = Site::new(&lab).unwrap();
    let active = lab.node(&site.wait_healthy().unwrap());
    // PostgreSQL allows 100 connections, of which Kamailio has some.
    let clients = "for _ in $(seq 100); do \
                   psql --host=@holdfast-kamailio kamailio -c 'SELECT pg_sleep(600)' >/dev/null 2>&1 & done";
    let mut command = active.command("setpriv").unwrap();
    command.args([
        "--reuid=kamailio",
        "--regid=kamailio",
        "--clear-groups",
        "sh",
        "-c",
        clients,
    ]);
    run_ok(command.current_dir("/"), PATIENCE).unwrap();

    wait_status(active, &["PostgreSQL has no free connection"]);

    assert_eq!(site.wait_healthy().unwrap(), active.name());
    let events = run_ok(active.command("holdfast").unwrap().arg("events"), PATIENCE).unwrap();
    assert!(!events.contains("unit-restarted"), "{events}");
}

#[test]
fn the_kamailio_profile_serves_only_subscribers() {
    let lab = lab(site::lab_options());
    let site = Site::new(&lab).unwrap();
    let (former, alice) = (Account::new("alice"), Account::new("alice"));
    site.add_subscribers(std::slice::from_ref(&former)).unwrap();
    site.add_subscribers(std::slice::from_ref(&alice)).unwrap();
    for refused in [former, Account::new("unknown")] {
        let error = site
            .phones
            .register(refused)
            .err()
            .expect("the registration is refused");
        assert!(format!("{error:#}").contains("401"), "{error:#}");
    }
    site.phones.register(alice).unwrap();
    for (method, to_tag, status) in [
        ("INVITE", "", 407),
        ("BYE", ";tag=2", 481),
        ("MESSAGE", "", 405),
        ("OPTIONS", "", 200),
    ] {
        let response = response_to(&lab, method, to_tag);
        assert!(
            response.starts_with(&format!("SIP/2.0 {status} ")),
            "{method}: {response}"
        );
    }
}

#[test]
fn the_kamailio_profile_limits_guesses_and_closes_its_ports() {
    let lab = lab(site::lab_options());
    let site = Site::new(&lab).unwrap();
    let [alice, bob, carol] = ["alice", "bob", "carol"].map(Account::new);
    site.add_subscribers(&[alice.clone(), bob.clone(), carol.clone()])
        .unwrap();
    let refusal = |account| format!("{:#}", site.phones.register(account).err().expect("it is refused"));
    // Each new account has another password.
    let is_locked_out = |name: &str| refusal(Account::new(name)).contains("SIP/2.0 403");

    assert!(!is_locked_out("alice"));
    assert!((0..10).any(|_| is_locked_out("alice")));
    assert!(refusal(alice).contains("SIP/2.0 403"));
    site.phones.register(bob.clone()).unwrap();

    // After a failover, every phone comes with a nonce that this Kamailio has not made. That is no guess.
    let credentials = format!(
        "\r\nAuthorization: Digest username=\"alice\", realm=\"pbx\", nonce=\"{}\", uri=\"sip:pbx\", \
         response=\"{}\", qop=auth, nc=00000001, cnonce=\"1\"",
        "f".repeat(56),
        "0".repeat(32)
    );
    for _ in 0..12 {
        let response = response_to(&lab, "REGISTER", &credentials);
        assert!(response.starts_with("SIP/2.0 401 "), "{response}");
    }

    // All phones of the lab have one address. Guesses at many names leave only those that have worked from there.
    assert!((0..100).any(|number| is_locked_out(&format!("unknown{number}"))));
    assert!(refusal(carol).contains("SIP/2.0 403"));
    site.phones.register(bob.clone()).unwrap();

    // The next Kamailio knows those phones only from their registrations.
    let switchover = lab.node(&site.wait_healthy().unwrap());
    let switchover = switchover
        .exec_within(&["holdfast", "switchover"], PATIENCE * 3)
        .unwrap();
    assert!(switchover.status.success(), "{switchover:?}");
    site.wait_healthy().unwrap();
    assert!((0..110).any(|number| is_locked_out(&format!("unknown{number}"))));
    site.phones.register(bob).unwrap();

    let active = lab.node(&site.wait_healthy().unwrap());
    let succeeds = |user: &str, script: &str| {
        let mut command = active.command("setpriv").unwrap();
        command.args([
            "--reuid",
            user,
            "--regid=nogroup",
            "--clear-groups",
            "bash",
            "-ec",
            script,
        ]);
        run(command.current_dir("/"), PATIENCE).unwrap().status.success()
    };
    let redis = "redis-cli -e -h 127.0.0.1 ping";
    let rtpengine = "exec 3<>/dev/udp/127.0.0.1/2223; printf '%s d7:command4:pinge' $$ >&3; dd count=1 <&3";
    assert!(succeeds("rtpengine", redis) && succeeds("kamailio", rtpengine));
    assert!(!succeeds("nobody", redis) && !succeeds("nobody", rtpengine));

    assert!(succeeds("root", "nft flush ruleset"));
    let is_closed = || Ok((!succeeds("nobody", redis)).then_some(()));
    wait_for("the rules to return", seconds(180), is_closed).unwrap();
}

/// The directory of a lab that `holdfast-lab up` makes. Dropping it takes the lab down.
struct LabDirectory(std::path::PathBuf);

impl LabDirectory {
    /// Returns a `holdfast-lab up` command. Each pair is an option and the content of the file that is passed to it.
    fn up(&self, files: &[(&str, &str)]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast-lab"));
        command.args(["up", "--log-mib", "64", "--dir"]).arg(self.0.join("lab"));
        for (option, content) in files {
            let file = self.0.join(format!("{option}.toml"));
            fs::write(&file, content).unwrap();
            command.arg(format!("--{option}")).arg(file);
        }
        command
    }
}

impl Drop for LabDirectory {
    fn drop(&mut self) {
        let lab = self.0.join("lab");
        if !lab.exists() || take_down(&lab, false).is_ok() {
            drop(fs::remove_dir_all(&self.0));
        }
    }
}

#[test]
fn the_lab_merges_settings_and_fills_in_the_vip() {
    let directory = LabDirectory(temporary_directory().unwrap());
    let settings = r#"
        timers.grace_ms = 4321
        unit = [{ name = "first", start = ["/bin/sh", "-c", "exec sleep 600", "{vip}"] }]
    "#;
    let units = r#"
        [[unit]]
        name = "second"
        start = ["/bin/sleep", "600"]
        health_command = ["/bin/sh", "-c", "test {vip} = $HOLDFAST_VIP"]
    "#;
    run_ok(
        &mut directory.up(&[("settings", settings), ("unit-file", units)]),
        PATIENCE,
    )
    .unwrap();
    let lab = Lab::open(&directory.0.join("lab")).unwrap();
    for node in lab.nodes() {
        let config = holdfast_config::load(&node.files().config()).unwrap();
        assert_eq!(config.timers.grace.as_millis(), 4321);
        assert_eq!(config.mount.path, node.mnt());
        let vip = config.vip.unwrap().address.to_string();
        let [first, second] = &config.units[..] else {
            panic!("{:?}", config.units)
        };
        assert!(
            matches!(&first.control, UnitControl::Command { start, .. } if start[3] == vip),
            "{first:?}"
        );
        assert!(
            matches!(&second.probes[0].health, Health::Command(words) if words[2].contains(&vip)),
            "{second:?}"
        );
    }
}

#[test]
fn the_lab_refuses_settings_that_are_not_toml() {
    let directory = LabDirectory(temporary_directory().unwrap());
    let output = run(&mut directory.up(&[("settings", "[timers")]), PATIENCE).unwrap();
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && message.contains("settings.toml"),
        "{message}"
    );
    assert!(!directory.0.join("lab").exists());
}
