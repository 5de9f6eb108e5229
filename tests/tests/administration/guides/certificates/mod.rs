//! A standby gives phones the same Asterisk: its certificate from the real certbot, its scripts and its server's settings.

mod authority;

pub(super) use authority::Authority;

use super::ordinary::wait_ok;
use super::*;

pub(super) const SITE: &str = include_str!("site.sh");
/// Prints the number of the latest certificate, as `Authority::register_phone` does.
pub(super) const SERIAL: &str = "openssl x509 -noout -serial -in /etc/letsencrypt/live/pbx.test/cert.pem";
const STATUS: &str = r"holdfast status | tr -s '\n ' ' '";
const DOCTOR: &str = r"holdfast doctor | tr -s '\n ' ' '";
const LOCK: &str = "/var/spool/asterisk/voicemail/default/102/INBOX/.lock";

/// The dialplan runs a script in a system directory and one of root's elsewhere. Another certificate links to certbot's.
const NAME_FILES: &str = r"
printf '#!/bin/sh\n' | tee /usr/local/bin/notify /root/bill.sh
chmod +x /usr/local/bin/notify
ln -s /etc/letsencrypt/live/pbx.test/privkey.pem /etc/ssl/private/web.key
printf 'exten => 600,1,System(/usr/local/bin/notify 1)\n same => n,AGI(/root/bill.sh)\n' >>/etc/asterisk/extensions.conf
printf 'tlsprivatekey=/etc/ssl/private/web.key\n' >>/etc/asterisk/http.conf
mkdir /var/lib/asterisk/licenses; echo n1 >/var/lib/asterisk/licenses/g729.lic";

#[test]
fn a_renewed_certificate_and_the_sites_files_reach_the_standby_or_status_names_them() {
    if skips_without_asterisk() {
        return;
    }
    let machines = Machines::boot_with_asterisk(ADDRESSES, VIP).unwrap();
    let [n1, n2, n3] = install(&machines);
    let authority = Authority::start(&machines);
    let [setup, migrate] = blocks("asterisk", "Set up");
    set_up(&machines, &format!("{setup} --log-mib 256"), "");
    write(n1, "/etc/odbc.ini", asterisk::ODBC);
    let site = include_str!("../asterisk-site.sh");
    sh(
        n1,
        &format!("ip address add {VIP}/24 dev eth0\n{site}\n{SITE}\n{NAME_FILES}"),
    );
    // The standby has another name of the same zone, and a node with priority 0 may have any.
    for (machine, zone) in [(n1, "America/New_York"), (n2, "US/Eastern"), (n3, "Asia/Tokyo")] {
        sh(machine, &format!("ln -sf /usr/share/zoneinfo/{zone} /etc/localtime"));
    }
    sh(n2, "echo own >/root/bill.sh");
    let migrated = sh(n1, &format!("{migrate} --yes"));
    assert!(migrated.contains("/etc/letsencrypt"));

    // No call has run the scripts. One that the standby has is replaced only by the operator's command.
    wait_output(n1, STATUS, "/root/bill.sh");
    sh(
        n2,
        "grep own /root/bill.sh; test -x /usr/local/bin/notify; test -L /etc/ssl/private/web.key",
    );
    sh(n1, "! findmnt /etc/ssl/private; holdfast pbx sync --yes");
    sh(n2, "grep cdr /etc/odbc.ini");
    wait_ok(n1);

    let first = authority.register_phone(&machines).unwrap();
    sh(n1, "systemctl start certbot.service; holdfast wait");
    let renewed = sh(n1, SERIAL);
    assert_ne!(renewed, first);
    sh(
        n1,
        &format!(
            "install -d -o asterisk $(dirname {LOCK}); install -o asterisk /dev/null {LOCK}; holdfast drill --yes"
        ),
    );
    assert_eq!(authority.register_phone(&machines).unwrap(), renewed);
    sh(
        n2,
        &format!("test ! -e {LOCK}; test ! -e /var/lib/asterisk/licenses/g729.lic"),
    );

    // The former active node still has the first certificate and its settings in its local directory.
    sh(
        n2,
        "holdfast wait --node n1; systemctl start certbot.service; holdfast wait",
    );
    assert_ne!(sh(n2, SERIAL), renewed);
    assert_eq!(authority.register_phone(&machines).unwrap(), sh(n2, SERIAL));
    sh(
        n1,
        "systemctl start certbot.service; journalctl --unit certbot | grep exec-condition",
    );
    assert_eq!(sh(n1, SERIAL), first);
    wait_ok(n2);

    sh(
        n1,
        r"ln -sf /usr/share/zoneinfo/Etc/UTC /etc/localtime; systemctl stop certbot.timer; mv /usr/lib/*/odbc/libmaodbc.so /root
        printf '[Service]\nLimitNOFILE=512\n' >/etc/systemd/system/asterisk.service.d/limit.conf; systemctl daemon-reload",
    );
    for difference in [
        "[server-differs] n1: its time zone is Etc/UTC, but that of n2 is US/Eastern",
        "its limit on open files for asterisk is 512",
        "libmaodbc.so of the package odbc-mariadb",
        "no timer that renews certbot's certificates",
        "timedatectl set-timezone US/Eastern",
    ] {
        wait_output(n3, STATUS, difference);
    }
    sh(n1, "mv /root/libmaodbc.so /usr/lib/*/odbc");
    sh(n2, "holdfast clear; holdfast switchover n1");
    sh(n1, "grep n1 /var/lib/asterisk/licenses/g729.lic");
    wait_ok(n1);

    sh(
        n1,
        r"mkdir /opt/fax; touch /opt/fax/send.sh /usr/local/sbin/page.sh
        printf 'exten => 601,1,System(/opt/fax/send.sh|/usr/local/sbin/page.sh)\n' >>/etc/asterisk/extensions.conf",
    );
    sh(n1, "holdfast doctor || true");
    sh(n2, "test -e /opt/fax/send.sh; test -e /usr/local/sbin/page.sh");

    let rules = "add table inet site; add chain inet site input { type filter hook input priority 0; }";
    sh(
        n2,
        &format!("nft '{rules}; add rule inet site input tcp dport 5061 drop'"),
    );
    assert!(sh(n1, DOCTOR).contains("n2: its firewall does not open TCP port 5061"));
}
