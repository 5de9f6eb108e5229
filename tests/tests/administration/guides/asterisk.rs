//! A real Asterisk on two servers, with a third machine that has priority 0 and no PBX.

use holdfast_tests::phones::{Account, Network, PbxCall, Phone};

use super::*;

pub(super) const ODBC: &str = "[cdr]\nDriver=MariaDB Unicode\nSocket=/run/mysqld/mysqld.sock\nDatabase=pbx\n";
const RECORDING: &str = "/srv/holdfast/var/spool/asterisk/monitor/to-102.wav";
const MAILBOX: &str = "/var/spool/asterisk/voicemail/default/102";
const CALL_RECORDS: &str = "mysql -Ne 'SELECT group_concat(src, \">\", dst ORDER BY id) FROM pbx.cdr'";

const JAILS: &str =
    "[DEFAULT]\nignoreip = 192.0.2.1\nusedns = no\n[sshd]\nenabled = false\n[asterisk]\nenabled = true\nmaxretry = 3\n";

/// Registers with a wrong password from another address than the phones', until the active node has banned it.
fn a_wrong_password_is_banned(machines: &Machines, active: &Machine, host: u8) {
    let (address, mut add) = (
        std::net::Ipv4Addr::new(10, 0, 0, host),
        std::process::Command::new("ip"),
    );
    machines
        .switch_netns()
        .enter(add.args(["address", "add", &format!("{address}/24"), "dev", "br0"]))
        .unwrap();
    assert!(add.status().unwrap().success());
    let network = Network::new(machines.switch_netns(), address, VIP.parse().unwrap());
    for _ in 0..3 {
        assert!(network.register(Account::new("101")).is_err());
    }
    wait_output(active, "iptables --list-rules", &format!("-s {address}/32"));
    let exempt = sh(active, "fail2ban-client get asterisk ignoreip");
    assert!(
        ADDRESSES
            .iter()
            .chain(&[VIP, "192.0.2.1"])
            .all(|it| exempt.contains(it))
    );
}

pub(super) fn call<'a>(network: &Network, caller: &'a Phone, number: &str, callee: &'a Phone) -> [PbxCall<'a>; 2] {
    std::thread::scope(|scope| {
        let answered = scope.spawn(|| PbxCall::answer(network, callee).unwrap());
        [
            PbxCall::dial(network, caller, number).unwrap(),
            answered.join().unwrap(),
        ]
    })
}

/// Returns the length of the audio according to the header, and the audio that the file has.
fn wav(machine: &Machine) -> (usize, Vec<u8>) {
    let mut header = fs::read(machine.root().unwrap() + RECORDING).unwrap();
    let audio = header.split_off(44);
    (u32::from_le_bytes(header[40..].try_into().unwrap()) as usize, audio)
}

#[test]
fn registrations_voicemail_call_records_and_recordings_survive_a_cut() {
    if skips_without_asterisk() {
        return;
    }
    let machines = Machines::boot_with_asterisk(ADDRESSES, VIP).unwrap();
    let [n1, n2, n3] = install(&machines);
    for server in [n1, n2] {
        write(server, "/etc/odbc.ini", ODBC);
        write(server, "/etc/fail2ban/jail.local", JAILS);
        sh(
            server,
            "install -o asterisk /dev/null /var/log/asterisk/messages; systemctl enable --now mariadb.socket fail2ban",
        );
    }
    let [setup, migrate] = blocks("asterisk", "Set up");
    set_up(&machines, &format!("{setup} --log-mib 256"), "");
    sh(
        n1,
        &format!("ip address add {VIP}/24 dev eth0\n{}", include_str!("asterisk-site.sh")),
    );
    // The VIP is the server's second address, so Asterisk answers from the first one until it is migrated.
    let migration = sh(n1, &format!("umask 077; echo yes | {migrate}"));
    assert!(!migration.contains("fails its probe"));
    sh(
        n3,
        "holdfast wait; holdfast config validate --strict; test ! -L /etc/asterisk",
    );
    write(n2, "/etc/mysql/mariadb.conf.d/99.cnf", "[mysqld]\ndatadir = /opt\n");
    write(n2, "/etc/fail2ban/jail.d/off.local", "[asterisk]\nenabled = false\n");
    wait_output(n2, "cat /etc/fail2ban/jail.d/zz-holdfast.local", "# [asterisk]");
    wait_output(n1, "holdfast status || true", "mariadb.service name /opt");
    sh(
        n2,
        "rm /etc/mysql/mariadb.conf.d/99.cnf /etc/fail2ban/jail.d/off.local; holdfast wait",
    );

    sh(n2, "! systemctl is-active mariadb.socket");
    let network = Network::new(machines.switch_netns(), [10, 0, 0, 254].into(), VIP.parse().unwrap());
    let [one, two] = ["101", "102"].map(|name| {
        network
            .register(Account {
                name: name.into(),
                password: "secret".into(),
            })
            .unwrap()
    });
    let message = PbxCall::dial(&network, &one, "500").unwrap();
    wait_output(n1, &format!("find {MAILBOX}/ -size +30k"), ".wav");
    message.hang_up().unwrap();
    wait_output(n1, CALL_RECORDS, "101>500");
    let checksums =
        format!("cksum {MAILBOX}/INBOX/msg0000.wav {MAILBOX}/INBOX/msg0000.txt /var/log/asterisk/cdr-csv/Master.csv");
    let recorded = call(&network, &one, "102", &two);
    wait_output(n1, &format!("find {RECORDING} -size +60k"), ".wav");
    wait_output(n3, "holdfast status", "Calls: 1");
    let (before, (length, audio)) = (sh(n1, &checksums), wav(n1));
    assert!(length < audio.len(), "the header needs no repair");

    machines.set_link("n1", false).unwrap();
    wait_output(n2, "holdfast health || true", "n2 is serving");
    drop(recorded);
    assert_eq!(sh(n2, &checksums), before);
    let [caller, _callee] = call(&network, &two, "101", &one);
    caller.hang_up().unwrap();
    wait_output(n2, CALL_RECORDS, "101>500,102>101");
    wait_for("the repaired recording", PATIENCE, || {
        let (length, repaired) = wav(n2);
        Ok((length == repaired.len() && repaired.starts_with(&audio)).then_some(()))
    })
    .unwrap();
    assert!(sh(n3, "holdfast events").contains("failover from n1 to n2"));

    sh(n2, "! grep sip:holdfast /var/log/asterisk/messages");
    a_wrong_password_is_banned(&machines, n2, 201);

    machines.set_link("n1", true).unwrap();
    sh(n2, "holdfast wait --node n1");
    sh(n1, "rm /etc/fail2ban/jail.d/*holdfast*; systemctl restart fail2ban");
    wait_output(n2, "holdfast status || true", "fail2ban-unprepared");
    sh(
        n1,
        "holdfast node prepare; holdfast wait; fail2ban-client status asterisk",
    );
    // The site's own reference to an earlier value stays valid, and takes effect.
    write(
        n1,
        "/etc/fail2ban/jail.d/office.local",
        "[asterisk]\nignoreip = %(known/ignoreip)s 198.51.100.7\n",
    );
    sh(n1, "fail2ban-client --test");
    let exempt = wait_output(n1, "fail2ban-client get asterisk ignoreip", "198.51.100.7");
    assert!(exempt.contains("192.0.2.1") && exempt.contains(VIP));
    sh(n1, "systemctl stop fail2ban");
    wait_output(n2, "holdfast status || true", "[fail2ban-not-guarding] n1");
    sh(n1, "systemctl start fail2ban; holdfast wait");
    for (server, rotated) in [(n1, "!"), (n2, "")] {
        sh(server, "logrotate --force /etc/logrotate.d/asterisk");
        sh(n2, &format!("test {rotated} -e /var/log/asterisk/queue_log.1"));
    }
    sh(
        n2,
        "echo music >/usr/share/asterisk/moh/site.wav; echo prompt >/usr/share/asterisk/sounds/custom/site.wav",
    );
    sh(n1, "rm -r /var/spool/asterisk; touch /var/spool/asterisk");
    wait_output(n2, "holdfast status", "expected a directory");
    refused(n2, "holdfast switchover", "`binds`");
    sh(
        n1,
        "rm /var/spool/asterisk; holdfast wait --node n1; holdfast switchover",
    );
    sh(
        n1,
        "cat /usr/share/asterisk/moh/site.wav /usr/share/asterisk/sounds/custom/site.wav",
    );
    assert_eq!(sh(n1, CALL_RECORDS), "101>500,102>101");
    a_wrong_password_is_banned(&machines, n1, 202);

    // In this call no channel runs the dialplan, as is the case after an attended transfer. It must still be counted.
    sh(
        n1,
        "asterisk -rx 'channel originate PJSIP/101 application Dial PJSIP/102'",
    );
    let _legs = [&one, &two].map(|phone| PbxCall::answer(&network, phone).unwrap());
    wait_output(n3, "holdfast status", "Calls: 1");
    assert!(sh(n1, "asterisk -rx 'core show calls'").starts_with("0 active"));
    sh(n1, "systemctl kill --signal STOP asterisk");
    wait_output(n3, "holdfast status || true", "unit-restarted");
}
