//! `holdfast leave` with a node down, a refusal, a lost terminal and a power cut, and a second cluster afterwards.

use super::*;

/// Starts `holdfast leave` with a final pass that has many files to copy. They appear when it enables its service, which
/// it does just before it stops the PBX.
fn leave_slowly(machine: &Machine) -> Terminal<'_> {
    let wrapper = "#!/bin/sh\n[ $1 != enable ] || (cd $(mktemp -d -p /var/lib/pbx) && seq 300 | xargs touch)\n\
                   exec /bin/systemctl \"$@\"\n";
    write(machine, "/root/systemctl", wrapper);
    sh(machine, "chmod +x /root/systemctl");
    Terminal::start(machine, "env PATH=/root:$PATH holdfast leave --yes", "")
}

#[test]
fn leaving_is_undone_or_completed_and_the_server_can_begin_again() {
    let mut machines = Machines::boot_empty(ADDRESSES, VIP).unwrap();
    let [n1, n2, _] = install(&machines);
    set_up(&machines, QUICK_SETUP, "");
    start_single_server(n1);
    let migrate = format!("holdfast migrate /etc/pbx /var/lib/pbx --service pbx --vip {VIP}/24 --yes");
    sh(
        n1,
        &format!("mkdir /etc/pbx; echo old >/etc/pbx/file; {migrate}; echo new >/etc/pbx/file"),
    );
    refused(n2, "holdfast leave --yes", "not active");
    refused(n2, "holdfast leave --standby --yes", "still runs");
    sh(n1, "mkdir /small; mount -t tmpfs -o size=4k none /small");
    refused(n1, "holdfast leave --yes --to /small", "is free");
    refused(n1, "holdfast leave --yes --to /home", "cannot see /home");
    // Ctrl-C during the final copy pass makes the data writable again.
    let terminal = leave_slowly(n1);
    terminal.signal_at("Making the final pass", "INT", "$command");
    terminal.finish(130);
    sh(n1, "holdfast procedure continue || true; holdfast wait");
    sh(n1, "touch /etc/pbx/file; holdfast wait");
    // So does an abort that undoes nothing else. It is requested before the kill, or the daemon would undo the steps.
    let terminal = leave_slowly(n1);
    terminal.signal_at("Making the final pass", "0", "$worker");
    sh(
        n1,
        "until findmnt --options ro /srv/holdfast; do sleep 0.01; done
        worker=$(pgrep --parent $(cat /root/pid)); kill -STOP $worker
        holdfast procedure abort --force || true; kill -KILL $worker",
    );
    terminal.finish(137);
    sh(n1, "holdfast procedure abort --force; touch /etc/pbx/file");
    refused(n1, "systemctl is-active pbx", "inactive");
    sh(
        n1,
        "holdfast pbx start; holdfast wait; rm -r /*/*.holdfast-copy /var/lib/pbx.holdfast-copy",
    );
    refused(n1, "holdfast leave", "not confirmed");
    sh(
        n1,
        "systemd-run --unit other sh -c 'exec sleep 1000 >>/var/lib/pbx/other'",
    );
    refused(n1, "holdfast leave --yes", "was undone");
    sh(
        n1,
        "systemctl stop other; holdfast wait; systemctl is-active pbx; test ! -e /var/lib/pbx.holdfast-copy",
    );

    machines.set_link("n3", false).unwrap();
    wait_output(n1, "holdfast status || true", "DEGRADED");
    Terminal::start(n1, "holdfast leave --yes", "").signal_at("Stopping Holdfast", "STOP", "$worker");
    machines.boot_again("n1").unwrap();
    let [n1, n2, n3] = machines.all() else { unreachable!() };
    [n1, n2].into_iter().for_each(wait_left);
    wait_output(n1, "journalctl --unit holdfast-leave", "leave --standby");
    machines.set_link("n3", true).unwrap();
    machines.ping_vip().unwrap();
    sh(
        n1,
        "systemctl start holdfast vip-agent; holdfast if-active; systemctl is-active pbx; systemctl is-enabled pbx",
    );
    assert_eq!(
        sh(
            n1,
            "cp /var/log/calls /tmp; grep -vxFf /var/lib/pbx/calls /tmp/calls || cat /etc/pbx/file"
        ),
        "new"
    );
    sh(n3, "holdfast leave --standby --yes");
    for machine in [n2, n3] {
        sh(
            machine,
            "touch /var/lib/pbx/local; ! systemctl is-active pbx holdfast vip-agent && ! holdfast if-active",
        );
    }
    sh(n1, &format!("ip address del {VIP}/32 dev eth0"));
    wait_output(
        n1,
        "ip route add 10.0.0.0/24 dev eth0; ip route get 10.0.0.254",
        &format!("src {VIP}"),
    );

    refused(n1, QUICK_SETUP, "has left");
    for machine in machines.all() {
        sh(machine, &blocks::<2>("install", "Uninstall")[1]);
    }
    set_up(&machines, QUICK_SETUP, "10.0.0.131\n");
    sh(
        n1,
        &format!(
            "rm -r /etc/pbx.before-holdfast /var/lib/pbx.before-holdfast; {migrate}; holdfast wait; holdfast switchover n2"
        ),
    );
    sh(n2, "mkdir /volume; echo rest >/srv/holdfast/rest; holdfast wait");
    let terminal = Terminal::start(n2, "holdfast leave --yes --to /volume", "");
    terminal.wait("Leaving the cluster");
    sh(
        n2,
        "holdfast if-active sh -c 'touch /etc/pbx/late && touch /root/written' || true",
    );
    terminal.finish(0);
    sh(n2, "test ! -e /root/written || test -e /etc/pbx/late");
    refused(n2, "holdfast doctor", "has left");
    wait_output(n1, "cat /etc/pbx/file", "new");
    assert_eq!(
        sh(n2, "cat /etc/pbx/file /srv/holdfast/rest; readlink /etc/pbx"),
        "new\nrest\n/volume/etc/pbx"
    );
    assert_eq!(sh(n1, "hostname -I"), ADDRESSES[0]);
}

#[test]
fn a_lost_node_fails_over_while_leaving_and_restored_standbys_leave_the_address_alone() {
    let mut machines = Machines::boot_empty(ADDRESSES, VIP).unwrap();
    let [n1, n2, n3] = install(&machines);
    set_up(&machines, QUICK_SETUP, "");
    start_single_server(n1);
    sh(
        n1,
        &format!("holdfast migrate /var/lib/pbx --service pbx --vip {VIP}/24 --yes; holdfast wait"),
    );
    let terminal = leave_slowly(n1);
    terminal.signal_at("Making the final pass", "STOP", "$worker");
    machines.set_link("n1", false).unwrap();
    let next = machines.wait_active_other_than("n1").unwrap();
    wait_output(next, "tail -n 1 /var/lib/pbx/starts", next.name());
    machines.set_link("n1", true).unwrap();
    wait_output(n1, "ls /srv/holdfast", "NOT-ACTIVE-HERE");
    let process = next.main_process("pbx").unwrap();
    terminal.signal_at("", "CONT", "$worker");
    assert!(terminal.finish(1).contains("was undone"));
    assert_eq!(next.main_process("pbx").unwrap(), process);
    sh(n1, "findmnt --options noexec /srv/holdfast; ! touch /srv/holdfast/file");
    sh(n1, "holdfast wait; holdfast switchover n1; holdfast wait");

    for standby in [n2, n3] {
        sh(
            standby,
            "systemctl stop vip-agent holdfast; tar -cf /root/snapshot /etc/holdfast /etc/systemd /var/lib/holdfast
            systemctl start holdfast vip-agent; holdfast wait",
        );
    }
    let sip = r#"$s = IO::Socket::INET->new(LocalPort => 5060, Proto => "udp");
        while ($s->recv($_, 4096)) { s/^.*/SIP\/2.0 200 OK\r/; $s->send($_) }"#;
    write(n1, "/root/sip", sip);
    sh(
        n1,
        "holdfast leave --yes; systemd-run perl -MIO::Socket::INET /root/sip",
    );
    for name in ["n2", "n3"] {
        let standby = machines.get(name).unwrap();
        wait_left(standby);
        sh(
            standby,
            "rm -rf /etc/holdfast /var/lib/holdfast/*; tar -C / -xf /root/snapshot",
        );
        machines.boot_again(name).unwrap();
    }
    wait_output(&machines.all()[1], "holdfast status --json || true", "vip-in-use");
    machines.set_link("n1", false).unwrap();
    for (standby, address) in machines.all().iter().zip(ADDRESSES).skip(1) {
        assert_eq!(
            sh(standby, "sleep 10; ! systemctl -q is-active pbx && hostname -I"),
            address
        );
    }
}
