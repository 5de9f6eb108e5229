//! The life of a cluster: setup, migration, upgrade, a change of settings, a replacement, a crash and removal.

use std::process::Command;

use holdfast_tests::process::run_ok;

use super::*;

/// A script that raises the package's version, and replaces the Git commit in its programs if they contain one.
const MAKE_NEWER: &str = r#"cd /tmp; dpkg-deb --raw-extract holdfast.deb newer
sed -i '/^Version:/s/$/.1/' newer/DEBIAN/control
if commit=$(holdfast --version | grep -Eo '[0-9a-f]{7}'); then LC_ALL=C sed -i "s/$commit/unknown/g" newer/usr/bin/*; fi
dpkg-deb -Znone --build newer holdfast.deb"#;

fn starts(machines: &Machines) -> usize {
    sh(active(machines), "cat /var/lib/pbx/starts").lines().count()
}

#[test]
fn five_commands_lead_to_a_passed_drill_and_one_upgrades() {
    let machines = Machines::boot_empty(ADDRESSES, VIP).unwrap();
    let [n1, n2, _] = install(&machines);
    start_single_server(n1);
    sh(n2, "mkdir /var/lib/pbx; systemctl enable --now pbx");

    let ([setup], [migrate, drill]) = (
        blocks("install", "2. Set up the first server"),
        blocks("migrate", "Procedure"),
    );
    assert!(
        [&setup, &migrate, &drill]
            .iter()
            .all(|command| !command.contains(['\n', ';', '&']))
    );
    let output = set_up(&machines, &setup, "10.0.0.132\n10.0.0.133\n10.0.0.131\n\nyes\n");
    assert!(output.contains("Move /etc/holdfast/ca") && output.contains("The drill passed"));
    assert!(sh(n1, "holdfast wait").contains("no PBX is configured"));
    let before = sh(n1, "holdfast events");
    assert!(sh(n1, &format!("echo yes | {migrate}")).contains("will be down for about"));
    let events = sh(n1, "holdfast wait; holdfast events");
    for line in events.lines().filter(|line| !before.contains(line)) {
        let faults = ["stopped answering", "--force", "failed", "warning", "pbx stop"];
        assert!(!faults.iter().any(|word| line.contains(word)), "{line}");
    }
    assert!(sh(n1, &format!("echo yes | {drill}")).contains("The drill passed"));

    let successor = active(&machines);
    machines.ping_vip().unwrap();
    assert_eq!(
        sh(successor, "cat /var/lib/pbx/starts"),
        format!("n1\nn1\n{}", successor.name())
    );
    let calls = successor.try_run("cat /var/lib/pbx/calls").unwrap();
    assert!(
        n1.try_run("cat /var/log/calls")
            .unwrap()
            .lines()
            .all(|call| calls.contains(call))
    );
    assert_eq!(sh(n1, "cat /var/lib/pbx.before-holdfast/starts"), "n1");
    for machine in [n1, n2] {
        wait_output(machine, "systemctl is-enabled pbx", "enabled");
    }
    assert!(sh(n1, &migrate).contains("Nothing was changed"));

    upgrade(&machines);
    change_settings_when_idle(&machines);
}

fn upgrade(machines: &Machines) {
    let ([install, restart], first) = (blocks("operations", "Upgrade"), active(machines));
    let before = starts(machines);
    for machine in machines.all() {
        let services = || ["holdfast", "vip-agent"].map(|unit| machine.main_process(unit).unwrap());
        let running = services();
        sh(machine, MAKE_NEWER);
        assert!(sh(machine, &install).contains(&restart));
        assert_eq!(services(), running);
        wait_output(
            first,
            "holdfast status",
            &format!("[restart-pending] {}", machine.name()),
        );
    }
    for moment in ["Waiting", "stopping the PBX"] {
        sh(first, "holdfast wait");
        Terminal::start(first, &restart, "").kill_at(moment);
    }
    sh(first, &restart);
    assert!(sh(first, "holdfast status").contains("(unknown) on n1, n2 and n3"));
    assert!(!sh(first, &restart).contains("Restarting"));
    assert_eq!(starts(machines), before + 1);
}

fn change_settings_when_idle(machines: &Machines) {
    let ([when_idle], first, before) = (
        blocks("operations", "Wait for the calls"),
        active(machines),
        starts(machines),
    );
    machines
        .all()
        .iter()
        .for_each(|machine| write(machine, "/root/count", "2"));
    sh(
        first,
        r#"sed -i -e '/^systemd =/a calls_command = ["/bin/cat", "/root/count"]' \
        -e 's/^hold_ms.*/hold_ms = 77000/' /etc/holdfast/holdfast.toml"#,
    );
    refused(first, &when_idle, "timers.hold_ms differs");
    sh(first, "holdfast config apply");
    let restart = Terminal::start(first, &when_idle, "");
    assert_eq!(restart.wait("2 calls in progress").matches("Restarting").count(), 2);
    assert_eq!(starts(machines), before);
    write(first, "/root/count", "0");
    restart.finish(0);
    let [change] = blocks("operations", "Change the configuration");
    sh(first, &format!("holdfast config diff\n{change}"));
    assert_eq!(starts(machines), before + 1);
}

#[test]
fn a_replaced_node_is_complete_and_returns_after_a_crash() {
    let mut machines = Machines::boot_empty(ADDRESSES, VIP).unwrap();
    let [n1, n2, n3] = install(&machines);
    set_up(&machines, &format!("{QUICK_SETUP} --vip {VIP}/24 --web"), "");
    let member = "setpriv --reuid nobody --regid nogroup --groups holdfast holdfast";
    sh(n1, &format!("{member} status"));
    refused(n1, &format!("{member} maintenance on"), "needs root");
    sh(n1, "cd /etc/holdfast; cp -a ca /media; install -m 600 /usr/share/holdfast/deploy/backup/backup.env .
        (umask 077; echo secret >backup.password); systemctl enable holdfast-backup.timer; holdfast backup expect never");

    let [purge, delete] = blocks("install", "Uninstall");
    sh(n1, "holdfast status | grep '^n1  *active' || holdfast switchover n1");
    refused(n1, &purge, "n1 is the active node");
    sh(n1, "systemctl is-active holdfast; holdfast wait");
    assert!(sh(n2, &purge).contains("immutable mount point"));
    sh(
        n2,
        "test -s /var/lib/holdfast/identity; test -s /etc/holdfast/node.key; ! systemctl is-active holdfast vip-agent",
    );
    sh(n2, &format!("{delete}\napt install /tmp/holdfast.deb"));
    let [replace, join] = blocks("operations", "Replace a node");
    Terminal::start(n2, &join, &wait_output(n1, &replace, "holdfast-join-")).finish(0);
    sh(
        n2,
        "holdfast wait; systemctl is-active holdfast-backup.timer; test ! -e /etc/holdfast/ca",
    );
    let files = "cd /etc/holdfast; stat -c %a backup.* web.token; cksum backup.* web.token";
    assert_eq!(sh(n2, files), sh(n1, files));
    let (root, token) = (n1.root().unwrap(), sh(n1, "cat /etc/holdfast/web.token"));
    for address in ADDRESSES.into_iter().chain([VIP]) {
        let curl = format!(
            "--net={} curl -sSf --noproxy * --cacert {root}/etc/holdfast/ca.pem --oauth2-bearer {token} https://{address}:7402/metrics",
            root.replace("root", "ns/net")
        );
        assert!(
            run_ok(Command::new("nsenter").args(curl.split(' ')), PATIENCE)
                .unwrap()
                .contains("commit=\"")
        );
    }

    sh(n2, "mv /etc/holdfast/web.token /root");
    wait_output(n1, "holdfast status", "! [web-unavailable] n2");
    sh(n1, "holdfast config apply");
    sh(
        n2,
        "mv /root/web.token /etc/holdfast; holdfast wait; holdfast status | grep '^n3 is active' || holdfast switchover n3",
    );
    sh(n3, "echo hello >/srv/holdfast/test; holdfast wait");
    machines.boot_again("n3").unwrap();
    sh(&machines.all()[0], "holdfast wait --node n3; holdfast check");
    let active = machines
        .get(machines.status().unwrap()["active"].as_str().unwrap())
        .unwrap();
    assert_eq!(sh(active, "cat /srv/holdfast/test"), "hello");
}
