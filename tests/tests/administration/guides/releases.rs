//! Follows the steps of docs/releases.md during calls: the upgrade of a site of the latest release, and its downgrade.

use std::path::PathBuf;
use std::sync::Arc;

use holdfast_tests::clock::{now, pause};
use holdfast_tests::phones::{Account, Call, Network, Phone};

use super::ordinary::wait_ok;
use super::*;
use crate::administration::package::package_in;
use crate::common::skip::skip;

#[track_caller]
fn written(command: &str) -> &str {
    written_in("releases", command)
}

/// Returns the package of the release that `make soak STEPS=upgrade` has built, or reports a skip.
fn earlier_package() -> Option<PathBuf> {
    let directory = std::env::var_os("HOLDFAST_UPGRADE_FROM").map(PathBuf::from);
    if directory.is_none() {
        skip("this test needs an earlier release (`make soak STEPS=upgrade`)");
    }
    Some(directory?.join("holdfast.deb"))
}

fn install_present_package(machines: &Machines) {
    let directory = tempfile::tempdir().unwrap();
    let package = package_in(directory.path());
    for machine in machines.all() {
        sh(machine, "mv /tmp/holdfast.deb /tmp/older-holdfast.deb");
        fs::copy(&package, machine.root().unwrap() + "/tmp/holdfast.deb").unwrap();
        sh(machine, written("apt install /tmp/holdfast.deb"));
    }
}

fn restart_cluster(machines: &Machines) {
    sh(&machines.all()[0], written("holdfast cluster restart"));
}

fn update_profile(machines: &Machines) {
    let command = written("holdfast config update");
    sh(active(machines), &format!("echo yes | {command}"));
    assert!(sh(active(machines), command).contains("There is nothing to take"));
}

/// The new checks must find nothing on a site that was healthy.
fn finish_upgrade(machines: &Machines) {
    let node = active(machines);
    sh(node, written("holdfast backup expect never"));
    sh(node, written("holdfast alerts decline"));
    pause(Duration::from_secs(180));
    sh(node, written("holdfast status"));
    assert!(sh(node, "holdfast drill --yes").contains("The drill passed"));
}

fn downgrade(machines: &Machines) {
    let [commands] = blocks("releases", "Downgrade");
    let last = active(machines);
    sh(
        last,
        "sed -i '/^user = /d' /etc/holdfast/holdfast.toml; holdfast config apply",
    );
    let standbys = machines.all().iter().filter(|it| it.name() != last.name());
    for machine in standbys.chain([last]) {
        // Nobody answers apt's question.
        write(
            machine,
            "/etc/apt/apt.conf.d/downgrade",
            r#"APT::Get::allow-downgrades "true";"#,
        );
        sh(machine, &commands.replace("NODE", machine.name()));
    }
    update_profile(machines);
    wait_ok(active(machines));
    let status = sh(active(machines), "holdfast status --json");
    assert!(!status.contains(&format!("{} (", env!("CARGO_PKG_VERSION"))));
}

fn phones(machines: &Machines, passwords: [&str; 2]) -> (Network, [Arc<Phone>; 2]) {
    let network = Network::new(machines.switch_netns(), [10, 0, 0, 254].into(), VIP.parse().unwrap());
    let phones = [("101", passwords[0]), ("102", passwords[1])].map(|(name, password)| {
        let (name, password) = (name.into(), password.into());
        network.register(Account { name, password }).unwrap()
    });
    (network, phones)
}

#[test]
fn an_asterisk_site_of_an_earlier_release_is_upgraded_and_downgraded() {
    let Some(package) = earlier_package() else { return };
    if skips_without_asterisk() {
        return;
    }
    let machines = &Machines::boot_with_asterisk(ADDRESSES, VIP).unwrap();
    let [n1, n2, _] = install_package(machines, &package);
    let [setup, migrate] = blocks("asterisk", "Set up");
    set_up(machines, &format!("{setup} --log-mib 256 --virtual-machines"), "");
    for server in [n1, n2] {
        write(server, "/etc/odbc.ini", asterisk::ODBC);
        // The package recommends `attr`, which the machines cannot download.
        fs::copy("/usr/bin/setfattr", server.root().unwrap() + "/usr/bin/setfattr").unwrap();
    }
    let site = include_str!("asterisk-site.sh");
    sh(n1, &format!("ip address add {VIP}/24 dev eth0\n{site}"));
    sh(n1, &format!("{migrate} --yes"));
    sh(
        n1,
        "sed -i 's/^stop_timeout_ms = 60000/stop_timeout_ms = 77000/' /etc/holdfast/holdfast.toml; holdfast config apply",
    );
    let (network, [one, two]) = phones(machines, ["secret"; 2]);
    let dial = || [asterisk::call(&network, &one, "102", &two)];
    let run = |script: &str| drop(sh(active(machines), script));

    let calls = dial();
    freeswitch::survive(&calls, "installation", || install_present_package(machines));
    restart_cluster(machines);
    wait_phone(machines);
    let calls = dial();
    freeswitch::survive(&calls, "update", || {
        update_profile(machines);
        run(written(
            "setfattr -n holdfast.class -v database /var/lib/asterisk/astdb.sqlite3",
        ));
        run(&format!("echo yes | {}", written("holdfast config keep-calls on")));
    });
    calls.into_iter().for_each(|[caller, _]| caller.hang_up().unwrap());
    sh(
        n2,
        "grep 77000 /etc/holdfast/holdfast.toml; systemctl cat asterisk | grep locks.sh; /etc/holdfast/asterisk/locks.sh check",
    );
    let calls = dial();
    freeswitch::survive(&calls, "drill", || finish_upgrade(machines));

    run(written("holdfast config keep-calls off"));
    wait_output(
        active(machines),
        "asterisk -rx 'core show channels count'",
        "0 active channels",
    );
    let _interrupted = dial();
    downgrade(machines);
    wait_phone(machines);
    freeswitch::survive(&dial(), "last call", || run("grep 77000 /etc/holdfast/holdfast.toml"));
}

#[test]
fn a_kamailio_site_of_an_earlier_release_is_upgraded_and_downgraded() {
    let Some(package) = earlier_package() else { return };
    let machines = &Machines::boot_with_pbx(ADDRESSES, VIP).unwrap();
    install_package(machines, &package);
    let [_, setup, add_subscribers] = blocks("kamailio", "Setup");
    set_up(machines, &format!("{setup} --no-drill"), "");
    sh(active(machines), &add_subscribers);
    sh(
        active(machines),
        "sed -i s/RTP_PORT_MAX=39999/RTP_PORT_MAX=39555/ /etc/holdfast/kamailio/settings.sh; holdfast pbx sync --yes",
    );
    let (network, [one, two]) = phones(machines, ["first-password", "second-password"]);
    let dial = || Call::dial(&network, &one, &two, PATIENCE).unwrap();
    let call = dial();
    let survive = |name: &str, step: fn(&Machines)| {
        let began = now();
        step(machines);
        let ended = now();
        wait_for(name, PATIENCE, || Ok(call.has_audio_since(ended).then_some(()))).unwrap();
        eprintln!("silence in the {name}: {:.1?}", call.longest_silence(began, now()));
    };

    survive("installation", install_present_package);
    survive("restart", restart_cluster);
    survive("update", update_profile);
    for machine in machines.all() {
        sh(
            machine,
            "cd /etc/holdfast/kamailio; grep 39555 settings.sh; grep RECORD_CALLS=on settings.sh
            cmp postgresql.sh /usr/share/holdfast/deploy/profiles/kamailio/postgresql.sh",
        );
    }
    survive("drill", finish_upgrade);
    survive("downgrade", downgrade);
    survive("last drill", |machines| {
        sh(active(machines), "holdfast drill --yes");
    });
    dial();
}
