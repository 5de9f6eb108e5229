//! A real Asterisk on two servers, with a third machine that has priority 0 and no PBX.

use holdfast_tests::phones::{Account, Network, PbxCall, Phone};

use super::*;

const ODBC: &str = "[cdr]\nDriver=MariaDB Unicode\nSocket=/run/mysqld/mysqld.sock\nDatabase=pbx\n";
const RECORDING: &str = "/srv/holdfast/var/spool/asterisk/monitor/to-102.wav";
const MAILBOX: &str = "/var/spool/asterisk/voicemail/default/102";
const CALL_RECORDS: &str = "mysql -Ne 'SELECT group_concat(src, \">\", dst ORDER BY id) FROM pbx.cdr'";

fn call<'a>(network: &Network, caller: &'a Phone, number: &str, callee: &'a Phone) -> [PbxCall<'a>; 2] {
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
    let machines = Machines::boot_with_asterisk(ADDRESSES, VIP).unwrap();
    let [n1, n2, n3] = install(&machines);
    for server in [n1, n2] {
        write(server, "/etc/odbc.ini", ODBC);
        sh(server, "systemctl enable --now mariadb.socket");
    }
    let [setup, migrate] = blocks("asterisk", "Set up");
    set_up(&machines, &format!("{setup} --log-mib 256"), "");
    sh(
        n1,
        &format!("ip address add {VIP}/24 dev eth0\n{}", include_str!("asterisk-site.sh")),
    );
    sh(n1, &format!("umask 077; echo yes | {migrate}"));
    sh(
        n3,
        "holdfast wait; holdfast config validate --strict; test ! -L /etc/asterisk",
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

    machines.set_link("n1", true).unwrap();
    sh(n2, "holdfast wait --node n1");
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
}
