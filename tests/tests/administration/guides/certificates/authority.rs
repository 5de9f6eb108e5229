//! Runs pebble, an ACME server for tests, in the network of the machines' switch. It validates each request at the VIP.

use std::fs;
use std::process::{Child, Command, Stdio};

use anyhow::Result;
use holdfast_tests::clock::wait_for;
use holdfast_tests::machines::{Machine, Machines};
use holdfast_tests::process::run_ok;
use tempfile::TempDir;

use super::super::{PATIENCE, VIP, sh};

const PHONE: &str = include_str!("phone.py");
const SETTINGS: &str = r#"{"pebble": {
    "listenAddress": "10.0.0.254:14000", "managementListenAddress": "10.0.0.254:15000",
    "certificate": "server.pem", "privateKey": "server.key", "httpPort": 80, "tlsPort": 443
}}"#;
const MAKE_CERTIFICATE: &str = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=pebble \
    -addext subjectAltName=IP:10.0.0.254 -keyout server.key -out server.pem";
const FETCH_ROOT: &str =
    "curl --silent --fail --noproxy '*' --cacert server.pem --output root.pem https://10.0.0.254:15000/roots/0";

pub(in super::super) struct Authority {
    directory: TempDir,
    servers: Vec<Child>,
}

impl Authority {
    /// Starts the server, and makes the machines trust it.
    pub(in super::super) fn start(machines: &Machines) -> Self {
        let mut this = Self {
            directory: tempfile::tempdir().unwrap(),
            servers: Vec::new(),
        };
        let programs = machines.all()[0].root().unwrap() + "/usr/bin";
        fs::write(this.directory.path().join("pebble.json"), SETTINGS).unwrap();
        let prepare = format!("ip link set lo up; cp {programs}/pebble* .; {MAKE_CERTIFICATE}");
        this.run(machines, &prepare).unwrap();
        for server in [
            &format!(
                "./pebble-challtestsrv -dns01 127.0.0.1:8053 -defaultIPv4 {VIP} -defaultIPv6 '' -http01 '' -https01 '' \
                 -tlsalpn01 '' -management 127.0.0.1:8055"
            ),
            "env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=0 \
             ./pebble -config pebble.json -dnsserver 127.0.0.1:8053",
        ] {
            let mut command = this.command(machines, &format!("exec setpriv --pdeathsig KILL {server}"));
            this.servers.push(command.stdout(Stdio::null()).spawn().unwrap());
        }
        wait_for("pebble", PATIENCE, || this.run(machines, FETCH_ROOT).map(Some)).unwrap();
        // A machine with priority 0 has no packages of the PBX.
        let has_certbot = |machine: &&Machine| machine.try_run("command -v certbot").is_ok();
        for machine in machines.all().iter().filter(has_certbot) {
            let trusted = machine.root().unwrap() + "/usr/local/share/ca-certificates/pebble.crt";
            fs::copy(this.directory.path().join("server.pem"), trusted).unwrap();
            sh(machine, "update-ca-certificates");
        }
        this
    }

    /// Registers a phone that trusts only this authority, and returns the certificate's number as `serial=NUMBER`.
    pub(in super::super) fn register_phone(&self, machines: &Machines) -> Result<String> {
        let mut phone = self.command(machines, &format!("exec python3 -c \"$0\" {VIP} root.pem"));
        Ok(run_ok(phone.arg(PHONE), PATIENCE)?.trim().to_owned())
    }

    fn command(&self, machines: &Machines, script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(self.directory.path());
        machines.switch_netns().enter(&mut command).unwrap();
        command
    }

    fn run(&self, machines: &Machines, script: &str) -> Result<String> {
        run_ok(&mut self.command(machines, script), PATIENCE)
    }
}

impl Drop for Authority {
    fn drop(&mut self) {
        for server in &mut self.servers {
            let _ = server.kill();
            let _ = server.wait();
        }
    }
}
