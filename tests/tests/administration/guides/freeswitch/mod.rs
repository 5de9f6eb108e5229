//! A real FreeSWITCH under systemd. It must be installed on the host, below `/usr` or the prefix in `FREESWITCH`.

mod fusionpbx;
mod recordings;

use std::path::Path;
use std::process::Command;

use holdfast_tests::clock::{now, pause};
use holdfast_tests::phones::{Account, Network, PbxCall};
use holdfast_tests::process::run_ok;

use super::asterisk::call;
use super::*;

const RECORDINGS: &str = "/var/lib/freeswitch/recordings";
const CONSOLE: &str = "fs_cli --password 'a&b' --execute";

fn boot(site: &str) -> Option<Machines> {
    let prefix = std::env::var("FREESWITCH").unwrap_or("/usr".into());
    if !Path::new(&prefix).join("bin/freeswitch").exists() {
        crate::common::skip::skip("FreeSWITCH is not installed; FREESWITCH names its prefix");
        return None;
    }
    let copy = |machine: &Machine| {
        run_ok(
            Command::new("sh")
                .args(["-c", include_str!("copy.sh"), "sh", &prefix])
                .arg(machine.directory().join("root")),
            PATIENCE,
        )
        .map(drop)
    };
    let machines = Machines::boot_for_freeswitch(ADDRESSES, VIP, copy).unwrap();
    for machine in install(&machines) {
        machine.try_run(&[include_str!("site.sh"), site].concat()).unwrap();
    }
    sh(
        &machines.all()[0],
        &format!("ip address add {VIP}/24 dev eth0; systemctl start freeswitch"),
    );
    Some(machines)
}

/// Follows the manual, with the settings that the migration shows. Returns the output of the setup and the migration.
fn migrate(machines: &Machines) -> String {
    let ([setup, migrate], first) = (blocks("freeswitch", "Set up"), &machines.all()[0]);
    let output = set_up(machines, &format!("{setup} --log-mib 256"), "10.0.0.131\n");
    let shown = refused(first, &format!("echo no | {migrate}"), "not confirmed");
    assert!(shown.contains("ExecStartPre=\n") && shown.contains("enable_file_write_buffering"));
    let include = |part: &str, text: &str| {
        write(
            first,
            &format!("/etc/freeswitch/{part}.xml"),
            &format!("<include>\n{text}\n</include>\n"),
        );
    };
    let changes: Vec<(&str, String)> = shown.lines().filter_map(change_for).collect();
    for part in ["vars", "core", "profile"] {
        let of_part = changes.iter().filter(|(place, _)| *place == part);
        let tags: Vec<&str> = of_part.map(|(_, tag)| tag.as_str()).collect();
        include(part, &tags.join("\n"));
    }
    output + &shown + &sh(first, &format!("echo yes | {migrate}; holdfast wait"))
}

/// Returns the part of the site's settings that a line of advice is about, and the tag to put there.
fn change_for(line: &str) -> Option<(&'static str, String)> {
    let places = [
        ("vars", "In vars.xml"),
        ("core", "switch.conf.xml"),
        ("profile", "In the SIP profile"),
    ];
    match places.into_iter().find(|(_, place)| line.contains(place)) {
        Some((part, _)) => Some((part, line[line.find('<')?..line.len() - 1].to_owned())),
        None => fusionpbx::entered_in_pages(line),
    }
}

fn account(number: usize) -> Account {
    Account {
        name: number.to_string(),
        password: "secret".into(),
    }
}

/// Answers the PBX's requests during the event, and checks that all calls go on afterwards.
pub(super) fn survive<T>(calls: &[[PbxCall<'_>; 2]], name: &str, event: impl FnOnce() -> T + Send) {
    let began = now();
    std::thread::scope(|scope| {
        let cause = scope.spawn(|| {
            event();
            let ended = now();
            let is_back = |[a, b]: &[PbxCall<'_>; 2]| a.has_heard_since(b, ended) && b.has_heard_since(a, ended);
            wait_for(&format!("all calls after the {name}"), PATIENCE / 4, || {
                Ok(calls.iter().all(is_back).then_some(()))
            })
            .unwrap();
            pause(Duration::from_secs(3));
        });
        while !cause.is_finished() {
            calls.iter().flatten().for_each(|leg| leg.serve().unwrap());
            pause(Duration::from_millis(10));
        }
    });
    let mut silences = Vec::from_iter(calls.iter().flatten().map(|leg| leg.longest_silence(began, now())));
    silences.sort();
    eprintln!(
        "silence in the {name}: median {:.1?}, longest {:.1?}",
        silences[calls.len()],
        silences.last().unwrap()
    );
}

#[test]
fn twenty_recorded_calls_survive_a_cut_a_crash_a_switchover_and_a_restart_of_the_cluster() {
    let Some(machines) = &boot("") else { return };
    migrate(machines);
    let run = |script: &str| sh(active(machines), script);
    let network = Network::new(machines.switch_netns(), [10, 0, 0, 254].into(), VIP.parse().unwrap());
    let phones = Vec::from_iter((100..142).map(|number| network.register(account(number)).unwrap()));
    let dial = |pair: usize| {
        call(
            &network,
            &phones[2 * pair],
            &(101 + 2 * pair).to_string(),
            &phones[2 * pair + 1],
        )
    };
    let calls = Vec::from_iter((0..20).map(dial));
    // Each node leaves messages whenever it runs FreeSWITCH, so that the kills hit voicemail's transactions.
    run(&format!(
        "mkdir {RECORDINGS}/old; cp $(ls {RECORDINGS}/*.wav | head -1) /var/lib/freeswitch/message.wav; chmod 644 /var/lib/freeswitch/message.wav"
    ));
    let leave_messages = format!(
        "while sleep 0.5; do {CONSOLE} 'voicemail_inject 199@{VIP} /var/lib/freeswitch/message.wav' || true; done"
    );
    for machine in machines.all() {
        sh(
            machine,
            &format!("systemd-run --unit messages sh -c \"{leave_messages}\""),
        );
    }
    let messages = || {
        let query = "PRAGMA integrity_check; SELECT count(*) FROM voicemail_msgs";
        let found = run(&format!(
            "sqlite3 -readonly -cmd '.timeout 9000' /var/lib/freeswitch/db/voicemail_default.db '{query}'"
        ));
        found.strip_prefix("ok\n").unwrap().parse::<usize>().unwrap()
    };
    survive(&calls, "start", || {
        wait_output(active(machines), "holdfast status", "Calls: 20")
    });
    let (first, messages_before) = (active(machines).name(), messages());

    survive(&calls, "cut", || {
        machines.set_link(first, false).unwrap();
        wait_output(&machines.all()[1], "holdfast events", "failover from");
        machines.set_link(first, true).unwrap();
        run(&format!("holdfast wait --node {first}"));
    });
    let second = active(machines).name();
    survive(&calls, "crash", || {
        machines.power_off(second).unwrap();
        machines.wait_active_other_than(second).unwrap();
        machines.power_cycle(second).unwrap();
        run(&format!("holdfast wait --node {second}"));
    });
    survive(&calls, "switchover", || run("holdfast switchover"));
    survive(&calls, "restart of the cluster", || {
        run("holdfast cluster restart --all")
    });
    let last = active(machines).name();
    survive(&calls, "shutdown", || {
        run("systemctl poweroff --no-block");
        machines.wait_active_other_than(last).unwrap();
        machines.power_cycle(last).unwrap();
    });

    let heard = Vec::from_iter(calls.iter().flatten().flat_map(|leg| leg.stream().heard()));
    calls.into_iter().for_each(|[caller, _]| caller.hang_up().unwrap());
    let directory = active(machines).root().unwrap() + RECORDINGS;
    run(&format!("ls -l {RECORDINGS}"));
    let share = wait_for("playable recordings", PATIENCE, || {
        let share = recordings::playable_share(&directory, &heard);
        anyhow::ensure!(share >= 0.95, "only {share} can be played");
        Ok(Some(share))
    });
    eprintln!("{:.1} % of the audio can be played", 100.0 * share.unwrap());
    assert!(messages() > messages_before && messages_before > 0);
    assert_eq!(
        run(&format!("stat --format %U {RECORDINGS}/old")),
        "root",
        "a start has swept the recordings"
    );

    // These phones have not registered again. Their call outlasts a damaged index, and the failover after that.
    let calls = [dial(20)];
    survive(&calls, "start", || ());
    survive(&calls, "restart with a damaged core.db", || {
        run("cd /var/lib/freeswitch/db; page=$(sqlite3 -readonly core.db \"SELECT rootpage - 1 FROM sqlite_master WHERE name = 'recovery3'\")
            dd if=/dev/zero of=core.db bs=4096 seek=$page count=1 conv=notrunc; cd; holdfast pbx restart");
        wait_output(active(machines), "holdfast status || true", "core.db.damaged-");
    });
    survive(&calls, "switchover", || {
        run("rm /var/lib/freeswitch/db/*.damaged-*; holdfast switchover")
    });

    let server = active(machines);
    for (edit, is_broken) in [("s,</extension>,</ext>,", true), ("s,</ext>,</extension>,", false)] {
        let found = sh(
            server,
            &format!(
                "sed -i '{edit}' /etc/freeswitch/record.xml; {CONSOLE} reloadxml; holdfast doctor | grep -A1 'Unit freeswitch'"
            ),
        );
        assert_eq!(found.contains("XML error"), is_broken);
    }
    let lost = sh(
        server,
        &format!("sed -i /track-calls/d /etc/freeswitch/profile.xml; {CONSOLE} reloadxml; holdfast doctor || true"),
    );
    assert!(lost.contains("track-calls"));
    sh(server, "holdfast pbx stop");
    assert!(calls[0][0].serve().is_err(), "a stop hangs up");
    sh(server, "holdfast pbx start; holdfast leave --yes");
    assert_eq!(sh(server, &format!("stat --format %U {RECORDINGS}/old")), "freeswitch");
    wait_phone(machines);
}

#[test]
fn a_recording_goes_on_with_its_mask_unless_it_was_stopped_and_is_never_overwritten() {
    let Some(machines) = &boot("") else { return };
    migrate(machines);
    let run = |script: &str| sh(active(machines), &format!("cd {RECORDINGS}; {script}"));
    let network = Network::new(machines.switch_netns(), [10, 0, 0, 254].into(), VIP.parse().unwrap());
    let callees = [101, 103, 107, 111];
    let phones = callees.map(|it| [it - 1, it].map(|number| network.register(account(number)).unwrap()));
    let calls =
        Vec::from_iter((callees.iter().zip(&phones)).map(|(number, [a, b])| call(&network, a, &number.to_string(), b)));
    survive(&calls, "start", || ());
    let leg = |callee: u8| format!("$({CONSOLE} 'show channels' | grep ',inbound,.*,{callee},' | cut -d, -f1)");
    let control = |callee: u8, action: &str| {
        let leg = leg(callee);
        let answer = run(&format!(
            "{CONSOLE} \"uuid_record {leg} {action} {RECORDINGS}/{callee}.wav\""
        ));
        assert!(answer.starts_with("+OK"), "{answer}");
    };
    for (callee, action) in [
        (101, "mask"),
        (101, "unmask"),
        (103, "mask"),
        (107, "mask"),
        (111, "stop"),
    ] {
        control(callee, action);
    }
    // This call is not bridged, so it runs its extension again, which records under the same name.
    let phone = network.register(account(150)).unwrap();
    let echo = PbxCall::dial(&network, &phone, "200").unwrap();
    survive(&calls, "start", || ());
    let echoed: u64 = run("stat --format %s 200.wav").parse().unwrap();
    let names = "101.until.wav 101.wav 103.until.wav 103.wav 107.until.wav 107.wav 111.wav 200.until.wav 200.wav";
    let list = "ls | sed 's/until-[0-9]*/until/' | LC_ALL=C sort | xargs";
    std::thread::scope(|scope| {
        let event = scope.spawn(|| survive(&calls, "switchover", || sh(active(machines), "holdfast switchover")));
        while !event.is_finished() {
            echo.serve().unwrap();
            pause(Duration::from_millis(10));
        }
    });
    assert_eq!(run(list), names);
    assert!(run("stat --format %s 200.until-*").parse::<u64>().unwrap() >= echoed && echoed > 10_000);

    let has_audio = |callee: u8| run(&format!("tail -c +1000 {callee}.wav | tr -d '\\0' | wc -c")) != "0";
    assert_eq!([101, 103, 107].map(has_audio), [true, false, false]);
    run(&format!("{CONSOLE} \"uuid_recv_dtmf {} ~*6\"", leg(103)));
    survive(&calls, "start", || ());
    assert_eq!([103, 107].map(has_audio), [true, false]);

    let drop_ins = r"cd /etc/systemd/system/freeswitch.service.d; printf '[Service]\nExecStartPre=\n' >override.conf
        printf '[Service]\nExecStartPre=/bin/true\n' >10-own.conf; systemctl daemon-reload
        holdfast doctor || true; rm override.conf 10-own.conf; systemctl daemon-reload";
    let found = run(drop_ins);
    assert!(found.contains("site-10-own.conf") && found.contains("override.conf"));

    // A recording that starts without a note is reported.
    run("pkill -STOP --full 'recordings[.]py'");
    control(111, "start");
    wait_output(active(machines), "holdfast status || true", "does not note them");
    run("pkill -KILL --full 'recordings[.]py'");

    // A mask may have been missed meanwhile, so only a recording that is unmasked afterwards goes on with audio.
    let wait_status = |text: &str| wait_output(active(machines), "holdfast doctor || true", text);
    wait_status("may have missed a mask");
    control(103, "unmask");
    // This file can be neither renamed nor started again.
    run("mkdir locked; chown freeswitch locked");
    run(&format!(
        "{CONSOLE} \"uuid_record {} start {RECORDINGS}/locked/a.wav\"",
        leg(111)
    ));
    survive(&calls, "start", || run("chown root locked"));
    echo.hang_up().unwrap();
    survive(&calls, "restart", || {
        sh(active(machines), "holdfast pbx restart freeswitch")
    });
    assert_eq!([101, 103].map(has_audio), [false, true]);
    wait_status("Move their copies");
    wait_status("locked/a.wav");
    run("cmp /var/lib/freeswitch/db/holdfast-recordings/copies/a.until-*.wav --ignore-initial 100 locked/a.wav");

    // The recording goes on once its cause is gone, and the alarms end with the calls.
    run("rm -r locked /var/lib/freeswitch/db/holdfast-recordings/copies; install -d -o freeswitch locked");
    wait_output(active(machines), &format!("ls {RECORDINGS}/locked"), "a.wav");
    run(&format!("{CONSOLE} \"uuid_kill {}\"", leg(111)));
    for callee in [101, 107] {
        control(callee, "unmask");
    }
    run("holdfast wait");
    let names = &run(list);

    // These calls end unnoticed, so their files are set aside, and get their names back.
    run("pkill -STOP --full 'recordings[.]py'");
    sh(active(machines), "holdfast pbx stop; holdfast pbx start; holdfast wait");
    assert!(!run(list).contains("101.wav"));
    wait_output(active(machines), &format!("cd {RECORDINGS}; {list}"), names);
}
