//! What a TCP caller sees of a port of the VIP that does not listen.

use std::fs;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use holdfast_tests::lab::LabOptions;
use holdfast_tests::lab::netns::Netns;

use super::wait_held;
use crate::common::{lab, ready, seconds, wait_status};
use crate::supervision::holdfast;

/// The start of this PBX lasts for as long as its node has the file `slow`.
const PBX: &str = r#"
[[unit]]
name = "pbx"
start = ["/bin/sleep", "100000"]
health_command = ["/bin/test", "!", "-e", "{dir}/slow"]
start_timeout_ms = 120000
"#;

/// This is less than the 30 s after which a waiting caller is refused anyway.
const CONNECT_LIMIT: Duration = Duration::from_secs(15);
const REFUSED: Result<(), ErrorKind> = Err(ErrorKind::ConnectionRefused);

fn connect(from: &Netns, target: SocketAddr, limit: Duration) -> Result<(), ErrorKind> {
    let connected = from.run(|| Ok(TcpStream::connect_timeout(&target, limit))).unwrap();
    connected.map(drop).map_err(|error| error.kind())
}

#[test]
fn a_tcp_caller_waits_only_while_the_pbx_starts() {
    let lab = lab(LabOptions {
        units: PBX.to_owned(),
        ..LabOptions::default()
    });
    let old = ready(&lab);
    let new = lab.others(old.name())[0];
    let client = lab.client_netns();
    let target = SocketAddr::from((lab.vip(), 5060));
    wait_status(&old, &["VIP fencing: kernel gate"]);

    fs::write(new.dir().join("slow"), "").unwrap();
    std::thread::scope(|scope| {
        // The command returns when the PBX is healthy.
        let switchover = scope.spawn(|| holdfast(&old, &format!("switchover --to {}", new.name())));
        wait_held(&lab, new);
        let caller = scope.spawn(|| connect(&client, target, CONNECT_LIMIT));
        assert_eq!(connect(&client, target, seconds(1)), Err(ErrorKind::TimedOut));
        assert_eq!(connect(new.netns(), target, CONNECT_LIMIT), REFUSED, "a local probe");

        let _listener = new.netns().run(|| Ok(TcpListener::bind(target)?)).unwrap();
        assert_eq!(caller.join().unwrap(), Ok(()));
        fs::remove_file(new.dir().join("slow")).unwrap();
        switchover.join().unwrap().unwrap();
    });
    assert_eq!(connect(&client, target, CONNECT_LIMIT), REFUSED, "a healthy PBX");

    holdfast(new, "pbx stop").unwrap();
    assert_eq!(connect(&client, target, CONNECT_LIMIT), REFUSED, "a stopped PBX");
}
