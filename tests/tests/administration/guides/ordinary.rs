//! A migrated server stays an ordinary one: its directories, `systemctl` and package updates work as before.

use super::*;

const UNITS: &str = r#"
[[unit]]
name = "pbx"
systemd = "pbx.service"
links = ["/var/lib/pbx"]
version_command = ["/bin/cat", "/etc/pbx-version"]
"#;
/// A script that builds and installs a stand-in PBX package. As in MariaDB's package, the maintainer scripts stop the
/// service and need its directory. `postinst` waits while /root/slow exists.
const PACKAGE: &str = r#"mkdir -p /root/pbx/DEBIAN; cd /root/pbx/DEBIAN; echo 1 >/etc/pbx-version
printf 'Package: pbx\nVersion: 1\nArchitecture: all\nMaintainer: root\nDescription: PBX\n' >control
printf '#!/bin/sh -e\nsystemctl stop pbx\n' >prerm
printf '#!/bin/sh -e\nmkdir -p /var/lib/pbx\ntouch /var/lib/pbx/configured\nwhile [ -e /root/slow ]; do sleep 0.2; done\n' >postinst
mkdir -p ../etc/cron.d; echo '#@daily clerk ls /var/lib/pbx' >../etc/cron.d/pbx; echo /etc/cron.d/pbx >conffiles
chmod 755 . prerm postinst; dpkg-deb --build /root/pbx /root/pbx.deb; dpkg -i /root/pbx.deb"#;
const UPDATE: &str = "dpkg -i /root/pbx.deb";
const IS_LOCAL: &str = "findmnt /var/lib/pbx || test -L /var/lib/pbx || echo local";

/// Waits until the node serves without a problem. The stores are on the host's disk, which may be nine tenths full.
pub(super) fn wait_ok(active: &Machine) {
    let is_ok = || {
        let status: serde_json::Value = serde_json::from_str(&active.try_run("holdfast status --json || true")?)?;
        let mut problems = status["problems"].as_array().into_iter().flatten();
        let is_healthy = problems.all(|problem| problem["severity"] == "info" || problem["id"] == "space-low");
        anyhow::ensure!(
            is_healthy && status["active"] == active.name(),
            "{}",
            status["problems"]
        );
        Ok(Some(()))
    };
    wait_for(
        &format!("{} to serve without a problem", active.name()),
        PATIENCE,
        is_ok,
    )
    .unwrap();
}

#[test]
fn links_become_binds_and_then_updates_stops_and_versions_work() {
    let machines = Machines::boot_empty(ADDRESSES, VIP).unwrap();
    let [n1, n2, n3] = install(&machines);
    for machine in machines.all() {
        sh(machine, PACKAGE);
    }
    set_up(&machines, QUICK_SETUP, "");
    start_single_server(n1);
    write(n1, "/root/units.toml", UNITS);
    sh(
        n1,
        "mkdir -p /etc/cron.d; echo '@daily root rsync -a --delete /var/lib/pbx/ nas:' >/etc/cron.d/copy
        sed -i 's/^#//' /etc/cron.d/pbx; useradd --system --no-user-group clerk",
    );
    sh(n2, "useradd --system --no-user-group clerk");
    let migrated = sh(
        n1,
        &format!("holdfast migrate --units /root/units.toml --vip {VIP}/24 --yes"),
    );
    assert!(migrated.contains("/etc/cron.d/copy, line 1"));
    sh(n1, "grep 'if-active.*rsync' /etc/cron.d/copy");
    sh(n2, "grep 'if-active.*rsync' /etc/cron.d/holdfast-copy");
    // The package's edited file counts as the site's. n3 lacks the user of its job, which status keeps reporting.
    sh(n1, "grep 'if-active.*ls' /etc/cron.d/pbx");
    sh(
        n2,
        "grep 'if-active.*ls' /etc/cron.d/holdfast-pbx; grep '^#@daily' /etc/cron.d/pbx",
    );
    let status = wait_output(n1, "holdfast status || true", "clerk's");
    assert!(status.contains("[server-differs] n3"), "{status}");
    let copy = sh(n2, "cat /etc/cron.d/holdfast-pbx");
    sh(n3, "useradd --system --no-user-group clerk");
    write(n3, "/etc/cron.d/holdfast-pbx", &format!("{copy}\n"));
    wait_ok(n1);
    // The migration has created a bind, although its file of units has the key `links`.
    sh(n1, "test ! -L /var/lib/pbx; holdfast wait; mountpoint /var/lib/pbx");
    a_site_with_links_serves([n1, n2, n3]);
    sh(
        n1,
        "holdfast migrate --from-links --yes; test ! -L /var/lib/pbx; mountpoint /var/lib/pbx",
    );
    assert!(sh(n1, "holdfast migrate --from-links --yes").contains("Nothing was changed"));
    wait_ok(n1);

    a_standby_is_updated_and_starts_nothing(n1, n2);
    an_update_or_restart_of_the_active_node_moves_nothing(n2);
    a_stop_outlasts_a_failover(&machines, n2);
    let active = active(&machines);
    a_held_service_is_not_thawed_for_good(&machines, active);
    another_version_serves_only_when_it_is_accepted(active, if active.name() == "n1" { n3 } else { n1 });
}

/// Gives the site the key and the symbolic links of a migration by 0.5.0. The PBX then runs on n2, and again on n1.
fn a_site_with_links_serves([n1, n2, n3]: [&Machine; 3]) {
    sh(
        n1,
        "cd /etc/holdfast; sed -i 's/^binds = /links = /' holdfast.toml; grep '^links = ' holdfast.toml
        holdfast config apply",
    );
    replace_with_link(n2);
    replace_with_link(n3);
    wait_ok(n1);
    sh(n1, "holdfast switchover n2");
    wait_output(n2, "tail -n 1 /srv/holdfast/var/lib/pbx/starts", "n2");
    replace_with_link(n1);
    wait_ok(n2);
    sh(n2, "holdfast switchover n1");
    wait_output(n1, "tail -n 1 /srv/holdfast/var/lib/pbx/starts", "n1");
    wait_ok(n1);
    sh(n1, "test -L /var/lib/pbx");
}

fn replace_with_link(standby: &Machine) {
    wait_output(standby, IS_LOCAL, "local");
    sh(
        standby,
        "cd /var/lib; if test -e pbx.before-holdfast; then rmdir pbx; else mv pbx pbx.before-holdfast; fi
        ln -s /srv/holdfast/var/lib/pbx pbx",
    );
    // The agent takes the condition of the bind out of the service's drop-in, and reloads systemd.
    let is_reloaded =
        "systemctl cat pbx | grep -q 'mountpoint.*/var/lib/pbx' || systemctl show -p NeedDaemonReload pbx";
    wait_output(standby, is_reloaded, "NeedDaemonReload=no");
}

fn a_standby_is_updated_and_starts_nothing(active: &Machine, standby: &Machine) {
    wait_output(standby, "systemctl cat pbx", "mountpoint --quiet");
    sh(
        standby,
        "sleep 2; systemctl start pbx; ! systemctl is-active pbx || exit 1; test ! -e /var/lib/pbx/starts; touch /root/slow",
    );
    let update = Terminal::start(standby, UPDATE, "");
    wait_output(active, "holdfast why", "a package update is running");
    let switchover = Terminal::start(active, &format!("holdfast switchover {}", standby.name()), "");
    switchover.wait("Waiting: a package update");
    sh(standby, "rm /root/slow");
    update.finish(0);
    switchover.finish(0);
    sh(standby, "grep n1 /var/lib/pbx/starts");
    wait_output(active, IS_LOCAL, "local");
}

fn an_update_or_restart_of_the_active_node_moves_nothing(node: &Machine) {
    let starts = || sh(node, "wc -l </var/lib/pbx/starts").parse::<u32>().unwrap();
    let before = starts();
    for _ in 0..2 {
        sh(node, "touch /root/slow");
        let update = Terminal::start(node, UPDATE, "");
        wait_output(node, "holdfast status || true", "a package update has stopped unit pbx");
        sh(node, "sleep 3; ! systemctl is-active pbx || exit 1; rm /root/slow");
        update.finish(0);
        wait_ok(node);
        sh(node, "systemctl restart pbx; sleep 2");
        wait_ok(node);
    }
    assert_eq!(starts(), before + 4);
    // A kill still counts as a fault. The updates and manual restarts above have not used up the unit's restart limit.
    sh(node, "systemctl kill --signal KILL pbx");
    wait_output(node, "holdfast status || true", "unit-restarted");
    wait_ok(node);
}

/// The failover is caused by killing the daemon, so this also checks that a crash detaches the bind mounts.
fn a_stop_outlasts_a_failover(machines: &Machines, node: &Machine) {
    sh(
        node,
        &format!(
            "systemctl stop pbx; systemctl restart vip-agent; {UPDATE}; sleep 3; ! systemctl is-active pbx || exit 1"
        ),
    );
    let status = wait_output(node, "holdfast status || true", "! [unit-stopped]");
    assert!(status.starts_with("CRITICAL") && status.contains("holdfast drill"));
    assert!(sh(node, "holdfast why").contains("because somebody has stopped its PBX"));
    // A successor takes a stop of the last minute for half of a restart.
    sh(node, "sleep 60");
    sh(
        node,
        "systemctl mask --runtime holdfast; systemctl kill --kill-whom main --signal KILL holdfast",
    );
    let is_active = |machine: &&Machine| machine.try_run("holdfast if-active").is_ok();
    let next = wait_for("a failover", PATIENCE, || Ok(machines.all().iter().find(is_active))).unwrap();
    wait_output(node, IS_LOCAL, "local");
    sh(node, "systemctl unmask --runtime holdfast; systemctl start holdfast");
    wait_output(next, "holdfast status || true", "! [unit-stopped]");
    sh(
        next,
        "sleep 3; ! systemctl is-active pbx || exit 1; holdfast if-active test -s /var/lib/pbx/starts; systemctl start pbx; holdfast clear",
    );
    wait_ok(next);
}

fn a_held_service_is_not_thawed_for_good(machines: &Machines, node: &Machine) {
    let set_links = |is_up| {
        machines
            .all()
            .iter()
            .for_each(|it| machines.set_link(it.name(), is_up).unwrap());
    };
    let freezer = sh(
        node,
        "find /sys/fs/cgroup -path '*/pbx.service/cgroup.freeze' | grep -m1 .",
    );
    set_links(false);
    wait_output(node, &format!("cat {freezer}"), "1");
    sh(node, &format!("echo 0 >{freezer}"));
    wait_output(node, &format!("cat {freezer}"), "1");
    set_links(true);
    sh(node, "holdfast wait");
}

fn another_version_serves_only_when_it_is_accepted(active: &Machine, standby: &Machine) {
    let switchover = format!("holdfast switchover {}", standby.name());
    sh(active, &format!("holdfast switchover {} || true", active.name()));
    wait_ok(active);
    // A restart notices an update that has ended just before it.
    for restart in ["holdfast pbx restart", "holdfast pbx restart pbx"] {
        refused(
            active,
            &format!("(echo 2 >/etc/pbx-version; {restart})"),
            "could not start again",
        );
        sh(active, "systemctl is-active pbx; echo 1 >/etc/pbx-version");
        wait_ok(active);
    }
    sh(standby, "echo 2 >/etc/pbx-version");
    wait_output(active, "holdfast status || true", "`holdfast pbx accept 2`");
    wait_output(active, "holdfast why", "another major version");
    sh(active, &format!("! {switchover} --force"));
    sh(
        active,
        &format!(
            "holdfast pbx accept 2; holdfast wait --node {}; {switchover}",
            standby.name()
        ),
    );
    wait_output(standby, "holdfast status || true", "Install version 2");
    refused(standby, "holdfast pbx accept 1", "--force");

    sh(standby, "touch /root/slow");
    let update = Terminal::start(standby, UPDATE, "");
    sh(standby, "echo 3 >/etc/pbx-version");
    wait_output(standby, "holdfast status || true", "`holdfast pbx accept 3`");
    sh(standby, "rm /root/slow");
    update.finish(0);
    sh(
        standby,
        "sleep 3; ! systemctl is-active pbx || exit 1
        echo 2 >/etc/pbx-version; systemctl start pbx || true; sleep 3; ! systemctl is-active pbx || exit 1
        echo 3 >/etc/pbx-version; timeout 60 sh -c 'until holdfast pbx accept 3; do sleep 1; done'; systemctl is-active pbx
        echo 4 >/etc/pbx-version; systemctl restart pbx",
    );
    wait_output(standby, "holdfast status || true", "but its data has 4");
}

#[test]
fn a_restart_of_networkd_moves_nothing_and_a_vip_in_its_files_is_removed_or_reported() {
    const FILE: &str = "/etc/systemd/network/10-lan.network";
    let machines = Machines::boot_empty(ADDRESSES, VIP).unwrap();
    let [n1, ..] = install(&machines);
    for (machine, address) in machines.all().iter().zip(ADDRESSES) {
        write(
            machine,
            FILE,
            &format!("[Match]\nName=eth0\n[Network]\nAddress={address}/24\nGateway=10.0.0.254\n"),
        );
        // networkd 252 loops if it finds its own address without a broadcast address.
        sh(machine, "ip -4 address flush eth0; systemctl start systemd-networkd");
        wait_output(machine, "ip route", "default");
    }
    set_up(&machines, QUICK_SETUP, "");
    start_single_server(n1);
    let migrate =
        format!("echo Address={VIP}/24 >>{FILE}; holdfast migrate /var/lib/pbx --service pbx --vip {VIP}/24 --yes");
    assert!(sh(n1, &migrate).contains(FILE));
    assert!(!sh(n1, &format!("cat {FILE}")).contains(VIP));
    sh(n1, &format!("cp /etc/holdfast/replaced/*{FILE} {FILE}"));
    wait_output(n1, "holdfast status || true", "vip-in-network-file");
    let starts = sh(n1, "cat /var/lib/pbx/starts");
    for change in ["true", "holdfast node prepare", "true", "networkctl reconfigure eth0"] {
        sh(
            n1,
            &format!(
                "{change}; systemctl restart systemd-networkd; sleep 3; ip route get 192.0.2.1 | grep 'src {VIP}'"
            ),
        );
        machines.ping_vip().unwrap();
    }
    assert_eq!(sh(n1, "sleep 8; cat /var/lib/pbx/starts"), starts);

    // The active node has kept its file. A standby removes the VIP, and networkd forgets it too.
    wait_output(n1, "holdfast status || true", "vip-in-network-file");
    sh(
        n1,
        "holdfast wait --node n2; holdfast switchover n2; holdfast wait --node n1",
    );
    wait_output(n1, "holdfast node prepare", "Removed");
    let added = sh(
        n1,
        "sleep 1; timeout 6 ip -4 monitor address & sleep 1; ip link set eth0 down; sleep 1; ip link set eth0 up; wait",
    );
    assert!(added.contains(ADDRESSES[0]) && !added.contains(VIP), "{added}");
    wait_output(n1, "holdfast status || true", "OK: n2");

    // An address with a lifetime counts as a DHCP lease, which a reload would give up.
    let lease = format!("{}/24 brd + dev eth0 valid_lft 3600 preferred_lft 3600", ADDRESSES[0]);
    let prepare = format!("ip address change {lease}; echo Address={VIP}/24 >>{FILE}; holdfast node prepare");
    assert!(sh(n1, &prepare).contains("takes effect at the next boot"));
    assert!(!sh(n1, &format!("cat {FILE}")).contains(VIP));
    let status = wait_output(n1, "holdfast status || true", "until the next boot");
    assert!(status.contains("vip-in-network-file"), "{status}");
    machines.power_cycle("n1").unwrap();
    wait_ok(&machines.all()[1]);
}
