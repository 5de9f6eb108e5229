//! Bad tokens, interruptions and failures leave a state from which the operator can continue or go back.

use super::*;

#[test]
fn bad_tokens_are_refused_and_a_bad_package_reaches_one_node() {
    let machines = Machines::boot_empty(ADDRESSES, VIP).unwrap();
    let [n1, n2, n3] = install(&machines);
    sh(n3, &format!("ip address add {VIP}/24 dev eth0"));
    refused(n1, "holdfast setup", "--node");
    refused(n1, &format!("{QUICK_SETUP} --vip {VIP}/24"), "is in use");
    refused(n1, &format!("{QUICK_SETUP} --mount /usr/share"), "is not empty");

    // With the timers of `--virtual-machines`, a restarted node needs eight seconds before it can take over.
    let setup = Terminal::start(n1, &format!("{QUICK_SETUP} --virtual-machines --expires 1s"), "");
    let expired = setup.joins();
    setup.finish(1);
    refused(n2, &expired[0], "has expired");
    let setup = Terminal::start(n1, QUICK_SETUP, "");
    let joins = setup.joins();
    refused(n2, &expired[0], "not from the running");
    refused(n2, &joins[1], "for the server with the address 10.0.0.133");
    refused(n2, &joins[0].to_lowercase(), "was changed");
    refused(n2, &format!("{} --mount /usr/share", joins[0]), "is not empty");
    sh(n2, &joins[0]);
    refused(n2, &joins[0], "has used its token");
    refused(n2, &format!("{} --into /root/other", joins[0]), "was used already");
    setup.lose_at("no answer from n3");
    let setup = Terminal::start(n1, "holdfast setup", "");
    let [join] = setup.joins().try_into().unwrap();
    sh(n3, &join);
    setup.finish(0);

    sh(n1, "holdfast status | grep '^n1 is active' || holdfast switchover n1");
    for machine in [n2, n3] {
        sh(machine, "mv /usr/bin/holdfast /root; cp /bin/false /usr/bin/holdfast");
    }
    sh(n1, "holdfast maintenance on");
    refused(n1, "holdfast cluster restart", "maintenance off");
    sh(n1, "holdfast maintenance off");
    refused(n1, "holdfast cluster restart --when-idle", "calls_command");
    let untouched = n3.main_process("holdfast").unwrap();
    for _ in 0..2 {
        refused(n1, "holdfast cluster restart --timeout 5s", "n2 does not answer");
    }
    assert_eq!(n3.main_process("holdfast").unwrap(), untouched);
    for machine in [n2, n3] {
        sh(machine, "install /root/holdfast /usr/bin");
    }
    assert_eq!(
        sh(n1, "holdfast cluster restart --all").matches("Restarting").count(),
        3
    );
}

#[test]
fn a_migration_is_refused_undone_or_completed_and_says_how_to_go_back() {
    let machines = Machines::boot_empty(ADDRESSES, VIP).unwrap();
    let [n1, n2, n3] = install(&machines);
    set_up(&machines, QUICK_SETUP, "");
    start_single_server(n2);
    let ([migrate, _], pbx) = (blocks("migrate", "Procedure"), n2.main_process("pbx").unwrap());
    refused(n1, &migrate, "missing or empty");
    sh(
        n3,
        "cp /bin/sleep /root/pacemakerd; systemd-run --unit pacemaker /root/pacemakerd 1000",
    );
    write(
        n3,
        "/etc/systemd/system/var-lib-pbx.mount",
        "[Mount]\nWhere=/var/lib/pbx\n",
    );
    let output = refused(n2, &migrate.replace(VIP, "10.0.0.13"), "not confirmed");
    assert!(output.contains("does not have 10.0.0.13 now"));
    let output = refused(n2, &format!("{migrate} --yes"), "crm_attribute --name maintenance-mode");
    assert!(output.contains("var-lib-pbx.mount"));
    sh(
        n3,
        "systemctl stop pacemaker; cd /etc/systemd/system; rm var-lib-pbx.mount; ln -s pbx.service alias.service",
    );
    refused(n2, &migrate.replace("pbx.service", "alias"), "is a link");
    refused(n2, &migrate.replace("pbx.service", "typo"), "does not exist");

    let migrate = migrate + " --yes";
    // One run reports all obstacles, and does not stop the PBX.
    sh(
        n2,
        "systemd-run --unit other sh -c 'exec sleep 1000 >>/var/lib/pbx/other'",
    );
    sh(
        n2,
        "useradd --system --uid 901 phones; chown phones /var/lib/pbx; holdfast maintenance on",
    );
    sh(n2, "systemd-run --unit panel -p Requires=pbx.service sleep 1000");
    sh(n3, "useradd --system --uid 902 phones");
    let output = refused(n2, &format!("{migrate} --dry-run"), "of other.service");
    assert!(output.contains("usermod --uid 901 phones") && output.contains("maintenance off"));
    assert!(output.contains("useradd --uid 901 phones") && output.contains("would stop panel.service"));
    sh(n2, "systemctl stop other panel; holdfast maintenance off");
    sh(n3, "usermod --uid 901 phones");
    sh(n1, "useradd --uid 901 phones");
    assert!(sh(n2, &format!("{migrate} --dry-run")).contains("Stopping the PBX. This interrupts calls."));
    refused(n2, &format!("{migrate} --stop true"), "still in use by sh");
    assert_eq!(n2.main_process("pbx").unwrap(), pbx);

    // A failure before the point of no return brings the old PBX back, and so does an abort.
    refused(
        n2,
        &format!("{migrate} --stop 'systemctl stop pbx; false'"),
        "was undone",
    );
    sh(n2, "systemctl is-active pbx; systemctl is-enabled pbx; holdfast wait");
    let slow = Terminal::start(n2, &format!("{migrate} --stop 'systemctl stop pbx; sleep 8'"), "");
    wait_output(n1, "holdfast status || true", "(Stopping the PBX)");
    refused(n1, "holdfast pbx start", "is unfinished");
    refused(n1, "holdfast cluster restart --dry-run", "one procedure");
    sh(n2, "holdfast procedure abort; systemctl is-active pbx; holdfast wait");
    slow.finish(1);

    // The daemon completes a migration whose command has died. `/root/broken` makes the PBX fail on every node at
    // first.
    for machine in [n1, n2, n3] {
        write(machine, "/root/broken", "");
    }
    Terminal::start(n2, &migrate, "").kill_at("Making the final pass");
    let output = refused(n2, &migrate, "To go back");
    wait_output(n1, "holdfast status || true", "[procedure-unfinished]");
    let copies = [n1, n2, n3].map(|machine| machine.try_run("cksum </var/lib/pbx/calls").unwrap_or_default());
    let original = sh(n2, "cksum </var/lib/pbx.before-holdfast/calls");
    assert!(copies.iter().any(|copy| copy.trim_end() == original), "{copies:?}");
    for machine in [n1, n2, n3] {
        sh(machine, "rm /root/broken");
    }
    sh(n2, "holdfast clear; holdfast wait");

    let step = |number: &str| {
        output
            .lines()
            .find_map(|line| line.strip_prefix(number)?.split_once(": "))
            .unwrap()
            .1
    };
    for machine in [n2, n1, n3] {
        sh(machine, step("  1."));
    }
    sh(n2, step("  2."));
    assert_eq!(sh(n2, "cat /var/lib/pbx/starts"), "n2\nn2\nn2");
    start_single_server(n2);
    wait_output(n2, "cat /var/lib/pbx/starts", "n2\nn2\nn2\nn2");
}

#[test]
fn a_migration_of_several_directories_is_completed_without_its_command_and_one_node() {
    let machines = Machines::boot_empty(ADDRESSES, VIP).unwrap();
    let [n1, n2, _] = install(&machines);
    set_up(&machines, QUICK_SETUP, "");
    start_single_server(n1);
    // The directories are a link to another volume, an empty directory, a plain one and a mount point.
    sh(
        n1,
        "mkdir -p /drbd/etc /opt/empty /var/spool/pbx; ln -s /drbd/etc /etc/pbx; mount -t tmpfs none /var/spool/pbx
        echo settings >/etc/pbx/file; echo mail >/var/spool/pbx/file",
    );
    sh(n2, "ln -s /drbd/etc /etc/pbx");
    let migrate =
        format!("holdfast migrate --service pbx --vip {VIP}/24 --yes /var/spool/pbx /var/lib/pbx /etc/pbx /opt/empty");
    refused(n1, &format!("{migrate} /var/spool"), "overlaps");
    refused(n1, &format!("{migrate} /var/typo"), "is not a directory");
    // The second server is stopped during the cut-over. It must be prepared for the PBX when it returns.
    let migration = Terminal::start(n1, &migrate, "");
    migration.wait("Setting the old data aside");
    sh(n2, "systemctl stop vip-agent holdfast");
    migration.kill_at("Configuring");
    wait_output(n1, "cat /var/lib/pbx/starts || true", "n1\nn1");
    wait_output(n1, "holdfast status || true", "[procedure-unfinished]");
    refused(n1, &migrate.replace("/etc/pbx", ""), "with the same directories");
    sh(n2, "systemctl start vip-agent holdfast");
    sh(n1, "holdfast wait --node n2; holdfast switchover n2; holdfast wait");
    let files = "cat /etc/pbx/file /var/spool/pbx/file /var/lib/pbx/starts; ls /opt/empty/";
    assert_eq!(sh(n2, files), "settings\nmail\nn1\nn1\nn2");
    assert!(sh(n1, &migrate).contains("Nothing was changed"));
}

#[test]
fn a_migration_that_release_0_2_0_has_left_is_refused() {
    let machines = Machines::boot_empty(ADDRESSES, VIP).unwrap();
    let [n1, ..] = install(&machines);
    set_up(&machines, QUICK_SETUP, "");
    start_single_server(n1);
    wait_output(n1, "cat /var/lib/pbx/calls", "0");
    sh(n1, "printf /var/lib/pbx >/etc/holdfast/migrating");
    let [migrate, _] = blocks("migrate", "Procedure");
    refused(n1, &format!("{migrate} --yes"), "Finish it with release 0.5.0");
    sh(n1, "systemctl is-active pbx; test ! -e /var/lib/pbx.before-holdfast");
}
