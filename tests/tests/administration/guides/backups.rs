//! The real timer finds a damaged repository, and the alarm's advice leads to a backup that restores.

use std::process::Command;

use holdfast_tests::process::run_ok;

use super::ordinary::wait_ok;
use super::*;

const STATUS: &str = r"holdfast status | tr -s '\n ' ' '";

fn mount_share(machine: &Machine) -> anyhow::Result<()> {
    let script = "mkdir -p ../nas root/mnt/nas; mount --bind ../nas root/mnt/nas; systemctl --root root disable asterisk mariadb";
    run_ok(
        Command::new("sh")
            .args(["-ec", script])
            .current_dir(machine.directory()),
        PATIENCE,
    )
    .map(drop)
}

#[test]
fn the_timer_reports_a_damaged_repository_and_its_advice_leads_to_a_restore() {
    if skips_without_asterisk() {
        return;
    }
    let machines = Machines::boot_equipped(ADDRESSES, VIP, mount_share).unwrap();
    let [n1, ..] = install(&machines);
    set_up(&machines, QUICK_SETUP, "");
    start_single_server(n1);
    write(
        n1,
        "/root/units.toml",
        "[[unit]]\nname = 'pbx'\nsystemd = 'pbx.service'\nbinds = ['/var/lib/pbx']\n",
    );
    sh(
        n1,
        &format!(
            "head -c 3M /dev/urandom | tee /root/table >/var/lib/pbx/table; holdfast migrate --units /root/units.toml --vip {VIP}/24 --yes"
        ),
    );
    sh(n1, "holdfast backup setup /mnt/nas/old --every 1d");
    sh(n1, "holdfast backup confirm-password </etc/holdfast/backup.password");
    wait_output(n1, STATUS, "last verified");

    // The last check was that of yesterday's backup. n1 made it, so its timer does not skip the next one.
    sh(
        n1,
        "holdfast backup run -- --time \"$(date -d yesterday '+%F %T')\"; rm $(ls -S /mnt/nas/old/data/*/* | head -1)",
    );
    for machine in machines.all() {
        write(
            machine,
            "/etc/systemd/system/holdfast-backup.timer.d/test.conf",
            "[Timer]\nOnCalendar=*:*:0/30\n",
        );
        sh(
            machine,
            "systemctl daemon-reload; systemctl restart holdfast-backup.timer",
        );
    }
    let alarm = wait_output(n1, STATUS, "[backup-check-failed]");
    wait_output(n1, "holdfast backup list | sed -n '4s/.*/another/p'", "another");
    assert!(sh(n1, STATUS).contains("[backup-check-failed]"));

    let advised = Vec::from_iter(alarm.split('`').filter(|it| it.starts_with("holdfast backup")));
    refused(n1, advised[0], "may not restore");
    sh(n1, &advised[1].replace("NEW_REPOSITORY", "/mnt/nas/new"));
    sh(n1, "grep 02:30 /etc/systemd/system/holdfast-backup.timer.d/setup.conf");
    wait_ok(n1);
    sh(
        n1,
        "echo lost >/var/lib/pbx/table; holdfast backup restore --yes; cmp /root/table /var/lib/pbx/table",
    );
}
