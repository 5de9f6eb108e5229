//! Runs the daemons under systemd on booted machines, with the shipped unit files. The PBX is a systemd service too.

use std::time::Duration;

use holdfast_tests::clock::{now, wait_for};
use holdfast_tests::machines::{Machine, Machines};

/// The probe passes once the PBX has written anything, even if it no longer runs. The agent must therefore also ask
/// systemd whether the service runs.
const CONFIGURATION: &str = r#"
[[unit]]
name = "pbx"
systemd = "pbx.service"
health_command = ["/usr/bin/test", "-s", "/var/lib/portsip/pbx.log"]
health_every_ms = 500
# Longer than anything here is waited for: a stop that isn't noticed would be.
stop_timeout_ms = 300000
"#;

const PBX: &str = "
[Unit]
Description=Writes a line about its life into the shared folder

[Service]
ExecStart=/bin/sh -c 'echo begun on $(hostname) >> /var/lib/portsip/pbx.log; exec sleep infinity'
";

const PATIENCE: Duration = Duration::from_secs(60);

fn lines(machine: &Machine) -> Vec<String> {
    let log = machine.try_run("cat /var/lib/portsip/pbx.log").unwrap();
    log.lines().map(str::to_owned).collect()
}

#[track_caller]
fn wait_state(machine: &Machine, unit: &str, expected: &str) {
    let what = format!("{unit} to be {expected} on {}", machine.name());
    wait_for(&what, PATIENCE, || {
        Ok((machine.unit_state(unit)? == expected).then_some(()))
    })
    .unwrap();
}

/// Waits until the PBX's log has exactly `count` lines. Each start writes one line, shortly after the process appears.
#[track_caller]
fn wait_lines(machine: &Machine, count: usize) {
    wait_for("the PBX's next line", PATIENCE, || {
        Ok((lines(machine).len() >= count).then_some(()))
    })
    .unwrap();
    let starts = lines(machine);
    assert_eq!(starts.len(), count, "{starts:?}");
}

fn runs_on_one_alone(machines: &Machines, active: &str) {
    for machine in machines.all() {
        let runs = machine.unit_state("pbx").unwrap() == "active";
        let has_vip = machine
            .try_run("ip addr show dev eth0")
            .unwrap()
            .contains(machines.vip());
        let expected = machine.name() == active;
        assert_eq!(
            (runs, has_vip),
            (expected, expected),
            "PBX and address on {}",
            machine.name()
        );
    }
}

/// All scenarios are in one test, because booting the machines is slow.
#[test]
fn systemd_runs_the_daemons_and_the_agent_runs_the_pbx() {
    let machines = Machines::boot(CONFIGURATION, &[("pbx.service", PBX)]).unwrap();
    let first = machines.wait_active_other_than("nobody").unwrap();
    let name = first.name().to_owned();
    runs_on_one_alone(&machines, &name);
    assert_eq!(lines(first), [format!("begun on {name}")]);

    eprintln!("an agent that dies is started again and adopts the PBX");
    let pbx = first.main_process("pbx").unwrap();
    let agent = first.main_process("vip-agent").unwrap();
    first.try_run(&format!("kill -9 {agent}")).unwrap();
    // The status and the unit's state describe the killed agent until its exit has been noticed.
    wait_for("a new agent", PATIENCE, || {
        let now = first.main_process("vip-agent")?;
        Ok((now != 0 && now != agent).then_some(()))
    })
    .unwrap();
    wait_state(first, "vip-agent", "active");
    machines.wait_active_other_than("nobody").unwrap();
    assert_eq!(first.main_process("pbx").unwrap(), pbx);

    eprintln!("a restart of the agent leaves the PBX alone, and so does a hold with another restart");
    first.try_run("systemctl restart vip-agent").unwrap();
    let on_standbys = |script: &str| {
        for standby in machines.all().iter().filter(|machine| machine.name() != name) {
            standby.try_run(script).unwrap();
        }
    };
    let wait_frozen = |value: &str| {
        let read = "find /sys/fs/cgroup -path '*/pbx.service/cgroup.freeze' -exec cat {} +";
        wait_for("the freezer", PATIENCE, || {
            Ok((first.try_run(read)?.trim() == value).then_some(()))
        })
        .unwrap();
    };
    on_standbys("systemctl stop holdfast");
    wait_frozen("1");
    first.try_run("systemctl restart vip-agent").unwrap();
    on_standbys("systemctl start holdfast");
    wait_frozen("0");
    assert_eq!(first.main_process("pbx").unwrap(), pbx);
    first.try_run("holdfast pbx restart").unwrap();
    wait_for("the PBX to be started again", PATIENCE, || {
        let now = first.main_process("pbx")?;
        Ok((now != 0 && now != pbx && lines(first).len() == 2).then_some(()))
    })
    .unwrap();

    eprintln!("a PBX that dies is started again in place");
    first.try_run("systemctl kill --signal=KILL pbx").unwrap();
    wait_for("the PBX to be started again", PATIENCE, || {
        Ok((first.unit_state("pbx")? == "active" && lines(first).len() == 3).then_some(()))
    })
    .unwrap();
    assert_eq!(machines.status().unwrap()["active"], *name);

    eprintln!("a start by hand on a standby is skipped");
    let standby = machines.all().iter().find(|machine| machine.name() != name).unwrap();
    standby.try_run("systemctl start pbx").unwrap();
    assert_eq!(standby.unit_state("pbx").unwrap(), "inactive");

    eprintln!("a bus that was restarted meanwhile is asked anew; a daemon that is stopped hands the role over");
    first.try_run("systemctl restart dbus").unwrap();
    first.try_run("systemctl stop holdfast").unwrap();
    let second = machines.wait_active_other_than(&name).unwrap();
    wait_lines(second, 4);
    assert_eq!(first.unit_state("pbx").unwrap(), "inactive");
    first.try_run("systemctl start holdfast").unwrap();
    wait_state(first, "holdfast", "active");
    runs_on_one_alone(&machines, second.name());

    eprintln!("a daemon that hangs is ended by systemd's watchdog, and starts again");
    let hung = second.main_process("holdfast").unwrap();
    second.try_run(&format!("kill -STOP {hung}")).unwrap();
    let third = machines
        .wait_active_other_than(second.name())
        .unwrap()
        .name()
        .to_owned();
    wait_for("the watchdog", PATIENCE, || {
        let now = second.main_process("holdfast")?;
        Ok((now != 0 && now != hung).then_some(()))
    })
    .unwrap();
    wait_for("all three nodes", PATIENCE, || {
        let status = machines.status()?;
        let nodes = status["nodes"].as_array().expect("a status has nodes");
        let well = nodes
            .iter()
            .all(|node| node["role"] == "active" || node["could_take_over"] == true);
        Ok((well && !status["active"].is_null()).then_some(()))
    })
    .unwrap();

    wait_lines(machines.get(&third).unwrap(), 5);

    eprintln!("a restart of both services is a graceful switchover, in either order");
    let mut third = third;
    for services in ["holdfast vip-agent", "vip-agent holdfast"] {
        let old = machines.get(&third).unwrap();
        old.try_run(&format!("systemctl restart {services}")).unwrap();
        assert_eq!(old.unit_state("pbx").unwrap(), "inactive");
        third = machines.wait_active_other_than(&third).unwrap().name().to_owned();
    }

    eprintln!("a machine is shut down: the agent hears that the PBX has stopped, and the role goes");
    let last = machines.get(&third).unwrap();
    last.try_run("systemctl poweroff --no-block").unwrap();
    let fourth = machines.wait_active_other_than(&third).unwrap();
    wait_lines(fourth, 8);
}

#[test]
fn a_service_that_misses_the_signal_while_it_starts_is_stopped_without_a_kill() {
    stop_during("holdfast pbx stop; systemd-run holdfast pbx start");
}

#[test]
fn a_service_that_misses_the_signal_during_a_manual_restart_is_stopped_without_a_kill() {
    stop_during("systemctl restart --no-block pbx");
}

/// Stops the PBX while the command `start` is still starting it. The PBX ignores the first SIGTERM.
fn stop_during(start: &str) {
    let machines = Machines::boot(CONFIGURATION, &[("pbx.service", PBX)]).unwrap();
    let active = machines.wait_active_other_than("nobody").unwrap();
    let prepare = r#"set -e
holdfast wait
mkdir -p /run/systemd/system/pbx.service.d
cat >/run/systemd/system/pbx.service.d/deaf.conf <<'END'
[Service]
Type=notify
TimeoutSec=infinity
ExecStart=
ExecStart=/bin/sh -c 'trap "trap - TERM" TERM; touch /run/starting; while true; do sleep 1; done'
END
systemctl daemon-reload"#;
    active.try_run(prepare).unwrap();
    active.try_run(start).unwrap();
    wait_for("the start", PATIENCE, || {
        active.try_run("test -e /run/starting").map(Some)
    })
    .unwrap();
    active.try_run("systemd-run holdfast pbx stop").unwrap();
    wait_state(active, "pbx", "inactive");
}

/// Each service waits for its permit as an inactive unit with a job, and its start may complete at any moment.
#[test]
fn twelve_services_that_start_together_on_a_busy_machine_never_fail() {
    const SERVICE: &str =
        "[Service]\nExecStartPre=/bin/sh -c 'echo %n >>/var/log/starts'\nExecStart=/bin/sleep infinity\n";
    const ROUNDS: usize = 20;
    let names: Vec<String> = (1..=12).map(|number| format!("part{number}.service")).collect();
    let mut configuration = String::new();
    for (number, name) in names.iter().enumerate() {
        configuration += &format!("[[unit]]\nname = \"part{number}\"\nsystemd = \"{name}\"\nafter = []\n");
    }
    let services: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), SERVICE)).collect();
    let machines = Machines::boot(&configuration, &services).unwrap();
    let active = machines.wait_active_other_than("nobody").unwrap();
    active
        .try_run("holdfast wait && rm /var/log/starts && systemd-run sh -c 'while :; do :; done'")
        .unwrap();

    for _ in 0..ROUNDS {
        active.try_run("holdfast pbx restart").unwrap();
    }

    let starts = active.try_run("cat /var/log/starts").unwrap();
    assert_eq!(starts.lines().count(), ROUNDS * names.len());
    let log = active.try_run("journalctl --unit vip-agent").unwrap();
    assert!(!log.contains("starting failed") && !log.contains("killing"), "{log}");
}

#[test]
fn a_restart_by_hand_that_hangs_is_ended_after_ninety_seconds() {
    const LEFT_ALONE_FOR: Duration = Duration::from_secs(90);
    let configuration = format!("{CONFIGURATION}start_timeout_ms = 10000\n");
    let hangs_once = format!("{PBX}ExecStartPre=/bin/sh -c 'if rm /run/hang; then exec sleep infinity; fi'\n");
    let machines = Machines::boot(&configuration, &[("pbx.service", &hangs_once)]).unwrap();
    let active = machines.wait_active_other_than("nobody").unwrap();
    active.try_run("holdfast wait").unwrap();
    let began = now();
    active
        .try_run("touch /run/hang; systemctl restart --no-block pbx")
        .unwrap();

    // Holdfast's drop-in has raised systemd's own limit to many minutes, so only the agent can end this start.
    wait_for("another start", LEFT_ALONE_FOR + PATIENCE, || {
        let serving = machines.wait_active_other_than("nobody")?;
        let starts = serving.try_run("cat /var/lib/portsip/pbx.log")?;
        Ok((starts.lines().count() > 1).then_some(()))
    })
    .unwrap();
    assert!(now() - began >= LEFT_ALONE_FOR, "the start was ended too early");
}

#[test]
fn a_service_that_systemd_rejects_cannot_take_over() {
    let machines = Machines::boot(CONFIGURATION, &[("pbx.service", PBX)]).unwrap();
    let active = machines.wait_active_other_than("nobody").unwrap();
    let standby = machines.all().iter().find(|it| it.name() != active.name()).unwrap();
    active.try_run("holdfast wait").unwrap();
    let second_command = r"mkdir -p /run/systemd/system/pbx.service.d; cd /run/systemd/system/pbx.service.d
        printf '[Service]\nExecStart=/bin/true\n' >second.conf; systemctl daemon-reload";
    standby.try_run(second_command).unwrap();
    wait_for("the alarm", PATIENCE, || {
        let problems = machines.status()?["problems"].to_string();
        Ok(problems
            .contains("systemd rejects the service of unit pbx")
            .then_some(()))
    })
    .unwrap();
    active
        .try_run(&format!("! holdfast switchover {}", standby.name()))
        .unwrap();
    assert_eq!(lines(active).len(), 1);
    standby
        .try_run("rm /run/systemd/system/pbx.service.d/second.conf; systemctl daemon-reload; holdfast wait")
        .unwrap();
}

#[test]
fn a_shutdown_kills_a_service_that_was_given_restores_calls_while_it_ran() {
    const HANGS_UP: &str = "[Unit]
After=multi-user.target
[Service]
ExecStart=/bin/sh -c 'trap \"touch /root/hung-up; exit\" TERM; echo begun >>/var/lib/portsip/pbx.log; sleep infinity & wait'";
    const SLOW: &str = "[Unit]\nAfter=multi-user.target\n[Service]\nRemainAfterExit=yes\nExecStop=/bin/sleep 7";
    let machines = Machines::boot(CONFIGURATION, &[("pbx.service", HANGS_UP), ("slow.service", SLOW)]).unwrap();
    let active = machines.wait_active_other_than("nobody").unwrap();
    let change = "set -e; holdfast wait; systemctl start slow
        echo 'restores_calls = true' >>/etc/holdfast/holdfast.toml; holdfast config apply";
    active.try_run(change).unwrap();
    wait_state(active, "holdfast-shutdown@pbx", "active");
    assert_eq!(lines(active).len(), 1, "the change has restarted the service");
    active.try_run("holdfast wait; systemctl poweroff --no-block").unwrap();
    wait_lines(machines.wait_active_other_than(active.name()).unwrap(), 2);
    assert!(!active.directory().join("root/root/hung-up").exists());
}

#[test]
fn a_backup_job_that_cannot_start_or_is_killed_degrades_health() {
    const SCRIPT: &str = "/usr/libexec/holdfast/holdfast-backup";
    let unit = include_str!("../../../deploy/systemd/holdfast-backup.service");
    let machines = Machines::boot(
        CONFIGURATION,
        &[("pbx.service", PBX), ("holdfast-backup.service", unit)],
    )
    .unwrap();
    let machine = machines.wait_active_other_than("nobody").unwrap();
    let install = format!("printf '#!/bin/sh\\nkill -9 $$' >/root/job; install -D /root/job {SCRIPT}");
    for (prepare, reason) in [(format!("rm -f {SCRIPT}"), "status 203"), (install, "reports signal")] {
        machine
            .try_run(&format!("{prepare}; holdfast clear; ! systemctl start holdfast-backup"))
            .unwrap();
        wait_for(reason, PATIENCE, || {
            Ok(machines.status()?["problems"]
                .to_string()
                .contains(reason)
                .then_some(()))
        })
        .unwrap();
    }
}
