//! Follows "No audio" and "Run the PBX without Holdfast" of docs/troubleshooting.md with a real Asterisk.

use holdfast_tests::phones::{Account, Network};

use super::*;

#[track_caller]
fn written(command: &str) -> &str {
    written_in("troubleshooting", command)
}

/// Returns the paths under this key in all units of the server's configuration.
fn paths(server: &Machine, key: &str) -> Vec<String> {
    let config: toml::Table = sh(server, "cat /etc/holdfast/holdfast.toml").parse().unwrap();
    let lists = config["unit"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|unit| unit.get(key)?.as_array());
    Vec::from_iter(lists.flatten().map(|path| path.as_str().unwrap().to_owned()))
}

#[test]
fn audio_is_repaired_and_the_pbx_runs_without_holdfast() {
    if skips_without_asterisk() {
        return;
    }
    let machines = Machines::boot_with_asterisk(ADDRESSES, VIP).unwrap();
    let [n1, n2, _] = install(&machines);
    for server in [n1, n2] {
        write(server, "/etc/odbc.ini", asterisk::ODBC);
    }
    let [setup, migrate] = blocks("asterisk", "Set up");
    set_up(&machines, &format!("{setup} --log-mib 256"), "");
    let site = include_str!("asterisk-site.sh");
    sh(n1, &format!("ip address add {VIP}/24 dev eth0\n{site}"));
    sh(n1, &format!("echo yes | {migrate}; holdfast wait"));
    let network = Network::new(machines.switch_netns(), [10, 0, 0, 254].into(), VIP.parse().unwrap());
    let [one, two] = ["101", "102"].map(|name| {
        let (name, password) = (name.into(), "secret".into());
        network.register(Account { name, password }).unwrap()
    });
    let count_records = "mysql --skip-column-names --execute 'SELECT CONCAT(COUNT(*), \" calls\") FROM pbx.cdr'";
    let call_with_audio = |number: u32| {
        sh(n1, "rm --force /var/spool/asterisk/monitor/to-102.wav");
        let calls = [asterisk::call(&network, &one, "102", &two)];
        freeswitch::survive(&calls, "call", || ());
        wait_output(n1, "find /var/spool/asterisk/monitor/to-102.wav -size +10k", ".wav");
        calls.into_iter().for_each(|[caller, _]| caller.hang_up().unwrap());
        wait_output(n1, count_records, &format!("{number} calls"));
    };

    sh(n1, &format!("{} || [ $? = 1 ]", written("holdfast doctor")));
    sh(n1, &format!("{}; holdfast wait", written("holdfast pbx restart")));
    call_with_audio(1);

    for machine in machines.all().iter().rev() {
        sh(machine, written("systemctl disable --now vip-agent holdfast"));
    }
    let [export] = blocks("backup", "Export from a stopped node");
    sh(n1, &export.replace("/srv/portsip", "/srv/pbx"));
    let move_directory = written("mv -T /etc/pbx /etc/pbx.unused && mv -T /srv/pbx/etc/pbx /etc/pbx");
    let binds = paths(n1, "binds");
    for directory in &binds {
        sh(
            n1,
            &format!("{} || exit", move_directory.replace("/etc/pbx", directory)),
        );
    }
    for local in paths(n1, "keep_local") {
        let bind = binds.iter().find(|bind| local.starts_with(*bind)).unwrap();
        let unused = local.replacen(bind, &format!("{bind}.unused"), 1);
        sh(n1, &format!("[ ! -e {unused} ] || cp -aT {unused} {local}"));
    }
    sh(
        n1,
        &[
            written("rm -f /etc/systemd/system/*.d/holdfast-binds.conf; systemctl daemon-reload"),
            &format!("ip address flush dev eth0; ip address add {VIP}/24 dev eth0"),
            written("/etc/holdfast/asterisk/locks.sh remove"),
            "systemctl enable --now mariadb asterisk",
            written("echo pbx >/etc/holdfast/left"),
            "holdfast if-active",
        ]
        .join("\n"),
    );
    wait_phone(&machines);
    // The phones have not registered again.
    call_with_audio(2);
}
