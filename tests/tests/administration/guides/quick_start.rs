//! Replays the transcript in docs/install.md with a real Asterisk.

use super::*;

const QUESTION: &str = "[y/N]";

/// A command of the transcript, and the lines that follow it.
struct Step {
    machine: String,
    command: String,
    lines: Vec<String>,
}

impl Step {
    fn answers(&self) -> String {
        let answers = self.lines.iter().filter_map(|line| line.split_once(QUESTION));
        answers.map(|(_, answer)| format!("{}\n", answer.trim())).collect()
    }

    /// Returns the first line that the output lacks. The lines must come in this order, and others may come between them.
    fn missing_in(&self, output: &str) -> Option<&String> {
        let output = stable(output);
        let mut rest = output.as_str();
        self.lines.iter().find(|line| {
            let printed = line.split_inclusive(QUESTION).next().unwrap_or_default();
            !printed.split("...").all(|part| {
                let after = rest.split_once(&stable(part)).map(|it| it.1);
                after.inspect(|after| rest = after).is_some()
            })
        })
    }
}

/// Leaves out the spacing, and the numbers except those in the nodes' names.
fn stable(text: &str) -> String {
    let mut kept = String::new();
    for word in text.split_whitespace() {
        let is_node = word.starts_with('n') && word[1..].starts_with(['1', '2', '3']);
        kept.extend(
            word.chars()
                .filter(|it| is_node || !(it.is_ascii_digit() || ".:".contains(*it))),
        );
    }
    kept
}

/// Returns how many rows of 80 columns a terminal needs for this output. A line of progress is erased before the next one.
fn rows_on_screen(output: &str) -> usize {
    let rows = |line: &str| {
        let shown = line.rsplit("\x1b[2K").next().unwrap_or_default().trim();
        shown.chars().count().div_ceil(80).max(1)
    };
    output
        .lines()
        .filter(|line| !line.starts_with("[exit "))
        .map(rows)
        .sum()
}

fn transcript() -> Vec<Step> {
    let page = fs::read_to_string("../docs/install.md").unwrap();
    let blocks = page.split("```console\n").skip(1);
    let mut steps: Vec<Step> = Vec::new();
    for line in blocks.flat_map(|block| block.split("```").next().unwrap().lines()) {
        match line.strip_prefix("root@").and_then(|it| it.split_once(":~# ")) {
            Some((machine, command)) => steps.push(Step {
                machine: machine.to_owned(),
                command: command.to_owned(),
                lines: Vec::new(),
            }),
            None => steps.last_mut().unwrap().lines.push(line.to_owned()),
        }
    }
    steps
}

#[test]
fn the_quick_start_prints_what_it_shows() {
    if skips_without_asterisk() {
        return;
    }
    let machines = Machines::boot_with_asterisk(ADDRESSES, VIP).unwrap();
    let [n1, n2, _] = install(&machines);
    for server in [n1, n2] {
        write(server, "/etc/odbc.ini", asterisk::ODBC);
    }
    let site = include_str!("asterisk-site.sh");
    sh(n1, &format!("ip address add {VIP}/24 dev eth0\n{site}"));
    let steps: [Step; 12] = transcript().try_into().ok().expect("the page has other commands");
    let [
        package,
        setup,
        join_n2,
        join_n3,
        migrate,
        status,
        drill,
        ready,
        degraded,
        why,
        back,
        leave,
    ] = &steps;
    let mut missing = Vec::new();
    let mut check = |step: &Step, output: &str| missing.extend(step.missing_in(output).cloned());
    let start =
        |step: &Step, command: &str| Terminal::start(machines.get(&step.machine).unwrap(), command, &step.answers());
    // `script` provides a terminal, at which status prints its short form.
    let at_terminal = |step: &Step| {
        format!(
            "NO_COLOR=1 TERM=xterm script --quiet --return --command '{}' /dev/null",
            step.command
        )
    };
    let run = |step: &Step| start(step, &at_terminal(step)).finish(0);

    let [installed_with] = blocks("install", "1. Install the package");
    assert_eq!(package.command, installed_with);
    // The smaller log only saves the time and the space of three large files.
    let terminal = start(setup, &format!("{} --log-mib 256", setup.command));
    for (step, join) in [join_n2, join_n3].into_iter().zip(terminal.joins()) {
        assert!(join.starts_with(step.command.trim_end_matches('.')));
        check(step, &start(step, &join).finish(0));
    }
    check(setup, &terminal.finish(0));
    let began = holdfast_tests::clock::now();
    let migrated = run(migrate);
    eprintln!("The migration took {:?}.", began.elapsed());
    let rows = rows_on_screen(&migrated);
    assert!(rows <= 40, "the migration leaves {rows} rows on the screen");
    check(migrate, &migrated);
    wait_phone(&machines);
    for step in [status, drill, ready] {
        check(step, &run(step));
        wait_phone(&machines);
    }

    machines.power_off("n2").unwrap();
    wait_output(n1, "holdfast health || true", "DEGRADED: n1 is serving");
    wait_phone(&machines);
    for step in [degraded, why] {
        check(step, &run(step));
    }
    machines.power_cycle("n2").unwrap();
    for step in [back, leave] {
        check(step, &run(step));
    }
    wait_phone(&machines);
    assert!(missing.is_empty(), "these lines were not printed: {missing:#?}");
}

#[test]
fn a_line_of_the_quick_start_may_differ_only_in_its_numbers() {
    let step = Step {
        machine: String::new(),
        command: String::new(),
        lines: ["n1 took 2.5 s", "...", "Go on ... now? [y/N] y"]
            .map(String::from)
            .to_vec(),
    };
    assert_eq!(step.answers(), "y\n");
    assert_eq!(
        step.missing_in("n1  took 12 s\nmore\nGo on with it now? [y/N] done"),
        None
    );
    assert_eq!(step.missing_in("n2 took 2.5 s\nGo on now? [y/N]"), step.lines.first());
    assert_eq!(step.missing_in("Go on now? [y/N]\nn1 took 2.5 s"), step.lines.last());
}
