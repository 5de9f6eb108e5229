//! A stand-in for FusionPBX around the real FreeSWITCH, PostgreSQL and nginx. FreeSWITCH needs `mod_shout`.

use super::*;

const CERTIFICATE: &str =
    "openssl s_client -connect 10.0.0.130:443 </dev/null 2>/dev/null | openssl x509 -noout -fingerprint";
const NIGHTLY_JOBS: &str =
    "rm -f /var/backups/fusionpbx.sql; run-parts --test /etc/cron.daily | grep fusionpbx | sh 2>&1";
const QUEUED: &str = "SELECT string_agg(hostname, ' ' ORDER BY hostname)
    FROM (SELECT hostname FROM v_email_queue UNION ALL SELECT hostname FROM v_fax_queue) AS queued";

/// Returns the XML that FusionPBX would produce if the operator followed a line of advice in its pages.
pub(super) fn entered_in_pages(line: &str) -> Option<(&'static str, String)> {
    let (before, after) = line.split_once(" with the value \"")?;
    let name = before.rsplit(' ').next()?;
    let value = after.split('"').next()?;
    if before.contains("Under Advanced > Variables") {
        return Some(("vars", format!("<X-PRE-PROCESS cmd=\"set\" data=\"{name}={value}\"/>")));
    }
    Some(("profile", format!("<param name=\"{name}\" value=\"{value}\"/>")))
}

fn sql(statement: &str) -> String {
    format!("cd /; runuser -u postgres -- psql fusionpbx --tuples-only --no-align --command \"{statement}\"")
}

fn assert_runs_nightly_jobs(server: &Machine) {
    assert_eq!(sh(server, NIGHTLY_JOBS), "backup done\nDELETE 0\nmaintenance done");
    sh(server, "grep v_email_queue /var/backups/fusionpbx.sql");
}

fn assert_skips_nightly_jobs(server: &Machine) {
    assert_eq!(sh(server, NIGHTLY_JOBS), "");
    sh(server, "test ! -e /var/backups/fusionpbx.sql");
}

/// FusionPBX's call pickup needs the host name in the rows of the calls, and FreeSWITCH needs it to expire a registration.
fn assert_owns_calls_and_registrations(server: &Machine) {
    let query = "ATTACH 'sofia_reg_internal.db' AS sofia;
        SELECT hostname FROM channels UNION SELECT hostname FROM registrations UNION SELECT hostname FROM sip_registrations";
    let script = format!("cd /var/lib/freeswitch/db; sqlite3 -readonly -cmd '.timeout 9000' core.db \"{query}\"");
    assert_eq!(sh(server, &script), server.name());
}

#[test]
fn a_stand_in_for_fusionpbx_moves_with_its_database_and_its_services() {
    let Some(machines) = &boot(include_str!("fusionpbx.sh")) else {
        return;
    };
    let [n1, n2, n3] = machines.all() else { unreachable!() };
    let certificate = sh(n3, CERTIFICATE);
    let output = migrate(machines);
    assert!(output.contains("This is FusionPBX") && output.contains("iptables --insert INPUT --source 10.0.0.132"));
    assert!(output.contains("Under Advanced > SIP Profiles > internal") && output.contains("which has no web page"));
    assert!(!output.contains("In vars.xml") && !output.contains("these jobs"));
    assert_runs_nightly_jobs(n1);
    assert_skips_nightly_jobs(n2);

    let network = Network::new(machines.switch_netns(), [10, 0, 0, 254].into(), VIP.parse().unwrap());
    let [one, two] = [100, 101].map(|number| network.register(account(number)).unwrap());
    let calls = [call(&network, &one, "101", &two)];
    survive(&calls, "start", || {
        // Another PBX shares the database.
        let queue = "INSERT INTO v_email_queue VALUES ('n1', 'waiting'), ('other', 'waiting');
            INSERT INTO v_fax_queue VALUES ('n1', 'busy')";
        sh(n1, &sql(queue));
        sh(
            n1,
            "touch /var/cache/fusionpbx/n1.configuration.sofia.conf /var/lib/php/sessions/sess_1",
        );
        sh(n1, "iptables --append sip-auth-ip --source 192.0.2.77 --jump DROP");
    });
    survive(&calls, "start", || {
        sh(n1, &format!("cp {RECORDINGS}/101.mp3 /var/lib/freeswitch/beginning"))
    });
    survive(&calls, "switchover", || {
        sh(n1, "holdfast switchover n2; holdfast wait");
        wait_output(n3, &freepbx::PAGE.replace("module", "queue"), "n1\nn2");
        wait_output(n2, &sql(QUEUED), "n2 n2 other");
    });
    sh(n2, "test -e /var/lib/php/sessions/sess_1");
    sh(n2, "! grep 'role \"root\"' /var/log/postgresql/*.log");
    assert_eq!(sh(n3, CERTIFICATE), certificate);
    assert_owns_calls_and_registrations(n2);
    assert_runs_nightly_jobs(n2);
    assert_skips_nightly_jobs(n1);
    sh(n1, "! pidof postgres nginx freeswitch");

    survive(&calls, "crash", || {
        machines.power_off("n2").unwrap();
        machines.wait_active_other_than("n2").unwrap();
        machines.power_cycle("n2").unwrap();
        sh(n1, "holdfast wait --node n2; holdfast wait");
    });
    assert_skips_nightly_jobs(n2);
    if active(machines).name() != "n1" {
        survive(&calls, "failback", || sh(n1, "holdfast switchover n1; holdfast wait"));
    }
    assert_eq!(sh(n1, "ls /var/cache/fusionpbx"), "");
    wait_output(
        n1,
        "iptables --list-rules sip-auth-ip | grep DROP || echo lifted",
        "lifted",
    );
    assert_owns_calls_and_registrations(n1);

    // The call record links to one file, so that file must have the whole call.
    assert_eq!(sh(n1, &format!("ls {RECORDINGS}")), "101.mp3");
    let size = |file: &str| -> u64 { sh(n1, &format!("stat --format %s {file}")).parse().unwrap() };
    let beginning = size("/var/lib/freeswitch/beginning");
    let so_far = size(&format!("{RECORDINGS}/101.mp3"));
    sh(
        n1,
        &format!("cmp --bytes {beginning} /var/lib/freeswitch/beginning {RECORDINGS}/101.mp3"),
    );
    survive(&calls, "start", || ());
    assert!(0 < beginning && beginning < so_far && so_far < size(&format!("{RECORDINGS}/101.mp3")));

    stock_updates::raise_nothing(n1, n2, "nginx postgresql-common");

    // A standby with another PostgreSQL cannot open the data.
    let rename = |from: &str, to: &str| {
        sh(
            n3,
            &format!(
                "for top in /etc /usr/lib; do cd $top/postgresql; mv {from} .old; cp -a .old/. {to}; rm -r .old; done"
            ),
        )
    };
    let version = sh(n3, "ls /etc/postgresql");
    rename(&version, "99");
    wait_output(n1, "holdfast status || true", "version-differs");
    rename("99", &version);

    // The server that keeps the PBX keeps the jobs with its password. The others get their own back.
    sh(n1, "holdfast wait; holdfast switchover n2; holdfast wait");
    sh(n2, "holdfast leave --yes");
    machines.power_cycle("n2").unwrap();
    wait_output(n2, &sql(QUEUED), "other");
    assert_runs_nightly_jobs(n2);
    sh(n3, "grep of-n3 /etc/cron.daily/fusionpbx-backup");
}
