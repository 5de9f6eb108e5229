//! A unit is its processes, whatever systemd reports about its service.

use super::ordinary::wait_ok;
use super::*;

const UNITS: &str = r#"
[[unit]]
name = "pbx"
systemd = "pbx.service"
user = "nobody"
binds = ["/var/lib/pbx"]
stop_timeout_ms = 3000
"#;

/// Like a SysV script, this stop leaves a process, which also ignores SIGTERM.
const CARELESS_PBX: &str = r#"
[Service]
KillMode=process
ExecStart=/bin/sh -c '(trap "" TERM; exec sleep 1001) & exec sleep infinity'
[Install]
WantedBy=multi-user.target
"#;

const START_DAEMON: &str = "setsid --fork setpriv --reuid nobody sleep 1002 </dev/null 2>/dev/null";

/// Returns the arguments of the test's `sleep` processes on this machine.
fn sleepers(machine: &Machine) -> String {
    sh(
        machine,
        "ps -C sleep -o args= | grep --only-matching '100.$' | sort | xargs",
    )
}

#[test]
fn what_a_stop_leaves_and_what_a_shell_starts_ends_with_its_unit() {
    let machines = Machines::boot_empty(ADDRESSES, VIP).unwrap();
    let [n1, n2, _] = install(&machines);
    for machine in machines.all() {
        write(machine, "/etc/systemd/system/pbx.service", CARELESS_PBX);
        sh(machine, "systemctl daemon-reload");
    }
    set_up(&machines, QUICK_SETUP, "");
    start_single_server(n1);
    write(n1, "/root/units.toml", UNITS);
    sh(n1, "systemd-run --uid nobody sleep 1003");
    sh(n1, &format!("{START_DAEMON} >/var/lib/pbx/log"));
    sh(
        n1,
        &format!("holdfast migrate --units /root/units.toml --vip {VIP}/24 --yes"),
    );
    wait_ok(n1);
    assert_eq!(sleepers(n1), "1001 1003");

    // A script that found its program still running would start nothing.
    sh(n1, "systemctl restart pbx; holdfast wait");
    assert_eq!(sleepers(n1), "1001 1003");

    sh(n1, &format!("{START_DAEMON} >/dev/null; holdfast pbx restart pbx"));
    assert_eq!(sleepers(n1), "1001 1003");
    let job = format!("{START_DAEMON}; exec sleep infinity");
    sh(n1, &format!("systemd-run --unit crond sh -c '{job}'"));
    wait_output(n1, "ps -C sleep -o args=", "1002");
    sh(n1, "holdfast switchover n2");
    assert_eq!([n1, n2].map(sleepers), ["1003", "1001"]);

    sh(n1, &format!("{START_DAEMON} >/dev/null"));
    wait_output(n1, "holdfast status || true", "unit-stray");
    wait_output(n1, "pgrep --full '^sleep 1002' || echo ended", "ended");
    assert_eq!(sleepers(n1), "1003");
}

#[test]
fn a_service_gets_a_probe_from_its_sockets_and_is_restarted_when_it_hangs() {
    if skips_without_asterisk() {
        return;
    }
    let machines = Machines::boot_with_asterisk(ADDRESSES, VIP).unwrap();
    let [n1, ..] = install(&machines);
    set_up(&machines, &format!("{QUICK_SETUP} --priority n3=0"), "");
    sh(
        n1,
        r"sed --in-place '/^autoload/a noload => chan_sip.so' /etc/asterisk/modules.conf
        printf '[udp]\ntype=transport\nprotocol=udp\nbind=0.0.0.0:5160\n' >/etc/asterisk/pjsip.conf
        systemctl stop asterisk",
    );
    let migrate = format!("holdfast migrate /etc/asterisk /var/lib/asterisk --service asterisk --vip {VIP}/24 --yes");
    refused(n1, &migrate, "asterisk has no process");
    sh(
        n1,
        "systemctl start asterisk; until asterisk -rx 'core waitfullybooted'; do sleep 1; done",
    );
    assert!(sh(n1, &migrate).contains(&format!("udp:{VIP}:5160;method=CANCEL")));
    sh(n1, "pkill -STOP --exact asterisk");
    wait_output(n1, "holdfast events", "unit asterisk was restarted in place");
}
