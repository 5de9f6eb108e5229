//! `config validate`: what it finds on this machine, and its exit codes.

use std::fs::{self, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use super::{at, holdfast, outcome};

/// A node on a loopback address, whose configuration has no findings.
pub(crate) struct Site {
    directory: tempfile::TempDir,
    pub(crate) port: u16,
}

impl Site {
    pub(crate) fn new(address: &str) -> Self {
        // The default temporary directory may be a tmpfs, which cannot hold a store.
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let site = Self { directory, port: 17400 };
        let mut words = ["init", "--cluster", "pbx", "--log-mib", "64"]
            .map(String::from)
            .to_vec();
        for (index, name) in ["n1", "n2", "n3"].iter().enumerate() {
            words.push(format!("--node={name}={address}{}:{}", index + 1, site.port));
        }
        words.extend(["out", "store", "mount"].map(|name| format!("--{name}={}", at(&site.path(name)))));
        words.push(format!("--socket=/run/holdfast-test-{address}1.sock"));
        let (code, _, complaint) = outcome(&holdfast(&words.iter().map(String::as_str).collect::<Vec<_>>()));
        assert_eq!(code, 0, "{complaint}");
        site
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn config(&self) -> PathBuf {
        self.path("out/n1/holdfast.toml")
    }

    pub(crate) fn append(&self, text: &str) {
        let text = text.replace("{dir}", at(self.directory.path()));
        fs::write(self.config(), fs::read_to_string(self.config()).unwrap() + &text).unwrap();
    }

    /// Asserts that the file has exactly these warnings. Each is given as text on its line and text in its message.
    fn assert_warnings(&self, expected: &[(&str, &str)]) {
        let config = self.config();
        let (code, _, complaint) = outcome(&holdfast(&["config", "validate", "--config", at(&config)]));
        assert_eq!((code, complaint.lines().count()), (0, expected.len()), "{complaint}");
        let text = fs::read_to_string(&config).unwrap();
        for (warning, (source, message)) in complaint.lines().zip(expected) {
            let line = text.lines().position(|line| line.contains(source)).unwrap() + 1;
            assert!(
                warning.contains(&format!(":{line}: warning: ")) && warning.contains(message),
                "{warning}"
            );
        }
        let strict = outcome(&holdfast(&["config", "validate", "--strict", at(&config)])).0;
        assert_eq!(strict, i32::from(!expected.is_empty()));
    }
}

fn script(path: &Path, text: &str, mode: u32) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

#[test]
fn programs_that_cannot_run_are_warnings() {
    let site = Site::new("127.38.1.");
    script(&site.path("plain"), "#!/bin/sh\n", 0o644);
    script(&site.path("dos"), "#!/bin/sh\r\n", 0o755);
    script(&site.path("orphan"), "#!/no/such/shell\n", 0o755);
    site.append(
        r#"
[[unit]]
name = "a"
start = ["/bin/sleep 1000"]
stop = ["/no/such/program"]
status = ["{dir}/plain"]
kill = ["{dir}/dos"]
health_command = ["{dir}/orphan"]
[[unit]]
name = "b"
systemd = "no-such-pbx.service"
[[unit]]
name = "c"
ocf = "nobody:nothing"
"#,
    );
    site.assert_warnings(&[
        ("/bin/sleep", r#"["/bin/sleep", "1000"]"#),
        ("/no/such/program", "does not exist"),
        ("/plain", "is not executable"),
        ("/dos", "Windows line endings"),
        ("/orphan", "/no/such/shell"),
        ("no-such-pbx", "does not exist"),
        ("nobody:nothing", "resource.d/nobody/nothing"),
    ]);
}

#[test]
fn programs_below_the_mount_and_programs_with_spaces_are_not_findings() {
    let site = Site::new("127.38.2.");
    script(&site.path("my pbx"), "#!/bin/sh\n", 0o755);
    symlink("mount/bin", site.path("link")).unwrap();
    site.append(
        "[[unit]]\nname = 'a'\nstart = ['{dir}/mount/bin/pbx']\nstop = ['{dir}/link/pbx']\nkill = ['{dir}/my pbx']\n",
    );
    site.assert_warnings(&[]);
}

#[test]
fn a_store_a_mount_point_and_a_port_that_cannot_be_used_are_warnings() {
    let site = Site::new("127.38.3.");
    let (store, mount) = (site.path("store"), site.path("mount"));
    let taken = TcpListener::bind(("127.38.3.1", site.port)).unwrap();
    fs::write(&store, "").unwrap();
    fs::create_dir_all(mount.join("recordings")).unwrap();
    site.assert_warnings(&[
        ("replication_port", "is in use"),
        (at(&store), "is a regular file"),
        (at(&mount), "is not empty"),
    ]);
    drop(taken);
    fs::remove_file(&store).unwrap();
    fs::rename(&mount, &store).unwrap();
    symlink("out", &mount).unwrap();
    site.assert_warnings(&[
        (at(&store), "contains \"recordings\""),
        (at(&mount), "is a symbolic link"),
    ]);
}

#[test]
fn errors_and_warnings_are_reported_together() {
    let site = Site::new("127.38.4.");
    site.append("[[unit]]\nname = 'a'\nstart = ['/no/such/program']\nrestarts = 'many'\n");
    let (code, printed, complaint) = outcome(&holdfast(&["config", "validate", at(&site.config())]));
    assert_eq!((code, printed.as_str()), (1, ""));
    assert!(complaint.ends_with("invalid: 1 error and 1 warning\n"), "{complaint}");
}

#[test]
fn compose_gets_no_nested_aliases_and_does_not_outlive_the_command() {
    let site = Site::new("127.38.9.");
    site.append("\n[[unit]]\nname = 'pbx'\ncompose = '{dir}/compose.yml'\n");
    // This Compose keeps a pipe open for as long as it runs.
    let pipe = site.path("pipe");
    rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU).unwrap();
    let docker = format!(
        "#!/bin/sh\n[ $2 = version ] || {{ sleep 20; echo survived; }} >{}\n",
        at(&pipe)
    );
    script(&site.path("docker"), &docker, 0o755);
    let mut validate = std::process::Command::new(env!("CARGO_BIN_EXE_holdfast"));
    validate.args(["config", "validate", at(&site.config())]);
    validate.env("PATH", format!("{}:/usr/bin:/bin", at(site.directory.path())));

    let level = |number: usize| format!("x-{number}: &a{number} [{}]\n", format!("*a{}, ", number - 1).repeat(9));
    let aliases = format!("x-0: &a0 x\n{}", String::from_iter((1..10).map(level)));
    fs::write(site.path("compose.yml"), aliases).unwrap();
    let (_, _, complaint) = outcome(&validate.output().unwrap());
    assert!(complaint.contains("expand to more than 1 MiB"), "{complaint}");

    fs::write(site.path("compose.yml"), "services: {}\n").unwrap();
    let mut running = validate.spawn().unwrap();
    let pipe = fs::File::open(&pipe).unwrap();
    rustix::process::kill_process(
        rustix::process::Pid::from_child(&running),
        rustix::process::Signal::TERM,
    )
    .unwrap();
    assert_eq!(std::io::read_to_string(pipe).unwrap(), "");
    running.wait().unwrap();
}
