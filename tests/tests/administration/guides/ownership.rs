//! A procedure outlasts its terminal, ends only its own orders, and is never repeated from a restored disk.

use super::*;

#[test]
fn a_migration_ignores_its_terminal_keeps_the_operators_drain_and_is_not_replayed() {
    let machines = Machines::boot_empty(ADDRESSES, VIP).unwrap();
    let [n1, n2, n3] = install(&machines);
    set_up(&machines, QUICK_SETUP, "");
    start_single_server(n1);
    let migrate = |stop: &str| {
        let command = format!("holdfast migrate /var/lib/pbx --service pbx --vip {VIP}/24 --yes --stop '{stop}'");
        Terminal::start(n1, &command, "")
    };

    // An abort interrupts a program that hangs.
    let hung = migrate("systemctl stop pbx; sleep 1000");
    wait_output(n1, "systemctl is-active pbx || true", "inactive");
    sh(n1, "holdfast procedure abort; systemctl is-active pbx; holdfast wait");
    hung.finish(1);

    let suspended = migrate("systemctl stop pbx; until [ -e /root/go ]; do sleep 0.1; done");
    suspended.signal_at("Stopping the PBX", "STOP", "$command");
    sh(n3, "holdfast node drain n3");
    sh(n1, "cp -a /etc/holdfast/procedures /root; touch /root/go");
    wait_output(n1, "ls /etc/holdfast/procedures", "migrate.ended");
    wait_output(
        n1,
        "test -e /etc/holdfast/procedures/migrate.json || echo ended",
        "ended",
    );
    suspended.signal_at("", "CONT", "$command");
    assert!(suspended.finish(0).contains("The PBX was down for"));
    wait_output(n2, "holdfast status || true", "holdfast node undrain n3");

    sh(n1, "holdfast node undrain n3; holdfast wait; holdfast switchover n2");
    let pbx = n2.main_process("pbx").unwrap();
    sh(
        n1,
        "systemctl stop holdfast; rm -r /etc/holdfast/procedures; cp -a /root/procedures /etc/holdfast
        test -e /etc/holdfast/procedures/migrate.json; systemctl start holdfast vip-agent",
    );
    wait_output(
        n1,
        "test -e /etc/holdfast/procedures/migrate.json || echo ended",
        "ended",
    );
    sh(n1, "holdfast wait; ! systemctl is-active pbx");
    assert_eq!(n2.main_process("pbx").unwrap(), pbx);

    // The operator ends a stop and a drain after `leave` has begun, and before it stops the PBX.
    let wrapper = "#!/bin/sh\n[ $1 != enable ] || [ -e /root/done ] || \
                   { touch /root/done; holdfast pbx start; holdfast node undrain n3; }\nexec /bin/systemctl \"$@\"\n";
    write(n2, "/root/systemctl", wrapper);
    sh(
        n2,
        "chmod +x /root/systemctl; holdfast pbx stop; holdfast node drain n3
        PATH=/root:$PATH holdfast leave --yes; systemctl is-active pbx",
    );
    sh(n3, "test ! -e /var/log/calls");
}

#[test]
fn a_node_that_a_migration_has_left_out_stays_drained_until_it_has_the_mount_point() {
    let machines = Machines::boot_empty(ADDRESSES, VIP).unwrap();
    let [n1, _, n3] = install(&machines);
    set_up(&machines, QUICK_SETUP, "");
    start_single_server(n1);
    write(
        n1,
        "/root/units.toml",
        "[[unit]]\nname = 'pbx'\nsystemd = 'pbx.service'\n",
    );
    let stop = "systemctl stop pbx; until [ -e /root/go ]; do sleep 0.1; done";
    let command =
        format!("holdfast migrate /var/lib/pbx --units /root/units.toml --vip {VIP}/24 --yes --stop '{stop}'");
    let migration = Terminal::start(n1, &command, "");
    wait_output(n1, "systemctl is-active pbx || true", "inactive");
    // The third node has passed the checks, but cannot be prepared any more.
    sh(n3, "mkdir -p /var/lib/pbx/own /var/lib/pbx.before-holdfast/own");
    sh(n1, "touch /root/go");
    migration.finish(0);
    sh(n1, "holdfast procedure abort");
    refused(n1, "holdfast node undrain n3", "has not finished on n3");
    let restart = "systemctl enable vip-agent; systemctl restart holdfast vip-agent";
    sh(n3, restart);
    wait_output(n1, "holdfast node undrain n3 2>&1 || true", "whose mount point");
    sh(
        n3,
        "mv /var/lib/pbx /root/own; sed -i s,/srv/holdfast,/var/lib/pbx, /etc/holdfast/holdfast.toml",
    );
    sh(n3, restart);
    wait_output(n1, "holdfast node undrain n3 || true", "may become active");
    sh(
        n3,
        "holdfast wait --node n3; holdfast switchover n3; grep n1 /var/lib/pbx/starts",
    );
}
