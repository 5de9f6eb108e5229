//! `--profile`, with the real Kamailio.

use holdfast_tests::phones::{Account, Call, Network};

use super::*;

#[test]
fn setup_starts_kamailio() {
    let machines = Machines::boot_with_pbx(ADDRESSES, VIP).unwrap();
    install(&machines);
    let [_, setup, add_subscribers] = blocks("kamailio", "Setup");
    assert!(set_up(&machines, &setup, "yes\n").contains("The drill passed"));
    sh(
        active(&machines),
        &format!("{add_subscribers}\nholdfast wait; holdfast status"),
    );
    let node = active(&machines);
    let standby = machines.all().iter().find(|it| it.name() != node.name()).unwrap();
    stock_updates::raise_nothing(node, standby, "kamailio rtpengine-daemon redis-server");
    an_upgrade_of_postgresql_keeps_the_subscribers(active(&machines));
    calls_work_as_soon_as_rtpengine_answers_again(&machines);
    kamailio_is_restarted_if_it_stands_still_but_not_if_it_waits(active(&machines));
    postgresql_is_promoted_only_after_a_long_log(active(&machines));
    a_standby_needs_the_same_programs(&machines);
}

/// A promotion begins a new timeline, for which PostgreSQL copies a whole segment of its log.
fn postgresql_is_promoted_only_after_a_long_log(node: &Machine) {
    let psql = "cd /; runuser -u postgres -- psql --host=@holdfast-kamailio --quiet --tuples-only --no-align";
    let timeline = format!("{psql} -c 'SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)'");
    // No checkpoint may shorten the log.
    sh(
        node,
        &format!("{psql} -c 'ALTER SYSTEM SET max_wal_size = 1024' -c 'SELECT pg_reload_conf()'"),
    );
    for (segments, is_promoted) in [(0, false), (2, true)] {
        let before = sh(node, &format!("holdfast clear >/dev/null; {timeline}"));
        let fill = " -c 'SELECT pg_switch_wal(), pg_sleep(0.1)' -c 'CREATE TABLE t ()' -c 'DROP TABLE t'";
        sh(node, &format!("{psql} -c CHECKPOINT{}", fill.repeat(segments)));
        sh(node, "pkill -KILL --exact postgres");
        let after = wait_output(node, &timeline, "0000");
        assert_eq!(after.trim() != before.trim(), is_promoted, "{segments} segments");
        sh(node, "holdfast wait");
    }
    sh(node, "holdfast clear");
}

fn kamailio_is_restarted_if_it_stands_still_but_not_if_it_waits(node: &Machine) {
    let oldest = "pgrep --oldest --exact kamailio";
    let before = sh(node, &format!("holdfast wait >/dev/null; sleep 10; {oldest}"));
    // The four UDP workers take no request, as when they wait for a lock in PostgreSQL.
    let workers = "$(pgrep --exact kamailio | sed -n 2,5p)";
    sh(
        node,
        &format!("kill -STOP {workers}; sleep 8; kill -CONT {workers}; holdfast wait"),
    );
    assert_eq!(sh(node, oldest), before);
    sh(node, "pkill -STOP --exact kamailio");
    wait_output(node, "holdfast events", "use no processor time");
    wait_output(node, "holdfast events", "unit-restarted");
    sh(node, "holdfast wait; holdfast clear");
}

/// A copy of the installed version stands in for a newer one. The next step registers the subscribers.
fn an_upgrade_of_postgresql_keeps_the_subscribers(node: &Machine) {
    let [commands] = blocks("kamailio", "Upgrade PostgreSQL");
    let script = "HOLDFAST_MOUNT=/var/lib/pbx /etc/holdfast/kamailio/postgresql.sh";
    let (upgrade, start) = (format!("{script} upgrade"), format!("{script} start"));
    refused(node, &upgrade, "no newer PostgreSQL");
    sh(node, "cd /usr/lib/postgresql; cp --archive * 99");
    refused(node, &upgrade, "holdfast pbx stop");
    sh(node, "holdfast maintenance on; pkill -STOP --exact postgres");
    refused(node, &upgrade, "holdfast pbx stop");
    sh(node, "pkill -CONT --exact postgres; holdfast maintenance off");

    // A conversion that fails puts the old data back.
    sh(
        node,
        "holdfast pbx stop; cd /usr/lib/postgresql/99/bin; mv psql psql.away",
    );
    refused(node, &upgrade, "the data is unchanged");
    sh(node, "cd /usr/lib/postgresql/99/bin; mv psql.away psql");

    // After one that was killed, no empty database is created.
    sh(node, "cd /var/lib/pbx/postgresql; mv data data.old");
    refused(node, &start, "rename /var/lib/pbx/postgresql/data.old");
    sh(node, "cd /var/lib/pbx/postgresql; mv data.old data; holdfast pbx start");

    assert!(sh(node, &commands).contains("is kept in /var/lib/pbx/postgresql/data.old"));
    sh(node, "rm --recursive /usr/lib/postgresql/99; holdfast wait");
}

fn a_standby_needs_the_same_programs(machines: &Machines) {
    let node = active(machines);
    let standby = machines.all().iter().find(|it| it.name() != node.name()).unwrap();
    let (status, version) = ("holdfast status || true", sh(standby, "ls /usr/lib/postgresql"));
    sh(standby, &format!("cd /usr/lib/postgresql; mv {version} 99"));
    wait_output(node, status, "[version-differs]");
    refused(node, "holdfast pbx accept 99", "can be accepted");
    // An upgrade of the distribution keeps the old version beside the new one.
    sh(
        standby,
        &format!("cd /usr/lib/postgresql; cp --archive 99/. {version}; holdfast wait"),
    );
    sh(standby, "echo >>/usr/bin/rtpengine");
    wait_output(node, status, "[software-differs]");
}

fn calls_work_as_soon_as_rtpengine_answers_again(machines: &Machines) {
    let network = Network::new(machines.switch_netns(), [10, 0, 0, 254].into(), VIP.parse().unwrap());
    let [caller, callee] = [("101", "first-password"), ("102", "second-password")].map(|(name, password)| {
        let (name, password) = (name.into(), password.into());
        network.register(Account { name, password }).unwrap()
    });
    let (node, dial) = (active(machines), || Call::dial(&network, &caller, &callee, PATIENCE));
    sh(node, "holdfast maintenance on; pkill -STOP --exact rtpengine");
    assert!(dial().is_err());
    sh(node, "pkill -CONT --exact rtpengine; sleep 3");
    dial().unwrap();
    sh(node, "holdfast maintenance off");
}

#[test]
fn a_volume_is_migrated_with_the_files_and_classes_of_the_kamailio_profile() {
    let machines = Machines::boot_with_pbx(ADDRESSES, VIP).unwrap();
    let [n1, ..] = install(&machines);
    set_up(&machines, &format!("{QUICK_SETUP} --vip {VIP}/24"), "");
    sh(
        n1,
        "echo 'none /var/lib/pbx tmpfs mode=755' >/etc/fstab; mkdir -p /var/lib/pbx/hidden; mount /var/lib/pbx
        install -d -o redis -g redis /var/lib/pbx/redis; systemctl start pbx",
    );
    let migrate = "holdfast migrate /var/lib/pbx --profile kamailio";
    refused(n1, &format!("{migrate} --yes --stop true"), "/etc/fstab");
    write(n1, "/etc/fstab", "");
    refused(n1, &format!("{migrate} --yes"), "--stop");
    // The stand-in fails the profile's probes, which only an answer to the question accepts.
    sh(n1, &format!("echo yes | {migrate} --stop 'systemctl stop pbx'"));
    sh(
        n1,
        "cd /var/lib; cmp pbx/calls pbx.before-holdfast/calls; test -d pbx.before-holdfast-hidden/hidden",
    );
    let mut class = [0; 8];
    rustix::fs::getxattr(
        n1.root().unwrap() + "/var/lib/pbx/redis",
        "holdfast.class",
        &mut class[..],
    )
    .unwrap();
    assert_eq!(&class, b"database");
    sh(n1, "holdfast drill --yes");
}
