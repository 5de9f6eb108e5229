//! Real TCP connections from a caller to a node and its container. Each of the three is a network namespace.

use std::fs::File;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd as _;
use std::process::Command;
use std::time::Duration;

use socket2::SockRef;
use vip_agent_core::BootMs;

use super::super::program::LOOPBACK;
use super::super::{Gate, silences};
use crate::clock;

const VIPS: [&str; 2] = ["10.0.0.9", "fd00::9"];
const PORTS: [&str; 2] = ["10.0.0.9:5060", "[fd00::9]:5060"];
/// The node forwards this port to the container, as Docker does.
const PUBLISHED: &str = "10.0.0.9:5062";
/// Docker adds the rule for a port only when its container starts.
const PUBLISHED_LATER: &str = "10.0.0.9:5063";
const NODE_INTERFACE: u32 = 7;
/// A caller that has no answer after this time counts as waiting.
const MOMENT: Duration = Duration::from_millis(200);
const PATIENCE: Duration = Duration::from_secs(20);

struct Namespace(File);

impl Namespace {
    /// Creates a namespace, and moves this thread into it.
    fn new() -> Self {
        // SAFETY: the call takes no pointer and affects only this thread.
        assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET) }, 0);
        Self(File::open("/proc/thread-self/ns/net").unwrap())
    }

    fn enter(&self) {
        // SAFETY: the call takes no pointer and affects only this thread.
        assert_eq!(unsafe { libc::setns(self.0.as_raw_fd(), libc::CLONE_NEWNET) }, 0);
    }

    fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }

    fn run(&self, script: &str) {
        self.enter();
        let output = Command::new("sh").args(["-ec", script]).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
    }

    fn listen(&self, address: &str) -> TcpListener {
        self.enter();
        TcpListener::bind(address).unwrap()
    }

    fn connect(&self, target: &str, limit: Duration) -> Result<TcpStream, ErrorKind> {
        self.enter();
        let target: SocketAddr = target.parse().unwrap();
        TcpStream::connect_timeout(&target, limit).map_err(|error| error.kind())
    }

    fn is_refused(&self, target: &str) -> bool {
        self.connect(target, PATIENCE).err() == Some(ErrorKind::ConnectionRefused)
    }

    fn waits(&self, target: &str) -> bool {
        self.connect(target, MOMENT).err() == Some(ErrorKind::TimedOut)
    }
}

struct Network {
    caller: Namespace,
    node: Namespace,
    container: Namespace,
}

impl Network {
    fn new() -> Self {
        let caller = Namespace::new();
        let container = Namespace::new();
        let node = Namespace::new();
        node.run(&format!(
            "ip link add eth0 index {NODE_INTERFACE} type veth peer name eth0 netns {}
             ip link add docker0 type veth peer name eth0 netns {}
             ip link set lo up; ip link set eth0 up; ip link set docker0 up
             ip addr add 10.0.0.1/24 dev eth0; ip addr add 10.0.0.9/24 dev eth0; ip addr add fd00::9/64 dev eth0 nodad
             ip addr add 172.17.0.1/24 dev docker0; echo 1 >/proc/sys/net/ipv4/ip_forward
             nft 'table ip docker {{ chain pre {{ type nat hook prerouting priority dstnat;
                 tcp dport 5062 dnat to 172.17.0.2; }}; }}'",
            caller.path(),
            container.path()
        ));
        caller.run("ip link set eth0 up; ip addr add 10.0.0.2/24 dev eth0; ip addr add fd00::2/64 dev eth0 nodad");
        container.run("ip link set eth0 up; ip addr add 172.17.0.2/24 dev eth0; ip route add default via 172.17.0.1");
        Self {
            caller,
            node,
            container,
        }
    }

    /// Attaches an open gate to the interface, as an agent does at its start.
    fn attach_gate(&self, interface: u32) -> Gate {
        self.node.enter();
        let addresses: [IpAddr; 2] = VIPS.map(|vip| vip.parse().unwrap());
        let gate = Gate::load(&addresses, &[interface]).unwrap();
        for position in 0..addresses.len() {
            gate.cover_vip(position, Some(interface)).unwrap();
        }
        gate.close_at(distant_future());
        gate
    }
}

fn distant_future() -> BootMs {
    clock::now().boot.plus(Duration::from_secs(3600))
}

/// The test gets its own thread, because it leaves that thread in one of the namespaces.
fn in_network(test: fn(&Network)) {
    std::thread::spawn(move || test(&Network::new())).join().unwrap();
}

#[test]
fn a_caller_of_a_vip_waits_until_the_port_listens() {
    in_network(|network| {
        let gate = network.attach_gate(NODE_INTERFACE);
        let targets = [PORTS[0], PORTS[1], PUBLISHED, PUBLISHED_LATER];
        for target in targets {
            assert!(network.caller.is_refused(target), "{target}");
        }
        gate.drop_refusals_until(distant_future());
        assert!(network.caller.is_refused("10.0.0.1:5060"), "the static address");
        std::thread::scope(|scope| {
            let callers = targets.map(|target| scope.spawn(|| network.caller.connect(target, PATIENCE)));
            for target in targets {
                assert!(network.caller.waits(target), "{target}");
            }
            let _node = network.node.listen("[::]:5060");
            let _container = network.container.listen("0.0.0.0:5062");
            network
                .node
                .run("nft add rule docker pre tcp dport 5063 dnat to 172.17.0.2:5062");
            for caller in callers {
                caller.join().unwrap().unwrap();
            }
        });
    });
}

#[test]
fn the_kernel_refuses_again_at_the_deadline_without_an_agent() {
    in_network(|network| {
        let gate = network.attach_gate(NODE_INTERFACE);
        let deadline = clock::now().boot.plus(Duration::from_millis(500));
        gate.drop_refusals_until(deadline);
        drop(gate);
        assert!(network.caller.is_refused(PORTS[0]));
        assert!(clock::now().boot >= deadline);
    });
}

#[test]
fn the_resets_that_end_connections_pass() {
    in_network(|network| {
        let gate = network.attach_gate(NODE_INTERFACE);
        gate.drop_refusals_until(distant_future());
        let listener = network.node.listen("[::]:5060");
        for target in PORTS {
            for is_reset_lost in [false, true] {
                let mut client = network.caller.connect(target, PATIENCE).unwrap();
                let (server, _) = listener.accept().unwrap();
                SockRef::from(&server).set_linger(Some(Duration::ZERO)).unwrap();
                if is_reset_lost {
                    // The node is then like a new holder of the VIP, which does not know the client's connection.
                    gate.close_at(clock::now().boot);
                    drop(server);
                    gate.close_at(distant_future());
                    client.write_all(b"x").unwrap();
                } else {
                    drop(server);
                }
                client.set_read_timeout(Some(PATIENCE)).unwrap();
                let ended = client.read(&mut [0]).unwrap_err().kind();
                assert_eq!(ended, ErrorKind::ConnectionReset, "{target}, lost: {is_reset_lost}");
            }
        }
    });
}

#[test]
fn the_nodes_own_connections_are_refused_even_if_loopback_has_the_gate() {
    in_network(|network| {
        let gate = network.attach_gate(LOOPBACK);
        gate.drop_refusals_until(distant_future());
        for target in PORTS {
            assert!(network.node.is_refused(target), "{target}");
        }
    });
}

#[test]
fn dropping_refusals_neither_opens_nor_closes_the_gate() {
    in_network(|network| {
        let gate = network.attach_gate(NODE_INTERFACE);
        let vip = VIPS[0].parse().unwrap();
        gate.drop_refusals_until(distant_future());
        assert!(!silences(NODE_INTERFACE, vip).unwrap());
        gate.close_at(clock::now().boot);
        assert!(silences(NODE_INTERFACE, vip).unwrap());

        // The next agent must not take the deadline for the end of the lease.
        let next = Gate::load(&[vip], &[NODE_INTERFACE]).unwrap();
        next.cover_vip(0, Some(NODE_INTERFACE)).unwrap();
        assert!(silences(NODE_INTERFACE, vip).unwrap());
    });
}
