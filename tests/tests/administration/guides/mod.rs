//! Tests that follow the manual on three booted machines. They read the commands from the manual's pages.

mod asterisk;
mod backups;
mod by_hand;
mod certificates;
mod course;
mod crashes;
mod freepbx;
mod freeswitch;
mod kept_calls;
mod leaving;
mod local_files;
mod mistakes;
mod networks;
mod ordinary;
mod outage;
mod ownership;
mod pacemaker;
mod portsip;
mod processes;
mod profiles;
mod quick_start;
mod releases;
mod starts;
mod stock_updates;
mod updates;
mod used_files;
mod year;

use std::fs;
use std::path::Path;
use std::time::Duration;

use holdfast_tests::clock::wait_for;
use holdfast_tests::machines::{Machine, Machines};

const PATIENCE: Duration = Duration::from_secs(120);
const ADDRESSES: [&str; 3] = ["10.0.0.131", "10.0.0.132", "10.0.0.133"];
const VIP: &str = "10.0.0.130";
const QUICK_SETUP: &str = "holdfast setup --node 10.0.0.132 --node 10.0.0.133 --log-mib 64";

/// A stand-in PBX. It records each start, and each call first in its data directory and then in `/var/log/calls`.
const PBX: &str = "
[Service]
ExecStartPre=/usr/bin/test ! -e /root/broken
ExecStart=/bin/sh -ec 'cd /var/lib/pbx; hostname >>starts; exec 3>>calls; \
    while sleep 0.1; do call=$(date +%%s%%N); echo $$call >&3; echo $$call >>/var/log/calls; done'
[Install]
WantedBy=multi-user.target
";

/// Reports a skip and returns true if the machines' distribution has no Asterisk.
fn skips_without_asterisk() -> bool {
    let is_missing = holdfast_tests::machines::suite().unwrap() == "trixie";
    if is_missing {
        crate::common::skip::skip("Debian 13 has no Asterisk; run this test on Debian 12 or Ubuntu 24.04");
    }
    is_missing
}

/// Returns the shell code blocks of a section of the manual. Panics unless there are exactly `N`.
#[track_caller]
fn blocks<const N: usize>(page: &str, heading: &str) -> [String; N] {
    let page = fs::read_to_string(format!("../docs/{page}.md")).unwrap();
    let section = page
        .split_once(&format!("# {heading}\n"))
        .unwrap()
        .1
        .split("\n##")
        .next()
        .unwrap();
    let blocks = section
        .split("```sh\n")
        .skip(1)
        .map(|rest| rest.split("```").next().unwrap().trim().to_owned());
    Vec::from_iter(blocks).try_into().unwrap()
}

/// Returns a command after checking that this page of the manual gives it.
#[track_caller]
fn written_in<'a>(page: &str, command: &'a str) -> &'a str {
    let text = fs::read_to_string(format!("../docs/{page}.md")).unwrap();
    assert!(text.contains(&format!("`{command}`")), "{page}.md lacks `{command}`");
    command
}

#[track_caller]
fn sh(machine: &Machine, script: &str) -> String {
    let output = machine
        .try_run(&format!("exec 2>&1; (set -e\n{script}\n); echo \"exit $?\""))
        .unwrap();
    eprintln!("{}# {script}\n{output}", machine.name());
    output
        .strip_suffix("exit 0")
        .expect("the command succeeds")
        .trim_end()
        .to_owned()
}

#[track_caller]
fn refused(machine: &Machine, command: &str, because: &str) -> String {
    let output = sh(machine, &format!("! {command}"));
    assert!(output.contains(because), "{because:?} is missing");
    output
}

fn write(machine: &Machine, path: &str, text: &str) {
    fs::write(machine.root().unwrap() + path, text).unwrap();
}

/// Waits until the command prints these words.
#[track_caller]
fn wait_output(machine: &Machine, command: &str, words: &str) -> String {
    let printed = wait_for(words, PATIENCE, || {
        let output = machine.try_run(command)?;
        anyhow::ensure!(output.contains(words), "{output}");
        Ok(Some(output))
    });
    printed.unwrap()
}

/// A command that keeps running in a terminal of its own.
struct Terminal<'a>(&'a Machine);

impl<'a> Terminal<'a> {
    fn start(machine: &'a Machine, command: &str, answers: &str) -> Self {
        write(machine, "/root/in", answers);
        write(machine, "/root/out", "");
        sh(
            machine,
            &format!("cd /root; (set +e; {command} <in & echo $! >pid; wait $!; echo \"[exit $?]\") >out 2>&1 &"),
        );
        Self(machine)
    }

    #[track_caller]
    fn wait(&self, words: &str) -> String {
        let output = wait_for(words, PATIENCE, || {
            let output = fs::read_to_string(self.0.root()? + "/root/out")?;
            anyhow::ensure!(output.contains(words) || output.contains("[exit "), "{output}");
            Ok(Some(output))
        })
        .unwrap();
        assert!(output.contains(words), "{words:?} is missing:\n{output}");
        output
    }

    #[track_caller]
    fn finish(self, code: u8) -> String {
        let output = self.wait(&format!("[exit {code}]"));
        eprintln!("{output}");
        output
    }

    /// Sends a signal to the command, or to the process that it follows, as soon as it has printed these words.
    #[track_caller]
    fn signal_at(&self, words: &str, signal: &str, target: &str) {
        let script = format!(
            "until grep -qF -e '{words}' -e '[exit ' /root/out; do sleep 0.01; done
            command=$(cat /root/pid); worker=$(pgrep --parent $command); kill -{signal} {target}"
        );
        sh(self.0, &script);
    }

    /// Kills the process that runs the procedure.
    #[track_caller]
    fn kill_at(self, words: &str) {
        self.signal_at(words, "KILL", "$worker");
        self.finish(137);
    }

    /// Kills only the command, as a lost connection does.
    #[track_caller]
    fn lose_at(self, words: &str) {
        self.signal_at(words, "KILL", "$command");
        self.finish(137);
    }

    /// Returns the manual's join command once for each token that `holdfast setup` has printed.
    fn joins(&self) -> Vec<String> {
        let ([join], output) = (blocks("install", "3. Join the other two"), self.wait("Each token"));
        output
            .lines()
            .filter_map(|line| line.strip_prefix("  holdfast join "))
            .map(|token| join.replace("TOKEN", token))
            .collect()
    }
}

fn install(machines: &Machines) -> &[Machine; 3] {
    let directory = tempfile::tempdir().unwrap();
    install_package(machines, &super::package::package_in(directory.path()))
}

fn install_package<'a>(machines: &'a Machines, package: &Path) -> &'a [Machine; 3] {
    let [command] = blocks("install", "1. Install the package");
    for machine in machines.all() {
        // The machines cannot download recommended packages, and nobody answers apt's question.
        write(
            machine,
            "/etc/apt/apt.conf.d/offline",
            r#"APT::Install-Recommends "false"; APT::Get::Assume-Yes "true";"#,
        );
        write(machine, "/etc/systemd/system/pbx.service", PBX);
        fs::copy(package, machine.root().unwrap() + "/tmp/holdfast.deb").unwrap();
        machine.try_run(&command).unwrap();
        assert_eq!(machine.unit_state("holdfast").unwrap(), "inactive");
    }
    machines.all().try_into().unwrap()
}

fn set_up(machines: &Machines, command: &str, answers: &str) -> String {
    let setup = Terminal::start(&machines.all()[0], command, answers);
    for (machine, join) in machines.all()[1..].iter().zip(setup.joins()) {
        sh(machine, &join);
    }
    setup.finish(0)
}

fn start_single_server(machine: &Machine) {
    sh(
        machine,
        &format!("ip address add {VIP}/24 dev eth0; mkdir -p /var/lib/pbx; systemctl enable --now pbx"),
    );
}

fn active(machines: &Machines) -> &Machine {
    machines.wait_active_other_than("nobody").unwrap()
}

/// Sends a SIP request to the VIP. Like a real phone, the test accepts an answer only from the VIP.
fn ask_phone(machines: &Machines, timeout: Duration) -> anyhow::Result<()> {
    machines.switch_netns().run(|| {
        let socket = std::net::UdpSocket::bind("10.0.0.254:0")?;
        let own = socket.local_addr()?;
        let request = format!(
            "OPTIONS sip:{VIP} SIP/2.0\r\nVia: SIP/2.0/UDP {own};branch=z9hG4bK{0}\r\nFrom: <sip:101@{own}>;tag=1\r\n\
             To: <sip:{VIP}>\r\nCall-ID: {0}\r\nCSeq: 1 OPTIONS\r\nContent-Length: 0\r\n\r\n",
            own.port()
        );
        socket.connect((VIP, 5060))?;
        socket.set_read_timeout(Some(timeout))?;
        socket.send(request.as_bytes())?;
        let mut answer = [0; 4096];
        socket.recv(&mut answer)?;
        anyhow::ensure!(!answer.starts_with(b"SIP/2.0 503"), "the PBX is starting");
        Ok(())
    })
}

#[track_caller]
fn wait_phone(machines: &Machines) {
    wait_for("an answer to a phone", Duration::from_secs(30), || {
        ask_phone(machines, Duration::from_secs(1)).map(Some)
    })
    .unwrap();
}

fn wait_left(machine: &Machine) {
    wait_output(machine, "holdfast status 2>&1 || true", "has left its cluster; see");
}
