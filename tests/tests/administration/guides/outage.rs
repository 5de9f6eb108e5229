//! A benchmark: how long a phone gets no answer during `holdfast migrate`, failovers and `holdfast leave`, next to a plain
//! restart of the same Asterisk.

use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_tests::clock::{now, pause};

use super::*;

const ASK_EVERY: Duration = Duration::from_millis(100);
/// A phone's first answer after the command may come a little later.
const SETTLE: Duration = Duration::from_secs(3);

/// Runs a command, and returns its output with the time of each line.
fn timed(machine: &Machine, command: &str) -> anyhow::Result<String> {
    let stamp = r#"while IFS= read -r line; do echo "$EPOCHREALTIME $line"; done"#;
    machine.try_run(&format!("bash -o pipefail -c '({command}) 2>&1 | {stamp}'"))
}

/// Causes an event while a phone keeps asking. Returns the longest silence in seconds, and the event's result.
fn silence<T>(machines: &Machines, event: impl FnOnce() -> anyhow::Result<T>) -> (f64, T) {
    let has_ended = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let phone = scope.spawn(|| {
            let (mut answered, mut longest) = (now(), Duration::ZERO);
            while !has_ended.load(Ordering::Relaxed) {
                if ask_phone(machines, ASK_EVERY).is_ok() {
                    longest = longest.max(answered.elapsed());
                    answered = now();
                }
                pause(ASK_EVERY);
            }
            longest.max(answered.elapsed())
        });
        let output = event();
        let is_back = wait_for("an answer", PATIENCE, || ask_phone(machines, ASK_EVERY).map(Some));
        pause(SETTLE);
        has_ended.store(true, Ordering::Relaxed);
        is_back.unwrap();
        (phone.join().unwrap().as_secs_f64(), output.unwrap())
    })
}

/// Returns the seconds from the beginning of the step with this title until that of the next.
fn step_time(output: &str, title: &str) -> f64 {
    let steps = output.lines().filter(|line| line.contains("(step "));
    let mut times = steps
        .skip_while(|line| !line.contains(title))
        .map(|line| line.split(' ').next().unwrap().parse::<f64>().unwrap());
    let began = times.next().unwrap();
    times.next().unwrap() - began
}

/// Cuts the link of n1 and switches back to it, three times. Returns a table row for each of the two events.
fn failovers(machines: &Machines, timers: &str) -> [String; 2] {
    let n1 = &machines.all()[0];
    let (mut cuts, mut switchovers) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        sh(n1, "holdfast wait");
        let cut = || {
            machines
                .set_link("n1", false)
                .and_then(|()| machines.wait_active_other_than("n1"))
        };
        cuts.push(silence(machines, cut).0);
        machines.set_link("n1", true).unwrap();
        sh(n1, "holdfast wait --node n1; holdfast wait");
        switchovers.push(silence(machines, || n1.try_run("holdfast switchover --to n1")).0);
    }
    [("Link cut", cuts), ("Planned switchover", switchovers)].map(|(event, mut seconds)| {
        seconds.sort_by(f64::total_cmp);
        format!("| {event} | {timers} | {:.1} s | {:.1} s |", seconds[1], seconds[2])
    })
}

#[test]
#[ignore = "a benchmark; run `make outage-bench`"]
fn migrate_fail_over_and_leave() {
    let (mut rows, mut failover_rows) = (Vec::new(), Vec::new());
    for (timers, option) in [("default", ""), ("virtual machines", "--virtual-machines")] {
        let machines = Machines::boot_with_asterisk(ADDRESSES, VIP).unwrap();
        let [n1, n2, _] = install(&machines);
        for server in [n1, n2] {
            write(server, "/etc/odbc.ini", asterisk::ODBC);
        }
        let [setup, migrate] = blocks("asterisk", "Set up");
        set_up(&machines, &format!("{setup} --log-mib 256 --no-drill {option}"), "");
        let site = include_str!("asterisk-site.sh");
        // Asterisk must answer from the phones' address.
        let address = format!("ip address add {VIP}/24 dev eth0; ip route add 10.0.0.254 dev eth0 src {VIP}");
        sh(n1, &format!("{address}\n{site}"));
        wait_phone(&machines);

        let restart =
            "systemctl stop asterisk; systemctl stop mariadb; systemctl start mariadb; systemctl start asterisk";
        let (own, _) = silence(&machines, || timed(n1, restart));
        for (name, command) in [("migrate", &*migrate), ("leave", "holdfast leave")] {
            if name == "leave" {
                failover_rows.extend(failovers(&machines, timers));
            }
            let (down, output) = silence(&machines, || timed(n1, &format!("holdfast wait; {command} --yes")));
            eprintln!("{output}");
            let pass = step_time(&output, "Making the final pass");
            let announced = output
                .split_once("down for about ")
                .unwrap()
                .1
                .split(',')
                .next()
                .unwrap();
            let beyond = down - own - pass;
            rows.push(format!(
                "| `{name}` | {timers} | {down:.1} s | {own:.1} s | {pass:.1} s | {beyond:.1} s | {announced} |"
            ));
        }
    }
    println!("\n| Command | Timers | No answer | Plain restart | Final pass | Beyond those | Announced |");
    println!("|---|---|---|---|---|---|---|\n{}", rows.join("\n"));
    println!("\n| Event | Timers | No answer, median | Worst |\n|---|---|---|---|");
    println!("{}", failover_rows.join("\n"));
}
