use std::fs;

use super::*;

/// Loads a profile named `own` with these two files. Its profile.toml has a byte order mark and a Windows line end.
fn own(description: &str, units: &str) -> Result<Profile> {
    let directory = tempfile::tempdir()?;
    fs::write(
        directory.path().join("profile.toml"),
        format!("\u{feff}name = 'own'\r\n{description}"),
    )?;
    fs::write(directory.path().join("units.toml"), units)?;
    Profile::load(directory.path().to_str().unwrap())
}

#[test]
fn every_file_of_deploy_is_built_in_and_used() {
    let directories: Vec<_> = fs::read_dir("../../deploy/profiles")
        .unwrap()
        .map(Result::unwrap)
        .collect();
    assert_eq!(directories.len(), Profile::all().count());
    for directory in directories {
        let profile = Profile::built_in(directory.file_name().to_str().unwrap()).unwrap();
        assert_eq!(
            profile.own_layer().files.len() + 2,
            fs::read_dir(directory.path()).unwrap().count(),
            "{directory:?}"
        );
    }
    assert_eq!(
        Profile::load("portsip").unwrap().classes(),
        holdfast_config::defaults::classes()
    );
}

#[test]
fn a_profile_changes_and_surrounds_the_units_that_it_extends() {
    let units = "[[unit]]\nname = 'cache'\noptional = true\nsystemd = ['absent', 'present']
        [[unit]]\nname = 'asterisk'\ncompare = ['/etc/own']\nhealth_command = ['/bin/true']
        [[unit]]\nname = 'fax'\noptional = true\nsystemd = 'absent'
        [[unit]]\nname = 'web'\nsystemd = 'web'";
    let profile = own("extends = 'asterisk'", units).unwrap();
    let text = profile
        .units_with(&|names| Ok(names.contains(&"present").then(|| "present".into())))
        .unwrap();
    let units = text.parse::<toml::Table>().unwrap()["unit"].as_array().unwrap().clone();
    assert_eq!(
        units
            .iter()
            .map(|unit| unit["systemd"].as_str().unwrap())
            .collect::<Vec<_>>(),
        ["mariadb.service", "present", "asterisk.service", "web"]
    );
    assert_eq!(
        units[2]["compare"],
        vec!["/usr/sbin/asterisk", "/etc/holdfast/asterisk", "/etc/own"].into()
    );
    assert_eq!(units[2]["health_command"], vec!["/bin/true"].into());
    assert!(text.contains("# InnoDB") && !text.contains("optional"));
}

#[test]
fn a_private_file_of_a_profile_stays_private() {
    use std::os::unix::fs::PermissionsExt as _;

    let directory = tempfile::tempdir().unwrap();
    for (name, text, mode) in [
        ("profile.toml", "name = 'own'\nfiles = ['open.sh', 'secret.sh']", 0o644),
        ("units.toml", "[[unit]]\nname = 'web'\nsystemd = 'web'", 0o644),
        ("open.sh", "#!/bin/sh\n", 0o644),
        ("secret.sh", "#!/bin/sh\n", 0o640),
    ] {
        let path = directory.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
    }
    let profile = Profile::load(directory.path().to_str().unwrap()).unwrap();
    let modes = Vec::from_iter(profile.files(&str::to_owned).iter().map(|file| file.mode));
    assert_eq!(modes, [0o755, 0o700]);
}

#[test]
fn a_mistake_is_named_with_its_file() {
    for (description, units, expected) in [
        ("mout = '/srv'", "", "profile.toml: TOML parse error at line 2"),
        ("extends = 'other'", "", "the built-in ones are"),
        ("files = ['../node.key']", "", "got \"../node.key\""),
        ("files = ['absent.sh']", "", "absent.sh"),
        ("", "[vip]", "units.toml: expected only [[unit]] tables"),
        ("", "[[unit]]\noptional = true", "needs a service"),
        ("directories_command = ['echo', 'logs var/log']", "", "absolute"),
    ] {
        let error = format!(
            "{:#}",
            own(description, units)
                .and_then(|profile| profile.directories())
                .unwrap_err()
        );
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn asterisks_settings_name_its_directories_without_the_packages_own() {
    let top = tempfile::tempdir().unwrap();
    let path = |name: &str| top.path().join(name);
    let name = top.path().display();
    for name in [
        "data/documentation",
        "data/licenses",
        "data/sounds",
        "data/sounds.before-holdfast",
        "data/my own",
        "db",
        "spool",
    ] {
        fs::create_dir_all(path(name)).unwrap();
    }
    let find = |file: &str| {
        fs::write(path("asterisk.conf"), file).unwrap();
        let script = fs::read_to_string("../../deploy/profiles/asterisk/directories.sh")
            .unwrap()
            .replace("/etc/asterisk", &name.to_string())
            .replace("/var/lib/asterisk", &format!("{name}/data"));
        let script =
            format!("timeout() {{ echo '  Spool directory:   {name}/spool\n  ASTDB:  {name}/db/astdb'; }}\n{script}");
        let mut found = Directories::default();
        found
            .add_from(&["sh", "-c", &script, "sh", "/dev/null"].map(str::to_owned), "", &[])
            .map(|()| found)
    };
    let mut found = find(&format!(
        "[directories]\nastdatadir => {name}/data ; comment\nastspooldir => /usr\n;astlogdir => /tmp\n"
    ))
    .unwrap();
    found.replicated.sort();
    assert_eq!(
        found.replicated,
        ["data/agi-bin", "data/moh", "data/my own", "data/sounds", "db", "spool"].map(path)
    );
    assert_eq!(found.local, ["data/documentation", "data/licenses"].map(path));
    assert!(find("").is_err() && find(&format!("astdatadir => {name}/absent")).is_err());
}

/// Returns the script of one of the commands of Asterisk's unit.
fn asterisks_script(key: &str) -> String {
    let units = Profile::load("asterisk").unwrap().units_with(&units::assume_installed);
    let units: toml::Table = units.unwrap().parse().unwrap();
    units["unit"][1][key][2].as_str().unwrap().to_owned()
}

#[test]
fn an_asterisk_that_is_booting_is_asked_nothing_else() {
    for key in ["health_command", "calls_command"] {
        let script = asterisks_script(key)
            .replace("/usr/sbin/rasterisk -rx", "ask")
            .replace("/usr/sbin/rasterisk", "/bin/true");
        let console = "ask() { echo \"asked $1\" >&2; echo 'No such command'; }\n";
        let mut shell = std::process::Command::new("sh");
        let output = shell.args(["-c", &format!("{console}{script}")]).output().unwrap();
        assert!(!output.status.success());
        assert_eq!(output.stderr, b"asked core waitfullybooted\nAsterisk has not booted\n");
    }
}

#[test]
fn no_command_of_asterisks_unit_looks_like_the_server_to_fwconsole() {
    for key in ["health_command", "calls_command"] {
        let script = asterisks_script(key);
        // fwconsole takes any process named `asterisk` for the server.
        assert!(
            script.contains("/rasterisk -rx") && !script.contains("/asterisk"),
            "{script}"
        );
    }
}

#[test]
fn a_profile_that_extends_freeswitch_includes_fusionpbx_where_that_is_installed() {
    let directory = tempfile::tempdir().unwrap();
    let description = "name = 'own'\nextends = 'freeswitch'";
    fs::write(directory.path().join("profile.toml"), description).unwrap();
    fs::write(directory.path().join("units.toml"), "").unwrap();
    let source = directory.path().to_str().unwrap();

    let with_fusionpbx = Profile::load_for_server(source, |_| true).unwrap();
    assert_eq!(with_fusionpbx.name(), "own");
    assert_eq!(with_fusionpbx.users(), ["freeswitch", "www-data", "postgres"]);

    let without = Profile::load_for_server(source, |path| !path.starts_with("/etc/fusionpbx")).unwrap();
    assert_eq!(without.users(), ["freeswitch"]);
}

#[test]
fn freeswitch_can_write_its_log_while_the_class_logs_is_refused_space() {
    let classes = Profile::load("freeswitch").unwrap().classes();
    assert!(classes.iter().all(|rule| rule.class != "logs"), "{classes:?}");
}

/// Runs a file of Python tests from the directory `tests`. It can import the FreeSWITCH profile's scripts.
fn run_python_tests(file: &str) {
    let output = std::process::Command::new("python3")
        .args(["-B", &format!("src/profile/tests/{file}")])
        .env("PYTHONPATH", "../../deploy/profiles/freeswitch")
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn freeswitchs_scripts_carry_calls_and_recordings_through_a_kill() {
    run_python_tests("freeswitch.py");
}

#[test]
fn the_shell_scripts_work_with_stub_programs() {
    run_python_tests("shell.py");
}

#[test]
fn a_mistake_in_a_unit_is_named_by_the_profiles_own_line() {
    let unit = "# The fax server.\n[[unit]]\nname = 'fax'\nsystemd = 'fax.service'\n";
    own("extends = 'asterisk'", unit).unwrap().check_units().unwrap();
    for mistake in ["helth_tcp = '{vip}:25'", "health_tcp = '{vip}'"] {
        let profile = own("extends = 'asterisk'", &format!("{unit}{mistake}\n")).unwrap();
        let error = profile.check_units().unwrap_err().to_string();
        assert!(error.contains("/units.toml:5: "), "{error}");
    }
}

#[test]
fn a_file_counts_once_and_input_beyond_a_limit_is_refused() {
    let profile = own(&format!("files = [{}]", "'units.toml', ".repeat(5000)), "").unwrap();
    assert_eq!(profile.own_layer().description.files.len(), 1);
    let refusal = |description: &str, units: &str| format!("{:#}", own(description, units).unwrap_err());
    let names = String::from_iter((0..=FILES_MAX).map(|number| format!("'f{number}', ")));
    assert!(refusal(&format!("files = [{names}]"), "").contains("at most 100 files"));
    let nested = format!(
        "x = {}1{}",
        format!("{{{}a = ", "a.".repeat(78)).repeat(78),
        "}".repeat(78)
    );
    assert!(refusal(&nested, "").contains("at most 80 levels") && refusal("", &nested).contains("at most 80 levels"));
}
