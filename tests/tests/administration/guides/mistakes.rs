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

    // With these timers, a restarted node needs eight seconds before it can take over.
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
    setup.kill_at("no answer from n3");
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
fn a_migration_can_be_repeated_and_says_how_to_go_back() {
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
    let output = refused(
        n2,
        &format!("{migrate} --yes"),
        "pcs property set maintenance-mode=true",
    );
    assert!(output.contains("var-lib-pbx.mount"));
    sh(
        n3,
        "systemctl stop pacemaker; cd /etc/systemd/system; rm var-lib-pbx.mount; ln -s pbx.service alias.service",
    );
    refused(n2, &migrate.replace("pbx.service", "alias"), "is a link");
    refused(n2, &migrate.replace("pbx.service", "typo"), "does not exist");

    let migrate = migrate + " --yes";
    refused(n2, &format!("{migrate} --stop true"), "still in use by sh");
    assert_eq!(n2.main_process("pbx").unwrap(), pbx);

    write(n2, "/root/broken", "");
    for moment in ["Making the final pass", "Configuring", "Restarting n3"] {
        Terminal::start(n2, &migrate, "").kill_at(moment);
    }
    sh(n2, "holdfast pbx start || true");
    let output = refused(n2, &migrate, "To go back");
    sh(
        n2,
        &format!(
            "cmp /var/lib/pbx/calls /var/lib/pbx.before-holdfast/calls; rm /root/broken; {migrate}; holdfast wait"
        ),
    );
    assert_eq!(active(&machines).name(), "n2");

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
    assert_eq!(sh(n2, "cat /var/lib/pbx/starts"), "n2");
    start_single_server(n2);
    wait_output(n2, "cat /var/lib/pbx/starts", "n2\nn2");
}

#[test]
fn a_migration_of_several_directories_can_be_repeated_and_undone() {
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
    write(n1, "/root/broken", "");
    for moment in ["Making the final pass", "Configuring"] {
        Terminal::start(n1, &migrate, "").kill_at(moment);
    }
    refused(n1, &migrate.replace("/etc/pbx", ""), "with the same directories");
    let output = refused(n1, &migrate, "To go back");
    sh(
        n1,
        &format!("rm /root/broken; {migrate}; holdfast wait; holdfast switchover n2"),
    );
    let files = "cat /etc/pbx/file /var/spool/pbx/file /var/lib/pbx/starts; ls /opt/empty/";
    assert_eq!(sh(n2, files), "settings\nmail\nn1\nn1\nn2");
    assert!(sh(n1, &migrate).contains("Nothing was changed"));
    sh(
        n1,
        output
            .lines()
            .find_map(|line| line.strip_prefix("  2. On this node: "))
            .unwrap(),
    );
    assert_eq!(sh(n1, files), "settings\nmail\nn1");
}
