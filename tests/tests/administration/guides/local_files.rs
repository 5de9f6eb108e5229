//! Status says what is not replicated, and the commands of docs/upgrades.md settle it.

use super::ordinary::wait_ok;
use super::*;

const UNITS: &str = r#"
[[unit]]
name = "pbx"
systemd = "pbx.service"
binds = ["/etc/pbx", "/var/lib/pbx"]
keep_local = ["/var/lib/pbx/manual"]
"#;
const PREPARE: &str =
    "mkdir -p /srv/faxes /etc/pbx /var/lib/pbx/manual; hostname >/var/lib/pbx/manual/version; echo old >/etc/pbx/plan
sed -i 's|exec 3>>calls|& 4>>/srv/faxes/queue|' /etc/systemd/system/pbx.service; systemctl daemon-reload";
const STATUS: &str = r"holdfast status | tr -s '\n ' ' '";

#[test]
fn what_is_not_replicated_is_reported_until_it_is_taken_in() {
    let machines = Machines::boot_empty(ADDRESSES, VIP).unwrap();
    let [n1, n2, _] = install(&machines);
    for machine in machines.all() {
        sh(machine, PREPARE);
    }
    set_up(&machines, QUICK_SETUP, "");
    start_single_server(n1);
    write(n1, "/root/units.toml", UNITS);
    let migrated = sh(
        n1,
        &format!("holdfast migrate --units /root/units.toml --vip {VIP}/24 --yes"),
    );
    assert!(migrated.contains("/srv/faxes/queue (sh)"));
    wait_output(n1, STATUS, "not replicated, such as /srv/faxes/queue");
    let [add] = blocks("upgrades", "Data that is not replicated");
    sh(
        n1,
        &format!("echo fax >/srv/faxes/1; {add} --yes; {add} | grep 'Nothing was changed'"),
    );
    wait_ok(n1);

    sh(
        n2,
        "echo new >/etc/pbx/plan; mkdir -m 700 /etc/pbx/keys; head -c 3M /dev/urandom >/etc/pbx/keys/a; ln -s a /etc/pbx/keys/b; touch /etc/pbx/note",
    );
    wait_output(n1, STATUS, "the changes to 4 local files");
    wait_output(n1, STATUS, "[local-files-changed]");
    assert!(sh(n2, "holdfast pbx local").contains("  -old\n  +new"));
    refused(n2, "holdfast pbx local --copy --yes", "not active");
    sh(n1, "echo other >/etc/pbx/plan; sync /etc/pbx/plan; sleep 1");
    refused(
        n1,
        "holdfast pbx local --copy --yes",
        "would undo other changes to /etc/pbx/plan",
    );
    sh(
        n1,
        "holdfast pbx local --dismiss --yes /etc/pbx/note; holdfast pbx local --copy --force --yes",
    );
    let describe = "cd /etc/pbx; cksum plan keys/*; stat -c '%a %N' plan keys keys/*";
    assert_eq!(sh(n1, describe), sh(n2, describe));
    sh(
        n1,
        "test ! -e /etc/pbx/note; grep other /etc/holdfast/replaced/*/etc/pbx/plan",
    );
    wait_ok(n1);

    sh(
        n1,
        "systemd-run --unit uploader -p ProtectSystem=strict -p ReadWritePaths=/etc/pbx/keys sleep 1h",
    );
    sh(
        n2,
        "systemd-run --unit editor --working-directory /etc/pbx sh -c 'trap \"echo x >late\" TERM; sleep 1h'; holdfast switchover n2",
    );
    sh(
        n2,
        "grep fax /srv/faxes/1; grep n2 /var/lib/pbx/manual/version; grep n1 /srv/holdfast/var/lib/pbx/manual/version",
    );
    sh(n2, "install -m 600 /dev/null /etc/pbx/late");
    wait_output(n2, STATUS, "of editor.service) uses the local /etc/pbx");
    wait_output(n2, STATUS, "! [stale-directory-in-use] n2");
    sh(
        n2,
        "systemctl stop editor; holdfast pbx local --copy --force --yes; stat -c %a.%s /etc/pbx/late | grep -x 600.2",
    );
    wait_ok(n2);
    sh(n1, "holdfast switchover n1; grep n1 /var/lib/pbx/manual/version");
    wait_output(n1, STATUS, "of uploader.service) uses a mount at /etc/pbx");
    sh(n1, "systemctl stop uploader; echo updated >/var/lib/pbx/manual/version");
    wait_ok(n1);
    sh(
        n1,
        "holdfast leave --yes; grep updated /var/lib/pbx/manual/version; grep fax /srv/faxes/1",
    );
}
