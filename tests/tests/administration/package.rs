//! The Debian package, and the installation guide followed on three booted machines.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use holdfast_tests::clock::wait_for;
use holdfast_tests::machines::{Machine, Machines, build_package};
use holdfast_tests::process::{run, run_ok};

const PATIENCE: Duration = Duration::from_secs(180);
const ADDRESSES: [&str; 3] = ["10.0.0.131", "10.0.0.132", "10.0.0.133"];
const VIP: &str = "10.0.0.130";

fn package_in(directory: &Path) -> PathBuf {
    let package = directory.join("holdfast.deb");
    build_package(&package).unwrap();
    package
}

#[test]
fn the_package_is_lintian_clean_and_complete() {
    let directory = tempfile::tempdir().unwrap();
    let package = package_in(directory.path());
    let lintian = run(
        Command::new("lintian")
            .args(["--fail-on", "error,warning"])
            .arg(&package),
        PATIENCE,
    )
    .unwrap();
    assert!(lintian.status.success(), "{}", String::from_utf8_lossy(&lintian.stdout));

    let files = run_ok(Command::new("dpkg-deb").arg("--contents").arg(&package), PATIENCE).unwrap();
    let commands = holdfast::generate::commands().into_iter();
    let man_pages = commands.map(|(name, _)| format!("man/man1/{}.1.gz", name.replace(' ', "-")));
    let others = [
        "bash-completion/completions/holdfast",
        "bash-completion/completions/vip-agent",
        "zsh/vendor-completions/_holdfast",
        "fish/vendor_completions.d/holdfast.fish",
        "holdfast/docs/troubleshooting.md",
    ];
    for file in man_pages.chain(others.map(String::from)) {
        assert!(
            files.contains(&format!("./usr/share/{file}\n")),
            "{file} is missing:\n{files}"
        );
    }
    for file in [
        "/systemd/system/holdfast-backup.timer",
        "/systemd/system/holdfast-backup.service",
        "/usr/libexec/holdfast/holdfast-backup",
    ] {
        assert!(files.contains(&format!("{file}\n")), "{file} is missing:\n{files}");
    }
    assert!(!files.contains(".rs\n") && !files.contains("/tests/"), "{files}");
}

/// Returns the shell blocks of each numbered step of docs/install.md.
fn steps() -> BTreeMap<u32, Vec<String>> {
    let page = fs::read_to_string("../docs/install.md").unwrap();
    let step = |section: &str| {
        let number = section.split_once('.')?.0.parse().ok()?;
        let blocks = section.split("```sh\n").skip(1);
        Some((
            number,
            blocks
                .map(|rest| rest.split("```").next().unwrap().to_owned())
                .collect(),
        ))
    };
    page.split("\n## ").filter_map(step).collect()
}

#[track_caller]
fn sh(machine: &Machine, script: &str) -> String {
    let output = machine.try_run(&format!("set -e\n{script}")).unwrap();
    eprintln!("{}# {}\n{output}", machine.name(), script.trim_end());
    output
}

/// The test machines have no SSH server, so `scp -p FILES root@ADDRESS:DIRECTORY` is carried out with `cp -p`.
fn distribute(machines: &Machines, from: &Machine, line: &str) {
    let ["scp", "-p", files, target] = line.split_whitespace().collect::<Vec<_>>()[..] else {
        sh(from, line);
        return;
    };
    let (address, directory) = target.strip_prefix("root@").unwrap().split_once(':').unwrap();
    let to = &machines.all()[ADDRESSES.iter().position(|known| *known == address).unwrap()];
    let script = format!(
        "cp -p {}{files} {}{directory}",
        from.root().unwrap(),
        to.root().unwrap()
    );
    run_ok(Command::new("sh").args(["-c", &script]), PATIENCE).unwrap();
}

/// Waits until `observer` sees an active node other than `former` that answers for the VIP, and `standbys` ready standbys.
fn wait_active<'a>(machines: &'a Machines, observer: &Machine, former: &str, standbys: usize) -> &'a Machine {
    let name = wait_for("an active node with the VIP, and its standbys", PATIENCE, || {
        let status: serde_json::Value = serde_json::from_str(&observer.try_run("holdfast status --json")?)?;
        let nodes = status["nodes"].as_array().unwrap();
        let ready = nodes.iter().filter(|node| node["could_take_over"] == true).count();
        let holder = nodes
            .iter()
            .find(|node| node["name"] == status["active"] && node["vip"] == true);
        let name = holder.and_then(|node| node["name"].as_str());
        Ok(name
            .filter(|name| *name != former && ready >= standbys)
            .map(str::to_owned))
    });
    wait_for("the VIP to answer a ping", PATIENCE, || machines.ping_vip().map(Some)).unwrap();
    machines.get(&name.unwrap()).unwrap()
}

/// Step 1 is replaced by packaging the binaries under test. Step 2 does not apply: these containers have no store
/// volume and no firewall.
#[test]
fn the_installation_guide_leads_from_empty_servers_to_a_failover() {
    let steps = steps();
    let ([install], [init, transfer], [start, status], [switchover, crash, finish]) =
        (&steps[&3][..], &steps[&4][..], &steps[&5][..], &steps[&6][..])
    else {
        panic!("docs/install.md has commands that this test does not run: {steps:#?}");
    };
    let directory = tempfile::tempdir().unwrap();
    let package = package_in(directory.path());
    let mut machines = Machines::boot_empty(ADDRESSES, VIP).unwrap();

    for machine in machines.all() {
        // The machines cannot download recommended packages, and nobody answers apt's question.
        let offline = r#"APT::Install-Recommends "false"; APT::Get::Assume-Yes "true";"#;
        let root = machine.root().unwrap();
        fs::write(format!("{root}/etc/apt/apt.conf.d/offline"), offline).unwrap();
        fs::copy(&package, format!("{root}/tmp/holdfast.deb")).unwrap();
        sh(machine, install);
        assert_eq!(machine.unit_state("holdfast").unwrap(), "inactive");
    }
    let n1 = &machines.all()[0];
    sh(n1, init);
    transfer.lines().for_each(|line| distribute(&machines, n1, line));
    for machine in machines.all() {
        sh(machine, start);
    }
    let first = wait_active(&machines, n1, "nobody", 2);
    sh(n1, status);

    eprintln!("a member of the group holdfast can read the status, but cannot change anything");
    let member = "setpriv --reuid nobody --regid nogroup --groups holdfast holdfast";
    sh(n1, &format!("{member} status"));
    assert!(n1.try_run(&format!("{member} maintenance on")).is_err());

    eprintln!("installing the package again restarts nothing");
    let services = || ["holdfast", "vip-agent"].map(|unit| first.main_process(unit).unwrap());
    let before = services();
    sh(first, "dpkg --install /tmp/holdfast.deb");
    assert_eq!(services(), before);

    let output = sh(first, switchover);
    let second = wait_active(&machines, first, first.name(), 2);
    assert!(output.lines().last().unwrap().contains(second.name()), "{output}");
    assert_eq!(sh(second, "cat /srv/holdfast/test"), "hello");

    // The machine goes down during the command, so its exit code means nothing. The failover shows that it worked.
    let _ = second.try_run(crash);
    let third = wait_active(&machines, first, second.name(), 0);
    assert_eq!(sh(third, "cat /srv/holdfast/test"), "hello");
    let crashed = second.name().to_owned();
    machines.boot_again(&crashed).unwrap();
    let rejoined = machines.get(&crashed).unwrap();
    let active = wait_active(&machines, rejoined, &crashed, 2);
    sh(active, finish);

    eprintln!("removing the package stops the services and keeps the data");
    sh(rejoined, "apt remove holdfast && test -s /var/lib/holdfast/identity");
    assert_eq!(rejoined.unit_state("holdfast").unwrap(), "inactive");
    assert_eq!(rejoined.unit_state("vip-agent").unwrap(), "inactive");
}
