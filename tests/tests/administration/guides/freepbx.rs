//! A stand-in for FreePBX, around the real Asterisk, MariaDB, Apache, cron, incron and tftpd.

use super::*;

pub(super) const PAGE: &str = r"bash -c 'exec 3<>/dev/tcp/10.0.0.130/80; printf %b GET\ /module\\r\\n >&3; cat <&3'";

#[test]
fn freepbx_moves_with_its_password_and_its_web_server() {
    if skips_without_asterisk() {
        return;
    }
    let machines = Machines::boot_with_asterisk(ADDRESSES, VIP).unwrap();
    let [n1, n2, n3] = install(&machines);
    for server in [n1, n2] {
        sh(server, include_str!("freepbx.sh"));
    }
    let [setup, migrate] = blocks("asterisk", "Set up");
    sh(
        n1,
        &format!("ip address add {VIP}/24 dev eth0; pkill --full '^pm2'; sleep 1; fwconsole restart"),
    );
    let advice = set_up(&machines, &format!("{setup} --log-mib 256"), "10.0.0.131\n");
    assert!(advice.contains("fwconsole firewall trust 10.0.0.133"));
    let password = || sh(n2, "cat /etc/freepbx.conf");
    let own = password();
    refused(n1, &format!("echo no | {migrate}"), "not confirmed");
    assert_eq!(password(), own);
    assert!(sh(n1, &format!("echo yes | {migrate}")).contains("This is FreePBX"));
    assert_ne!(password(), own);
    wait_output(n2, "fwconsole reload 2>&1 || true", "n1 is serving");
    sh(n1, "echo admin >/var/lib/php/sessions/sess_1");
    sh(n2, "echo stale >/var/spool/asterisk/cache/entry");
    sh(n1, "echo renewed >/etc/apache2/pki/webserver.crt");
    sh(
        n1,
        "echo installed >/var/www/html/module; holdfast wait; fwconsole restart; sleep 5; holdfast wait",
    );
    assert!(!sh(n1, "holdfast events").contains("unit-restarted"));
    a_crash_under_safe_asterisk_is_an_event(n1);
    a_database_without_a_free_connection_is_only_an_alarm(n1);
    a_start_from_a_shell_ends_a_stop_and_an_orderly_exit_is_no_failure(n1);

    let job = "SHELL=/bin/bash\n* * * * * echo ran in $BASH >/var/tmp/job";
    sh(
        n1,
        &format!("echo provisioned >/tftpboot/phone; (crontab -u asterisk -l; echo '{job}') | crontab -u asterisk -"),
    );
    wait_output(n1, "cat /var/lib/asterisk/holdfast.crontab", "/var/tmp/job");

    sh(n2, "echo 30 >/root/hooks-take");
    machines.set_link("n1", false).unwrap();
    wait_output(n3, PAGE, "installed");
    wait_phone(&machines);
    wait_output(n2, "holdfast status || true", "n2 is serving");
    sh(n2, "systemctl is-active freepbx | grep activating");
    wait_output(n2, "ss --listening --tcp --numeric", ":4573");
    assert!(!sh(n2, "holdfast events").contains("TCP port"));
    machines.set_link("n1", true).unwrap();
    assert_eq!(sh(n2, "cat /var/lib/php/sessions/sess_1"), "admin");
    assert_eq!(sh(n2, "cat /etc/apache2/pki/webserver.crt"), "renewed");
    assert!(!sh(n2, "holdfast events").contains("does not see the changes"));
    wait_output(
        n1,
        "pidof asterisk safe_asterisk || pgrep --full '^pm2' || echo ended",
        "ended",
    );
    sh(n1, "rm --force /var/tmp/job");
    sh(n2, "rm --force /var/tmp/job; grep -e --skipchown /var/log/fwconsole");
    wait_output(
        n2,
        "touch /var/spool/asterisk/incron/firewall; ls /run",
        "hook-firewall",
    );
    wait_output(
        n1,
        &format!("cd /root; tftp {VIP} -c get phone; cat phone"),
        "provisioned",
    );
    wait_output(n2, "cat /var/tmp/job", "ran in /bin/bash");
    sh(n2, "crontab -u asterisk -l | grep of-n1");
    sh(n1, "sleep 2; test ! -e /var/tmp/job");
    // Neither a standby that was silenced by hand nor a deleted copy costs the cluster its jobs.
    sh(n1, "crontab -u asterisk -r");
    sh(n2, "holdfast wait --node n1; holdfast switchover n1");
    // Only the migration has stopped this server's own FreePBX with its hooks.
    assert!(sh(n2, "cat /var/log/fwconsole").ends_with("start -q --skipchown"));
    assert_eq!(sh(n2, "pgrep --full '^pm2' || true"), "");
    wait_output(n1, "crontab -u asterisk -l", "/var/tmp/job");
    sh(n1, "sleep 2; rm /var/lib/asterisk/holdfast.crontab");
    wait_output(n1, "cat /var/lib/asterisk/holdfast.crontab", "/var/tmp/job");
    ordinary::wait_ok(n1);
    stock_updates::raise_nothing(n1, n2, "apache2 cron mariadb-server tftpd-hpa");
    assert!(!sh(n1, "holdfast events").contains("unit-local-data"));
    // FreePBX's firewall misreads the warning about legacy tables.
    sh(n1, "holdfast config keep-calls on --yes");
    assert!(!wait_output(n1, "iptables-save 2>&1", "HOLDFAST-CALLS").contains("legacy"));
    sh(
        n1,
        "mysql -e 'CREATE DATABASE since'; holdfast leave --yes; apt purge holdfast; mysql -e 'USE since'",
    );
    wait_phone(&machines);
    assert_eq!(sh(n3, PAGE), "installed");
    sh(n1, "test ! -e /usr/local/sbin/fwconsole");
    [n2, n3].into_iter().for_each(wait_left);
    assert_eq!(password(), own);
}

fn a_crash_under_safe_asterisk_is_an_event(node: &Machine) {
    let script = sh(node, "pgrep --exact safe_asterisk");
    // An orderly restart begins a new start, and leaves the budget for the crash.
    sh(node, "rasterisk -rx 'core restart now' || true");
    wait_output(node, "holdfast events", "unit asterisk was started again");
    sh(node, "pkill -KILL --exact asterisk");
    wait_output(node, "holdfast events", "unit asterisk has crashed");
    sh(node, "holdfast wait; holdfast clear");
    assert_eq!(sh(node, "pgrep --exact safe_asterisk"), script, "its start was killed");
}

fn a_start_from_a_shell_ends_a_stop_and_an_orderly_exit_is_no_failure(node: &Machine) {
    sh(node, "systemctl stop freepbx");
    wait_output(node, "holdfast status || true", "unit-stopped");
    sh(node, "sleep 2; fwconsole start");
    ordinary::wait_ok(node);
    sh(node, "sleep 15; rasterisk -rx 'core stop now' || true");
    wait_output(node, "systemctl show --property SubState freepbx", "exited");
    ordinary::wait_ok(node);
    assert!(!sh(node, "holdfast events").contains("restarted in place"));
}

fn a_database_without_a_free_connection_is_only_an_alarm(node: &Machine) {
    let server = node.main_process("mariadb").unwrap();
    let client = "mysql -u freepbxuser -pof-n1 -e 'SELECT sleep(600)'";
    sh(node, "mysql -e 'SET GLOBAL max_connections = 10'");
    sh(
        node,
        &format!("for _ in $(seq 12); do systemd-run --quiet {client}; done"),
    );
    wait_output(node, "holdfast status || true", "MariaDB has no free connection");
    sh(node, "pkill --exact mysql; mysql -e 'SET GLOBAL max_connections = 100'");
    ordinary::wait_ok(node);
    assert_eq!(node.main_process("mariadb").unwrap(), server);
}
