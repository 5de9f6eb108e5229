//! `holdfast config update` and `holdfast config timers` on a running site.

use std::path::PathBuf;

use super::ordinary::wait_ok;
use super::*;
use crate::common::skip::skip;

const NEEDS_RELEASE: &str = "this test needs an earlier release (`make soak STEPS=upgrade`)";

const PROFILE: &str = r#"
mkdir /root/office; cd /root/office
printf 'name = "office"\nfiles = ["probe"]\n' >profile.toml
printf '#!/bin/sh\n# Greeting\n\n\n\ntest -e /var/lib/pbx/starts\n' >probe
cat >units.toml <<'END'
[[unit]]
name = "pbx"
systemd = "pbx.service"
binds = ["/var/lib/pbx"]
health_command = ["/etc/holdfast/office/probe"]
health_every_ms = 1000
restarts = 2
compare = ["/etc/holdfast/office"]
END"#;

const OWN_EDITS: &str = "
sed -i 's/Greeting/Ours/' /etc/holdfast/office/probe; holdfast pbx sync --yes
sed -i 's/^restarts = 2/restarts = 5/' /etc/holdfast/holdfast.toml; holdfast config apply";

const NEW_VERSION: &str = "
cd /root/office
sed -i 's/test -e/test -s/' probe
sed -i 's/^restarts = 2/restarts = 3/; s/^health_every_ms = 1000/health_every_ms = 2000/' units.toml";

#[test]
fn a_site_follows_its_profile_and_keeps_its_own_edits() {
    let machines = Machines::boot_empty(ADDRESSES, VIP).unwrap();
    let [n1, n2, n3] = install(&machines);
    start_single_server(n1);
    set_up(
        &machines,
        &format!("{QUICK_SETUP} --phones-use {VIP} --no-vip --no-drill"),
        "10.0.0.131\n",
    );
    sh(n1, PROFILE);
    let migrate = format!("holdfast migrate --profile /root/office --vip {VIP}/24");

    // A dry run and `--yes` both refuse a probe that the running PBX does not pass.
    sh(n1, "sed -i s/starts/absent/ /root/office/probe");
    for option in ["--dry-run", "--yes"] {
        refused(
            n1,
            &format!("{migrate} {option}"),
            "check the probe's address, port or script",
        );
    }
    sh(
        n1,
        "sed -i s/absent/starts/ /root/office/probe; printf '[classes]\n\"var/lib/pbx\" = \"logs\"\n' >>/root/office/profile.toml",
    );

    // The classes need no restart.
    let daemons = || [n1, n2, n3].map(|node| sh(node, "systemctl show --property=MainPID holdfast"));
    let before = daemons();
    let migrated = sh(n1, &format!("{migrate} --yes"));
    assert!(migrated.contains("No alerts are sent.") && migrated.contains("No backups are made."));
    assert_eq!(daemons(), before);
    assert!(sh(n1, "holdfast classes show /srv/holdfast/var/lib/pbx").contains("logs"));
    assert!(sh(n1, "holdfast doctor || true").contains("No backups are made."));

    sh(n1, OWN_EDITS);
    assert!(sh(n1, "holdfast config update").contains("There is nothing to take"));
    sh(n1, NEW_VERSION);
    refused(n2, "holdfast config update", "Run the command on the active node");
    refused(n1, "holdfast config update --yes </dev/null", "--prefer");
    // An edit that only a standby has is not overwritten.
    sh(n3, "echo '# Only here' >>/etc/holdfast/office/probe");
    refused(
        n1,
        "holdfast config update --yes --prefer profile",
        "has an edit that the active node lacks",
    );
    sh(n3, "sed -i '$d' /etc/holdfast/office/probe");
    let starts = sh(n1, "cat /var/lib/pbx/starts");
    let updated = sh(n1, "printf 'n\\ny\\n' | holdfast config update");
    assert!(updated.contains("The PBX will not restart."));
    assert_eq!(sh(n1, "cat /var/lib/pbx/starts"), starts);
    for node in [n1, n2, n3] {
        sh(
            node,
            "cd /etc/holdfast; grep Ours office/probe; grep 'test -s' office/probe
            grep 'restarts = 5' holdfast.toml; grep 'health_every_ms = 2000' holdfast.toml
            grep -r 'test -e' replaced/*/etc/holdfast/office",
        );
    }

    // A probe that the running PBX fails would restart it.
    sh(n1, "echo false >>/root/office/probe");
    refused(n1, "holdfast config update --yes", "but not the new ones");
    // A new unit does not excuse the others from that, and neither does a /tmp that runs no programs.
    sh(
        n1,
        "cd /root/office; cp units.toml units.one; mount --types tmpfs --options noexec tmpfs /tmp
        printf '[[unit]]\nname = \"extra\"\nstart = [\"/bin/sleep\", \"infinity\"]\n' >>units.toml",
    );
    refused(n1, "holdfast config update --yes", "but not the new ones");
    sh(
        n1,
        "cd /root/office; mv units.one units.toml; sed -i '$d' probe; umount /tmp",
    );

    // A configuration that the nodes refuse leaves the scripts as they were.
    sh(
        n1,
        "cd /root/office; echo true >>probe; cp units.toml units.good; echo 'calls_command = [\"/absent\"]' >>units.toml",
    );
    refused(n1, "holdfast config update --yes", "the update is not complete");
    sh(n2, "! grep -x true /etc/holdfast/office/probe");

    // A new directory is imported, and a node gets the script that it has missed.
    sh(n2, "rm /etc/holdfast/office/probe");
    sh(
        n1,
        "cd /root/office; sed 's|^binds = .|&\"/srv/faxes\", |' units.good >units.toml
        mkdir /srv/faxes; echo one >/srv/faxes/fax",
    );
    assert!(sh(n1, "holdfast config update --yes").contains("The PBX will restart"));
    wait_ok(n1);

    // A package with another version of a built-in profile is only mentioned.
    sh(
        n1,
        r#"sed -i 's/"built_in": {}/"built_in": {"asterisk": "0"}/' /etc/holdfast/profile.json"#,
    );
    let status = wait_output(n1, "holdfast status", "[profile-changed]");
    assert!(status.starts_with("OK"), "{status}");

    // The timers stay as they are if the restart could not follow.
    sh(n1, "holdfast maintenance on");
    refused(n1, "holdfast config timers 3s --yes", "maintenance is on");
    sh(n1, "holdfast maintenance off");
    wait_ok(n1);
    sh(n1, "holdfast config timers 3s --yes");
    assert!(sh(n2, "holdfast config timers; holdfast config diff").contains("silent for 3s"));
    sh(active(&machines), "grep one /srv/faxes/fax");
}

/// Returns the programs of the release that `make soak STEPS=upgrade` has built.
fn earlier_release() -> Option<PathBuf> {
    std::env::var_os("HOLDFAST_UPGRADE_FROM").map(PathBuf::from)
}

fn install_earlier<'a>(machines: &'a Machines, programs: &std::path::Path) -> &'a [Machine; 3] {
    let all = install(machines);
    for machine in all {
        for name in ["holdfast", "vip-agent"] {
            fs::copy(
                programs.join(name),
                format!("{}/usr/bin/{name}", machine.root().unwrap()),
            )
            .unwrap();
        }
    }
    all
}

/// Upgrades the package, and takes every difference that has no line of the site's with `own_word`.
fn upgrade_and_update(machines: &Machines, own_word: &str) {
    for machine in machines.all() {
        // A site that was set up before 0.5.0 has no record of its profile.
        sh(
            machine,
            "dpkg --install /tmp/holdfast.deb; rm -f /etc/holdfast/profile.json",
        );
    }
    sh(&machines.all()[0], "holdfast cluster restart");
    let node = active(machines);
    let preview = sh(node, "holdfast config update --dry-run");
    let mut questions: Vec<&str> = preview.split("You will be asked").collect();
    questions.pop();
    let answer = |question: &str| if question.contains(own_word) { "n\n" } else { "y\n" };
    let answers: String = questions.into_iter().map(answer).collect();
    assert_eq!(answers.matches('n').count(), 1);
    Terminal::start(node, "holdfast config update --yes", &answers).finish(0);
    assert!(sh(node, "holdfast config update").contains("There is nothing to take"));
    wait_ok(node);
    assert!(sh(node, "holdfast drill --yes").contains("The drill passed"));
}

#[test]
fn an_asterisk_site_of_an_earlier_release_gets_the_present_profile() {
    let Some(programs) = earlier_release() else {
        return skip(NEEDS_RELEASE);
    };
    if skips_without_asterisk() {
        return;
    }
    let machines = Machines::boot_with_asterisk(ADDRESSES, VIP).unwrap();
    let [n1, n2, _] = install_earlier(&machines, &programs);
    let [setup, migrate] = blocks("asterisk", "Set up");
    set_up(&machines, &format!("{setup} --log-mib 256 --virtual-machines"), "");
    for server in [n1, n2] {
        write(server, "/etc/odbc.ini", asterisk::ODBC);
    }
    let site = include_str!("asterisk-site.sh");
    sh(n1, &format!("ip address add {VIP}/24 dev eth0\n{site}"));
    let began = holdfast_tests::clock::now();
    sh(n1, &format!("{migrate} --yes"));
    eprintln!("The earlier release's migration took {:?}.", began.elapsed());
    sh(
        n1,
        "sed -i 's/^stop_timeout_ms = 60000/stop_timeout_ms = 77000/' /etc/holdfast/holdfast.toml; holdfast config apply",
    );
    upgrade_and_update(&machines, "77000");
    sh(
        n2,
        "grep 77000 /etc/holdfast/holdfast.toml; systemctl cat asterisk | grep locks.sh; /etc/holdfast/asterisk/locks.sh check",
    );
    wait_phone(&machines);
}

#[test]
fn a_kamailio_site_of_an_earlier_release_gets_the_present_profile() {
    let Some(programs) = earlier_release() else {
        return skip(NEEDS_RELEASE);
    };
    let machines = Machines::boot_with_pbx(ADDRESSES, VIP).unwrap();
    install_earlier(&machines, &programs);
    let [_, setup, _] = blocks("kamailio", "Setup");
    set_up(&machines, &format!("{setup} --no-drill"), "");
    sh(
        active(&machines),
        "sed -i s/RTP_PORT_MAX=39999/RTP_PORT_MAX=35555/ /etc/holdfast/kamailio/settings.sh; holdfast pbx sync --yes",
    );
    upgrade_and_update(&machines, "35555");
    for machine in machines.all() {
        sh(
            machine,
            "cd /etc/holdfast/kamailio; grep 35555 settings.sh; grep RECORD_CALLS=on settings.sh; cmp postgresql.sh /usr/share/holdfast/deploy/profiles/kamailio/postgresql.sh",
        );
    }
    wait_phone(&machines);
}
