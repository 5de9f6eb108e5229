//! `holdfast config update` and `holdfast config timers` on a running site.

use super::ordinary::wait_ok;
use super::*;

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
