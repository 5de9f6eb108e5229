//! A standby gets the local files that the PBX uses, or status names them before a move. No profile knows this PBX.

use super::ordinary::wait_ok;
use super::*;

const STATUS: &str = r"holdfast status | tr -s '\n ' ' '";

/// The PBX runs each script that appears in its data directory, as a call would.
const SCRIPTED_PBX: &str = "
[Service]
EnvironmentFile=/etc/default/pbx
ExecStart=/bin/sh -c 'cd /var/lib/pbx; exec 3</opt/start/held; sh /opt/start/script; \
    while sleep 0.1; do [ ! -e call ] || { sh call; rm call; }; done'
[Install]
WantedBy=multi-user.target
";
const UNITS: &str = "[[unit]]\nname = 'pbx'\nsystemd = 'pbx.service'\nbinds = ['/var/lib/pbx']\n";

const SITE: &str = r"
mkdir -p /opt/start /opt/keys/1 /opt/music /srv/scratch /var/log/pbx /var/tmp/pbx
touch /etc/default/pbx; echo held >/opt/start/held; echo one >/opt/keys/1/key; touch /opt/music/a /opt/music/b
chown nobody /opt/keys/1/key /srv/scratch; chmod 600 /opt/keys/1/key; ln -s 1 /opt/keys/live
echo 'cd /var/tmp/pbx; cat /opt/keys/live/key /etc/machine-id; ls /opt/music; echo started >>/var/log/pbx/full
      rm $(mktemp -p /srv/scratch)' >/opt/start/script";

/// Installs a package with one file.
const PACKAGE: &str = r"
mkdir -p /tmp/codec/DEBIAN /tmp/codec/usr/share/codec; echo table >/tmp/codec/usr/share/codec/$version
printf 'Package: codec\nVersion: %s\nArchitecture: all\nMaintainer: -\nDescription: -\n' $version >/tmp/codec/DEBIAN/control
dpkg-deb --build /tmp/codec; dpkg --install /tmp/codec.deb; rm -r /tmp/codec";

/// Has the PBX run these commands.
fn call(machine: &Machine, script: &str) {
    write(machine, "/root/call", script);
    sh(
        machine,
        "cd /var/lib/pbx; cp /root/call new; mv new call; while [ -e call ]; do sleep 0.1; done",
    );
}

fn migrate(machines: &Machines) -> &[Machine; 3] {
    let all @ [n1, ..] = install(machines);
    for machine in all {
        write(machine, "/etc/systemd/system/pbx.service", SCRIPTED_PBX);
        sh(machine, "systemctl daemon-reload");
    }
    set_up(machines, &format!("{QUICK_SETUP} --priority n3=0"), "");
    sh(n1, SITE);
    start_single_server(n1);
    write(n1, "/root/units.toml", UNITS);
    sh(
        n1,
        &format!("holdfast migrate --units /root/units.toml --vip {VIP}/24 --yes"),
    );
    all
}

#[test]
fn a_standby_gets_what_the_pbx_uses_and_status_names_the_rest_before_a_move() {
    let machines = Machines::boot_empty(ADDRESSES, VIP).unwrap();
    let [n1, n2, n3] = migrate(&machines);
    let copied = sh(
        n2,
        "cat /etc/default/pbx /opt/start/held /opt/keys/live/key; ls /opt/music /var/log/pbx; stat -c '%U %a' /opt/keys/1/key /srv/scratch",
    );
    assert_eq!(
        copied,
        "held\none\n/opt/music:\na\nb\n\n/var/log/pbx:\nnobody 600\nnobody 755"
    );
    sh(n2, "test -d /var/tmp/pbx");
    sh(n3, "test ! -e /opt/start");
    wait_output(n3, "holdfast events", "/opt/keys/1/key");
    wait_ok(n1);

    // A renewal, and the file of a short-lived process, need no command. Neither does the way back.
    sh(
        n1,
        "mkdir /opt/keys/2; echo two >/opt/keys/2/key; ln -sfn 2 /opt/keys/live; echo late >/opt/late; rm /opt/music/b",
    );
    call(n1, "cat /opt/late");
    sh(n1, "holdfast switchover n2");
    assert_eq!(
        sh(n2, "cat /opt/keys/live/key /opt/late; ls /opt/music"),
        "two\nlate\na"
    );
    sh(
        n2,
        "echo later >/opt/late; holdfast wait --node n1; holdfast switchover n1; holdfast wait --node n2",
    );
    assert_eq!(
        sh(n1, "cat /opt/late /etc/holdfast/replaced/automatic/opt/late"),
        "later\nlate"
    );

    // An edit on the standby stays until the operator decides.
    sh(n2, "echo edited >/opt/late");
    refused(n1, "holdfast switchover n2", "the active node: /opt/late");
    assert!(sh(n1, "holdfast pbx sync --yes").contains("-edited"));
    assert_eq!(
        sh(n2, "cat /opt/late /etc/holdfast/replaced/1/opt/late"),
        "later\nedited"
    );
    wait_ok(n1);
    sh(n2, "echo own >/opt/late");
    wait_output(n1, STATUS, "[software-differs] n2: files that the PBX uses differ");
    assert!(sh(n1, "holdfast clear").contains("Accepted: "));
    wait_ok(n1);

    // A package is named, and any version of it will do.
    sh(n1, &format!("version=1\n{PACKAGE}"));
    call(n1, "cat /usr/share/codec/1");
    refused(n1, "holdfast drill --yes", "nothing was changed");
    wait_output(n1, STATUS, "apt-get install --reinstall codec");
    sh(n2, &format!("test ! -e /usr/share/codec; version=2\n{PACKAGE}"));
    wait_ok(n1);

    // An update on the active node hides neither a new file nor an edit of a packaged one.
    sh(n1, "echo edited >/usr/share/codec/1");
    sh(n2, &format!("version=1\n{PACKAGE}"));
    wait_output(n1, STATUS, "the active node: /usr/share/codec/1");
    sh(n1, "holdfast pbx sync --yes; echo new >/opt/during");
    sh(
        n1,
        "systemd-run --unit update perl -MFcntl -e 'open F, q(>>/var/lib/dpkg/lock); fcntl F, F_SETLKW, $_ = pack q(s x30), F_WRLCK or die; sleep'; sleep 1",
    );
    call(n1, "cat /opt/during");
    wait_output(n2, "cat /opt/during /usr/share/codec/1", "new\nedited");
    sh(n1, "systemctl is-active update; systemctl stop update");

    // The site's own alternative is copied, and a disk that is away has lost no files.
    sh(
        n1,
        "install /bin/true /opt/tool; update-alternatives --install /usr/bin/tool tool /opt/tool 1",
    );
    sh(
        n1,
        "mkdir /srv/disk; echo rates >/srv/disk/rates; echo '/dev/absent /srv/disk ext4 nofail' >>/etc/fstab",
    );
    call(n1, "tool; cat /srv/disk/rates");
    wait_output(n2, "tool && cat /srv/disk/rates", "rates");
    sh(n1, "rm /srv/disk/rates; holdfast drill --dry-run; sleep 3");
    sh(n2, "test -e /srv/disk/rates");
    sh(
        n1,
        "mv /etc/fstab /root; mkdir /etc/fstab; holdfast drill --dry-run; sleep 3",
    );
    sh(n2, "test -e /srv/disk/rates");
    sh(
        n1,
        "rmdir /etc/fstab; mv /root/fstab /etc; mkdir /srv/card; echo rates >/srv/card/rates",
    );
    call(n1, "cat /srv/card/rates");
    wait_output(n2, "cat /srv/card/rates", "rates");
    sh(
        n1,
        "mount --bind /srv/card /srv/card; holdfast drill --dry-run; umount /srv/card; rm /srv/card/rates",
    );
    sh(n1, "holdfast drill --dry-run; sleep 3");
    sh(n2, "test -e /srv/card/rates");
    wait_ok(n1);

    // Without dpkg's database, nobody knows which files may be copied.
    sh(n2, "cd /var/lib/dpkg; mv status away; mkdir status");
    refused(n1, "holdfast switchover n2", "could not compare");
    sh(n2, "cd /var/lib/dpkg; rmdir status; mv away status");
    wait_ok(n1);

    // A directory that is moved leaves a link, and a file that was away comes back.
    sh(
        n1,
        "mv /opt/music /srv/music; ln -s /srv/music /opt/music; mv /opt/start/held /opt/away",
    );
    wait_output(
        n2,
        "readlink /opt/music && ls /opt/music/a && test ! -e /opt/start/held && echo done",
        "done",
    );
    sh(n1, "mv /opt/away /opt/start/held");
    wait_output(n2, "cat /opt/start/held", "held");

    // The PBX's user reads a key through a group.
    sh(
        n1,
        "chown nobody /var/lib/pbx; usermod -aG www-data nobody; install -g www-data -m 640 /dev/null /opt/api.key",
    );
    call(n1, "cat /opt/api.key");
    wait_output(n1, STATUS, "usermod --append --groups www-data nobody");
    sh(n2, "usermod --append --groups www-data nobody");
    wait_ok(n1);

    // What the PBX writes is data.
    call(
        n1,
        "mkdir /srv/faxes; echo fax >/srv/faxes/new; mv /srv/faxes/new /srv/faxes/1.tiff",
    );
    wait_output(n1, STATUS, "not replicated, such as /srv/faxes/1.tiff");
    sh(n2, "test ! -e /srv/faxes/1.tiff");
    sh(n1, "holdfast migrate --add /srv/faxes --yes");
    wait_ok(n1);

    sh(n1, "echo 10.9.0.1 trunk >>/etc/hosts");
    let warned = sh(n1, "holdfast drill --dry-run");
    assert!(warned.contains("Warning: n2: its /etc/hosts lacks 10.9.0.1 trunk"));

    let filter = "[Service]\nSystemCallFilter=~fanotify_init\nSystemCallErrorNumber=EPERM\n";
    sh(n1, "mkdir /etc/systemd/system/vip-agent.service.d");
    write(n1, "/etc/systemd/system/vip-agent.service.d/filter.conf", filter);
    sh(n1, "systemctl daemon-reload; systemctl restart vip-agent");
    wait_output(n1, STATUS, "file-check-missing");
}
