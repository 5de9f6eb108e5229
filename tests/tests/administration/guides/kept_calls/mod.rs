//! A real Asterisk keeps its calls, with real phones and a carrier.

mod softphones;

use std::collections::BTreeMap;
use std::time::Instant;

use holdfast_tests::clock::{now, pause};
use holdfast_tests::phones::{Account, Network};

use self::softphones::{MUSIC, Outside, Softphone, tone};
use super::*;

const RECORDINGS: &str = "/var/spool/asterisk/monitor";
const CALL_RECORDS: &str = "cat /var/log/asterisk/cdr-csv/Master.csv";
const CHANNELS: &str = "asterisk -rx 'core show channels count'";
const OUTCOME: &str = "holdfast events | grep ' kept, ' | tail -n 1";

type Fault<'a> = Box<dyn FnOnce() + Send + 'a>;

/// Prints what explains a failure.
struct Evidence<'a>(&'a Machines);

impl Drop for Evidence<'_> {
    fn drop(&mut self) {
        let script = "holdfast events | tail; grep -Ev 'acl|netsock|geoloc' /var/log/asterisk/messages | tail -n 20
            journalctl --unit vip-agent | grep -i calls | tail";
        for machine in self.0.all().iter().filter(|_| std::thread::panicking()) {
            eprintln!(
                "{}: {}",
                machine.name(),
                machine.try_run(&format!("{script}; true")).unwrap_or_default()
            );
        }
    }
}

fn migrate(machines: &Machines, variables: &str, option: &str) {
    let [n1, ..] = install(machines);
    let [setup, migrate] = blocks("asterisk", "Set up");
    set_up(machines, &format!("{setup} --log-mib 256"), "");
    fs::write(n1.root().unwrap() + "/root/music.wav", tone(MUSIC, 20)).unwrap();
    sh(
        n1,
        &format!(
            "ip address add {VIP}/24 dev eth0; {variables}\n{}",
            include_str!("site.sh")
        ),
    );
    sh(n1, &format!("echo yes | {migrate} {option}; holdfast wait"));
}

/// The faults that the calls go through in a row. Each returns when the cluster is whole again.
fn faults(machines: &Machines) -> [(&'static str, Fault<'_>); 3] {
    let [n1, n2, _] = machines.all() else { unreachable!() };
    let cut = || {
        machines.set_link("n1", false).unwrap();
        pause(Duration::from_secs(5));
        machines.set_link("n1", true).unwrap();
        sh(n2, "holdfast wait --node n1");
    };
    let crash = || {
        machines.power_off("n2").unwrap();
        pause(Duration::from_secs(5));
        machines.power_cycle("n2").unwrap();
        sh(n1, "holdfast wait --node n2");
    };
    let switchover = || drop(sh(n1, "holdfast switchover n2"));
    [
        ("cut", Box::new(cut)),
        ("crash", Box::new(crash)),
        ("switchover", Box::new(switchover)),
    ]
}

struct Phones(BTreeMap<u32, Softphone>);

impl std::ops::Index<u32> for Phones {
    type Output = Softphone;

    fn index(&self, number: u32) -> &Softphone {
        &self.0[&number]
    }
}

impl Phones {
    /// Waits until the first of each pair hears the second, and the second hears the first unless it is the music.
    #[track_caller]
    fn wait_heard(&self, pairs: &[(u32, u32)]) {
        let since = now();
        let ways = pairs
            .iter()
            .flat_map(|&(one, other)| [(one, other), (other, one)])
            .filter(|(one, _)| *one != MUSIC);
        let heard = wait_for("the right parties", Duration::from_secs(20), || {
            let deaf = Vec::from_iter(
                ways.clone()
                    .filter(|(one, other)| self[*one].heard(*other, since).len() < 2),
            );
            anyhow::ensure!(deaf.is_empty(), "{deaf:?} are not heard\n{}", self[deaf[0].0].log());
            Ok(Some(()))
        });
        heard.unwrap();
    }

    #[track_caller]
    fn wait_ended(&self, numbers: &[u32]) {
        for &number in numbers {
            let ended = wait_for("a hang-up", Duration::from_secs(20), || {
                Ok(self[number].has_ended().then_some(()))
            });
            assert!(ended.is_ok(), "{number}: {}", self[number].log());
        }
    }

    /// Linphone writes its audio in large blocks, so only baresip tells the time.
    fn longest_silence(&self, pairs: &[(u32, u32)], since: Instant) -> Duration {
        let gaps = pairs
            .iter()
            .filter(|(one, _)| !self[*one].is_linphone)
            .flat_map(|&(one, other)| {
                let times = [vec![since], self[one].heard(other, since)].concat();
                Vec::from_iter(times.array_windows().map(|[earlier, later]| *later - *earlier))
            });
        gaps.max().unwrap()
    }
}

#[test]
fn each_kind_of_call_survives_a_cut_a_crash_a_switchover_and_a_restart() {
    if skips_without_asterisk() {
        return;
    }
    let machines = &Machines::boot_with_asterisk(ADDRESSES, VIP).unwrap();
    let _evidence = Evidence(machines);
    migrate(machines, "", "");
    let [on] = blocks("asterisk", "Keep calls");
    sh(
        active(machines),
        &format!("echo yes | {on}; holdfast wait; holdfast config validate --strict"),
    );

    let outside = Outside::new(machines);
    let mut all = Vec::from([104, 107].map(|number| outside.linphone(number)));
    all.push(outside.baresip(103, false, ";audio_codecs=G722/16000/1"));
    all.push(outside.baresip(105, true, ";audio_codecs=PCMU"));
    all.push(outside.baresip(109, false, ";audio_codecs=PCMU;mediaenc=srtp-mand"));
    all.extend([101, 102, 106, 108, 110, 111, 112].map(|number| outside.baresip(number, false, ";audio_codecs=PCMU")));
    all.extend((201..=206).map(|number| outside.baresip(number, false, ";audio_codecs=PCMA")));
    let phones = &Phones(all.into_iter().map(|phone| (phone.number, phone)).collect());
    wait_output(
        active(machines),
        "asterisk -rx 'pjsip show contacts'",
        "Objects found: 13",
    );
    std::thread::scope(|scope| {
        let story = scope.spawn(|| calls_go_on(machines, phones));
        while !story.is_finished() {
            phones.0.values().for_each(|phone| _ = phone.listen());
            pause(Duration::from_millis(50));
        }
    });
}

fn calls_go_on(machines: &Machines, phones: &Phones) {
    let run = |script: &str| sh(active(machines), script);
    // Outbound, through a queue's Local channel, with two codecs, behind NAT, held, and waiting in a queue.
    let mut kept = [
        (101, 201),
        (202, 102),
        (103, 104),
        (105, 106),
        (203, MUSIC),
        (204, MUSIC),
    ];
    let dialled = [(101, 201), (202, 400), (103, 104), (105, 106), (203, 107), (204, 401)];
    // In a menu, with a time limit, and encrypted.
    for (caller, number) in dialled.into_iter().chain([(205, 600), (108, 9206), (109, 110)]) {
        phones[caller].dial(number);
    }
    let began = now();
    phones.wait_heard(&[(203, 107), (205, 205), (108, 206), (109, 110)]);
    phones[107].command("pause");
    phones.wait_heard(&kept);
    let first_ids = run("asterisk -rx 'core show channels concise'");

    let survive = |name: &str, fault: Fault<'_>, kept: &[(u32, u32)]| {
        let since = now();
        fault();
        phones.wait_heard(kept);
        eprintln!("silence in the {name}: {:.1?}", phones.longest_silence(kept, since));
    };
    for (name, fault) in faults(machines) {
        survive(name, fault, &kept);
        let outcome = wait_output(active(machines), OUTCOME, "6 calls kept");
        if name == "cut" {
            assert!(
                ["3 ended", "encrypted", "time limit", "in a menu"]
                    .iter()
                    .all(|it| outcome.contains(it)),
                "{outcome}"
            );
            phones.wait_ended(&[205, 108, 206, 109, 110]);
        }
    }

    // Neither the death of the program nor a reset of the firewall harms a call. Asterisk refreshes the trunk's sessions.
    run("iptables-legacy -t security -F; sleep 7; iptables-legacy -t security -S | grep -c NFQUEUE");
    // A firewall that is saved now can be loaded, and that leaves the rules alone.
    run(
        "iptables -A INPUT -i lo -j ACCEPT; nft list ruleset >/root/saved; nft flush ruleset; nft -f /root/saved
        iptables-legacy -t security -S | grep -c NFQUEUE",
    );
    phones[107].command("resume");
    kept[4] = (203, 107);
    phones.wait_heard(&kept);
    phones[101].command("sndcode 7");
    wait_for("DTMF", PATIENCE, || {
        Ok(phones[201].log().contains("received event: '7'").then_some(()))
    })
    .unwrap();
    // A firewall refuses the packets to the marker's port.
    run("iptables -A OUTPUT -p udp --dport 9 -j DROP");
    pause(Duration::from_secs(50));
    // Another program keeps the rules from being changed for a while.
    let restart = "flock /run/xtables.lock sleep 8 & holdfast pbx restart asterisk; wait";
    survive("restart", Box::new(|| drop(run(restart))), &kept);
    // The call that has lost its Local channels is still kept from direct media.
    run(
        "asterisk -rx 'core show channels concise' | cut -d! -f1 | while read -r channel; do
            asterisk -rx \"dialplan show chanvar \\\"$channel\\\"\"
        done | grep -c HOLDFAST_RELAYS=1 | grep -x 1",
    );
    run("iptables -D OUTPUT -p udp --dport 9 -j DROP");
    run("pkill -KILL --exact holdfast-calls; sleep 3; holdfast wait; holdfast clear");
    // The calls, the rules and their counters outlast a restart of the program, even without the manager's user.
    run(
        "count() { iptables-legacy -t security -vxL INPUT | awk '/HOLDFAST/ { print $1 }'; }
        rm /etc/asterisk/manager.d/holdfast.conf
        before=$(count); holdfast pbx restart calls; holdfast wait; sleep 1; test $(count) -ge $before",
    );
    phones.wait_heard(&kept);

    // A blind transfer, an attended one, and an agent for the caller who waits.
    phones[106].command(&format!("transfer sip:111@{VIP}"));
    phones[104].command("pause");
    phones.wait_heard(&[(103, MUSIC)]);
    phones[104].dial(112);
    phones.wait_heard(&[(112, 104)]);
    phones[104].command("transfer 2 --to-call 1");
    run("asterisk -rx 'queue add member PJSIP/110 to 401'");
    (kept[2], kept[3], kept[5]) = ((103, 112), (105, 111), (204, 110));
    phones.wait_heard(&kept);

    let length = (now() - began).as_secs();
    [201, 202, 112, 107, 204]
        .into_iter()
        .for_each(|number| phones[number].hang_up());
    phones.wait_ended(&[101, 102, 103, 203]);
    // The last call ends with the program, which also removes a saved copy of its rules.
    assert_eq!(
        run("stat --format '%U %a' /srv/holdfast/.holdfast-calls; ! grep secret /srv/holdfast/.holdfast-calls"),
        "root 600"
    );
    run("iptables-legacy-save -t security | iptables-legacy-restore --noflush");
    run(
        "holdfast config keep-calls off; test ! -e /etc/asterisk/manager.d/holdfast.conf
        test ! -e /srv/holdfast/.holdfast-calls; ! iptables-legacy-save | grep HOLDFAST",
    );
    phones.wait_ended(&[105, 111]);
    wait_output(active(machines), CHANNELS, "0 active channels");
    let sizes = run(&format!(
        "cd {RECORDINGS}; ls; od --address-radix=n --format=u4 -j40 -N4 agent.wav; od -An -tu4 -j40 -N4 out.wav"
    ));
    let sizes = Vec::from_iter(sizes.split_whitespace());
    assert_eq!(sizes[..2], ["agent.wav", "out.wav"]);
    for size in &sizes[2..] {
        assert!(
            size.parse::<u64>().unwrap() / 16_000 > length - 40,
            "the calls have lasted for {length} s"
        );
    }
    let records = run(CALL_RECORDS);
    let outbound = Vec::from_iter(
        records
            .lines()
            .filter(|line| line.contains("Main Trunk") && line.contains("\"101\"")),
    );
    let first_id = first_ids
        .lines()
        .find(|line| line.starts_with("PJSIP/101-"))
        .unwrap()
        .rsplit('!')
        .next()
        .unwrap();
    assert!(
        matches!(outbound[..], [line] if line.starts_with(r#""sales, ""east""","101","201""#) && line.contains(first_id))
    );
    assert!(!records.contains(r#","s","#) && records.contains("first answered"));
    ordinary::wait_ok(active(machines));
}

#[test]
fn many_calls_survive_and_status_reports_missing_rules() {
    if skips_without_asterisk() {
        return;
    }
    let count: u32 = std::env::var("HOLDFAST_CALLS").map_or(20, |count| count.parse().unwrap());
    let machines = &Machines::boot_with_asterisk(ADDRESSES, VIP).unwrap();
    let _evidence = Evidence(machines);
    for server in &machines.all()[..2] {
        let limit = "mkdir /etc/systemd/system/asterisk.service.d; printf '[Service]\\nLimitNOFILE=16000\\n' >";
        sh(
            server,
            &format!("{limit}/etc/systemd/system/asterisk.service.d/files.conf; systemctl daemon-reload"),
        );
    }
    migrate(machines, &format!("PHONES={}", 999 + 2 * count), "--keep-calls");
    let network = Network::new(machines.switch_netns(), [10, 0, 0, 254].into(), VIP.parse().unwrap());
    let register = |number: u32| {
        network
            .register(Account {
                name: number.to_string(),
                password: "secret".into(),
            })
            .unwrap()
    };
    let phones = Vec::from_iter((1000..1000 + 2 * count).map(register));
    let dial = |pair: usize| {
        asterisk::call(
            &network,
            &phones[2 * pair],
            &(1001 + 2 * pair).to_string(),
            &phones[2 * pair + 1],
        )
    };
    let calls = Vec::from_iter((0..count as usize).map(dial));
    freeswitch::survive(&calls, "start", || ());
    for (name, fault) in faults(machines) {
        freeswitch::survive(&calls, name, fault);
        wait_output(active(machines), OUTCOME, &format!("{count} calls kept, 0 ended"));
    }
    let node = active(machines);
    sh(
        node,
        "mv /usr/sbin/iptables-legacy-restore /root; iptables-legacy -t security -F",
    );
    wait_output(node, "holdfast status || true", "unit calls: Calls would end");
    sh(node, "mv /root/iptables-legacy-restore /usr/sbin");
    ordinary::wait_ok(node);
    calls.into_iter().for_each(|[caller, _]| caller.hang_up().unwrap());
    sh(
        node,
        "asterisk -rx 'manager show users' | grep holdfast; holdfast leave --yes",
    );
    assert!(!sh(node, "asterisk -rx 'manager show users'").contains("holdfast"));
}
