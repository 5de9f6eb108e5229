//! Nodes on different networks, with the real Kamailio. The third machine is 30 ms away.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::{Child, Command};

use holdfast_tests::clock::{now, pause};
use holdfast_tests::lab::netns::Netns;
use holdfast_tests::machines::Distance;
use holdfast_tests::phones::{Account, Call, Network, Side};
use holdfast_tests::process::run_ok;

use super::*;

const THREE_NETWORKS: [&str; 3] = ["10.0.0.131", "10.0.1.132", "10.0.2.133"];
const ROUTED_VIP: &str = "10.0.9.130";
const STATUS: &str = "holdfast status || true";

fn boot(addresses: [&'static str; 3], vip: &'static str) -> (Machines, Distance) {
    let machines = Machines::boot_with_pbx(addresses, vip).unwrap();
    let distance = Distance::add(&machines, Duration::from_millis(30)).unwrap();
    install(&machines);
    (machines, distance)
}

fn on_router(router: &Netns, script: &str) -> anyhow::Result<String> {
    let mut command = Command::new("sh");
    router.enter(command.args(["-ec", script]))?;
    run_ok(&mut command, PATIENCE)
}

/// Adds these lines to a table of the configuration.
fn configure(machine: &Machine, table: &str, lines: &str) {
    write(machine, "/root/lines", &format!("{lines}\n"));
    sh(
        machine,
        &format!(r"sed --in-place '/^\[{table}\]/r /root/lines' /etc/holdfast/holdfast.toml; holdfast config apply"),
    );
}

struct Calls {
    all: Vec<Call>,
    _phones: Network,
}

impl Calls {
    fn begin(machines: &Machines) -> Self {
        sh(
            active(machines),
            "holdfast wait; seq --format %g,secret 100 119 | /etc/holdfast/kamailio/add-subscribers.sh",
        );
        let network = Network::new(
            machines.switch_netns(),
            [10, 0, 0, 254].into(),
            machines.vip().parse().unwrap(),
        );
        let phone = |number: u8| {
            network
                .register(Account {
                    name: number.to_string(),
                    password: "secret".into(),
                })
                .unwrap()
        };
        let all = (100..110)
            .map(|it| Call::dial(&network, &phone(it), &phone(it + 10), PATIENCE).unwrap())
            .collect();
        pause(Duration::from_secs(2));
        Self { all, _phones: network }
    }

    fn survive<T>(&self, name: &str, event: impl FnOnce() -> T) {
        let began = now();
        event();
        let ended = now() + Duration::from_secs(1);
        wait_for(name, PATIENCE, || {
            Ok(self.all.iter().all(|it| it.has_audio_since(ended)).then_some(()))
        })
        .unwrap();
        let silence = self
            .all
            .iter()
            .map(|it| it.longest_silence(began, now()))
            .max()
            .unwrap();
        eprintln!("silence in the {name}: {silence:.1?}");
    }

    fn end(self) {
        self.all
            .iter()
            .for_each(|it| assert_eq!(it.hang_up(Side::Caller, PATIENCE).unwrap(), 200));
    }
}

#[test]
fn a_remote_third_node_gives_the_quorum_and_outlasts_the_site() {
    let (machines, distance) = &boot(["10.0.0.131", "10.0.0.132", "10.0.2.133"], VIP);
    let ([setup], n3) = (blocks("networks", "A remote third node"), &machines.all()[2]);
    set_up(machines, &format!("{setup} --log-mib 256"), "");
    sh(
        n3,
        "holdfast wait; holdfast config validate --strict; holdfast doctor | grep 'round trip to n1 is [3-9]'",
    );
    let (calls, first) = (Calls::begin(machines), active(machines));
    let second = &machines.all()[usize::from(first.name() == "n1")];

    configure(first, "cluster", "remote_mbit_s = 10");
    let limit = "ss --tcp --info dst 10.0.2.133:7400 | grep --count 'pacing_rate [^ ]*/' || true";
    wait_output(first, limit, "1");
    calls.survive("loss of the remote link", || {
        machines.set_link("n3", false).unwrap();
        sh(first, "head --bytes 12M /dev/urandom >/var/lib/pbx/large; sleep 4");
        machines.set_link("n3", true).unwrap();
        let (began, before) = (now(), distance.bytes());
        sh(first, "holdfast wait --node n3");
        // A slow machine can only lower the rate. The count includes headers, acknowledgements and status.
        let mbit_s = (distance.bytes() - before) as f64 / began.elapsed().as_secs_f64() / 125_000.0;
        assert!(mbit_s < 14.0, "{mbit_s} Mbit/s");
    });
    calls.survive("loss of the standby during a catch-up", || {
        on_router(
            &machines.switch_netns(),
            "tc qdisc add dev port2 root tbf rate 20mbit burst 32k latency 50ms",
        )
        .unwrap();
        sh(first, "dd if=/dev/urandom of=/var/lib/pbx/backlog bs=32k count=700");
        let drained = sh(
            first,
            &format!(
                "if holdfast node drain --no-wait {0}; then exit 1; fi; holdfast node undrain {0}",
                second.name()
            ),
        );
        assert!(drained.contains("until a catch-up ends: n3 is") && drained.contains("round trip"));
        machines.set_link(second.name(), false).unwrap();
        sh(
            first,
            &format!(
                "for look in $(seq 60); do ip address | grep --quiet {VIP}/; sleep 0.1; done; rm /var/lib/pbx/backlog"
            ),
        );
        machines.set_link(second.name(), true).unwrap();
        sh(
            first,
            &format!("holdfast wait --node {}; holdfast wait --node n3", second.name()),
        );
    });
    assert_eq!(active(machines).name(), first.name());

    calls.survive("cut", || machines.set_link(first.name(), false).unwrap());
    assert!(wait_output(second, STATUS, "writes-wait-for-remote").contains("n3, with a round trip of"));
    wait_output(second, limit, "0");
    machines.set_link(first.name(), true).unwrap();
    sh(second, &format!("holdfast wait --node {}", first.name()));
    calls.survive("switchover", || {
        sh(second, "holdfast switchover; holdfast wait; sleep 6")
    });
    calls.end();

    // Only one standby can probe, so a phone that asks in vain stands in for the other.
    wait_output(first, STATUS, "Calls: 0");
    sh(
        first,
        "nft 'add table ip site; add chain ip site in { type filter hook input priority 0; iif eth0 udp dport 5060 drop; }'",
    );
    wait_for("a failover", PATIENCE, || {
        ask_phone(machines, Duration::from_secs(1)).map(Some)
    })
    .unwrap();

    // With one server off, the remote node has confirmed every write that returns.
    machines.power_off(first.name()).unwrap();
    let checksums = "cksum large confirmed";
    let confirmed = sh(
        second,
        &format!("cd /var/lib/pbx; for line in $(seq 50); do echo $line >>confirmed; done; {checksums}"),
    );
    machines.power_off(second.name()).unwrap();
    let [export, recover] = blocks("networks", "The site is lost");
    sh(n3, &format!("echo pbx | ({export})"));
    assert_eq!(sh(n3, &format!("cd /srv/exported; {checksums}")), confirmed);
    refused(n3, "holdfast recover --alone", "may still be serving");
    sh(
        n3,
        r#"sed --in-place '/^priority = 0/d; s/10\.0\.0\.130/10.0.2.130/g; s/^# interface = "eth0".*/interface = "eth0"/' /etc/holdfast/holdfast.toml"#,
    );
    assert!(sh(n3, &format!("printf 'yes\\npbx\\n' | {recover}")).contains("Both n1 and n2 must be off"));
    wait_output(n3, "holdfast health || true", "n3 is serving");
    assert_eq!(sh(n3, &format!("cd /var/lib/pbx; {checksums}")), confirmed);
}

#[test]
fn wireguard_connects_a_remote_node_to_servers_behind_nat() {
    const PUBLIC: &str = "10.0.2.133";
    let machines = &Machines::boot_with_pbx(["10.0.0.131", "10.0.0.132", PUBLIC], VIP).unwrap();
    let [n1, n2, n3] = install(machines);
    // The site's router translates addresses, admits no connection from outside, and has a line with the MTU of PPPoE.
    let nft = format!("chroot {}/root nft", n3.directory().display());
    let rules = "add table ip site; add chain ip site out { type nat hook postrouting priority 100; oif port2 masquerade; }; \
                 add chain ip site wall { type filter hook forward priority 0; iif port2 ct state new drop; }";
    on_router(
        &machines.switch_netns(),
        &format!("{nft} '{rules}'; ip link set port2 mtu 1492"),
    )
    .unwrap();
    sh(n3, "ip link set eth0 mtu 1492");

    let [make_key, start, setup] = blocks("networks", "A tunnel with WireGuard");
    let keys = [n1, n2, n3].map(|machine| sh(machine, &make_key));
    let page = fs::read_to_string("../docs/networks.md").unwrap();
    let files = Vec::from_iter(
        page.split("```ini\n")
            .skip(1)
            .filter_map(|rest| rest.split("```").next()),
    );
    for (machine, file) in [(n3, files[1]), (n1, files[0]), (n2, files[0])] {
        let mut text = file.replace("203.0.113.7", PUBLIC);
        for (name, key) in ["N1_KEY", "N2_KEY", "N3_KEY"].into_iter().zip(&keys) {
            text = text.replace(name, key);
        }
        write(machine, "/etc/wireguard/wg0.conf", &text);
        sh(machine, &start);
    }
    set_up(machines, &format!("{setup} --log-mib 256"), "");
    let (calls, first) = (Calls::begin(machines), active(machines));
    let second = if first.name() == "n1" { n2 } else { n1 };
    sh(n3, "holdfast wait; holdfast doctor");

    // The active node's end of the tunnel changes its source address in each move.
    calls.survive("switchover", || sh(first, "holdfast switchover; holdfast wait"));
    calls.survive("cut", || machines.set_link(second.name(), false).unwrap());
    sh(
        first,
        "dd if=/dev/urandom of=/var/lib/pbx/large bs=1M count=8 conv=fsync",
    );
    machines.set_link(second.name(), true).unwrap();
    calls.end();
    machines.power_cycle("n3").unwrap();
    sh(first, "holdfast wait --node n3; holdfast wait");
}

struct Router(Child);

impl Drop for Router {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

#[test]
fn bird_moves_a_routed_vip_between_three_networks() {
    let (machines, _distance) = &boot(THREE_NETWORKS, ROUTED_VIP);
    let [n1, n2, n3] = machines.all() else { unreachable!() };
    let mut settings = r#"router id 10.0.0.254; protocol device {} protocol kernel { ipv4 { export all; }; }
        protocol bfd { interface "*" { interval 100 ms; multiplier 9; }; }"#
        .to_owned();
    for (machine, address) in machines.all().iter().zip(THREE_NETWORKS) {
        settings += &format!(
            "protocol bgp {{ local as 65000; neighbor {address} as 65001; bfd; check link off; error wait time 1, 2; ipv4 {{ import all; export none; }}; }}"
        );
        let edit = format!("s/10.0.0.131/{address}/; s/10.0.0.254/{}254/", &address[..7]);
        sh(
            machine,
            &format!(
                "sed '{edit}' /usr/share/holdfast/deploy/examples/bird.conf >/etc/bird/bird.conf; systemctl enable --now bird"
            ),
        );
    }
    write(n3, "/router.conf", &settings);
    let mut bird = Command::new("chroot");
    bird.arg(n3.directory().join("root"))
        .args("bird -f -c /router.conf -s /router.ctl".split(' '));
    machines.switch_netns().enter(&mut bird).unwrap();
    let _router = Router(bird.spawn().unwrap());
    let [setup] = blocks("networks", "A routed address");
    set_up(
        machines,
        &format!("{setup} --log-mib 256 --priority n1=3 --priority n2=2"),
        "",
    );
    sh(n1, "holdfast if-active false || exit 0; holdfast switchover n1");
    let calls = Calls::begin(machines);

    // The router's link stays up, so only BFD tells it.
    calls.survive("cut", || {
        let began = now();
        machines.set_link("n1", false).unwrap();
        let withdrawn = format!("while ip route show {ROUTED_VIP} | grep --quiet 10.0.0.131; do sleep 0.02; done");
        on_router(&machines.switch_netns(), &withdrawn).unwrap();
        eprintln!("the route was withdrawn after {:.1?}", began.elapsed());
    });
    machines.set_link("n1", true).unwrap();
    wait_output(n1, "birdc show protocols uplink", "Established");
    sh(n2, "holdfast wait --node n1; sleep 12; holdfast health");
    calls.survive("switchover", || sh(n2, "holdfast switchover n1; sleep 8"));
    // The PBX passes over the preferred standby, which could not announce the VIP.
    sh(n2, "systemctl stop bird");
    assert!(!wait_output(n1, STATUS, "no BGP session").contains("n2 and n3 could take over"));
    calls.survive("end of BIRD", || sh(n1, "systemctl stop bird"));
    assert_eq!(active(machines).name(), "n3");
    for server in [n1, n2] {
        sh(server, "systemctl start bird");
    }
    wait_output(n3, STATUS, "n2 could take over");
    calls.end();

    // Without BFD, only the example's hold time makes the router withdraw the route before BIRD's default of 240 s.
    write(
        n3,
        "/router.conf",
        &settings
            .replace(" bfd; ", " ")
            .replace("protocol bfd {", "protocol bfd { disabled;"),
    );
    let birdc = format!("chroot {}/root birdc -s /router.ctl", n3.directory().display());
    on_router(&machines.switch_netns(), &format!("{birdc} configure")).unwrap();
    sh(n3, "sleep 10");
    let serving = active(machines);
    let number = machines
        .all()
        .iter()
        .position(|it| it.name() == serving.name())
        .unwrap();
    let is_routed = format!("ip route show {ROUTED_VIP} | grep --quiet {}", THREE_NETWORKS[number]);
    on_router(
        &machines.switch_netns(),
        &format!("until {is_routed}; do sleep 0.1; done"),
    )
    .unwrap();
    let began = now();
    machines.set_link(serving.name(), false).unwrap();
    on_router(
        &machines.switch_netns(),
        &format!("while {is_routed}; do sleep 0.02; done"),
    )
    .unwrap();
    eprintln!("without BFD, the route was withdrawn after {:.1?}", began.elapsed());
}

/// A stand-in for a cloud's API. `/acquire` routes the VIP to the caller, and `/check` tells whether it is.
fn serve_api(router: Netns) {
    let listener = router.run(|| Ok(TcpListener::bind("10.0.0.254:80")?)).unwrap();
    std::thread::spawn(move || {
        while let Ok((mut stream, caller)) = listener.accept() {
            let request = String::from_iter(
                BufReader::new(&stream)
                    .lines()
                    .map_while(Result::ok)
                    .take_while(|it| !it.is_empty()),
            );
            let script = match request.starts_with("GET /acquire") {
                true => format!("ip route replace {ROUTED_VIP} via {}", caller.ip()),
                false => format!("ip route show {ROUTED_VIP} | grep {}", caller.ip()),
            };
            drop(write!(
                stream,
                "HTTP/1.0 {}\r\n\r\n",
                on_router(&router, &script).map_or(409, |_| 200)
            ));
        }
    });
}

#[test]
fn a_late_request_to_an_api_is_undone() {
    let (machines, _distance) = &boot(THREE_NETWORKS, ROUTED_VIP);
    let [n1, n2, _] = machines.all() else { unreachable!() };
    serve_api(machines.switch_netns());
    let [setup] = blocks("networks", "A routed address");
    set_up(machines, &format!("{setup} --log-mib 256 --priority n3=0"), "");
    // Like a cloud's own program, this one cannot choose its source address.
    let command = "['/bin/sh', '-c', 'curl --noproxy 10.0.0.254 -fsS --max-time 2 10.0.0.254/$HOLDFAST_VIP_ACTION']";
    configure(n1, "vip", &format!("acquire = {command}"));
    sh(n1, "holdfast cluster restart");
    let (calls, old) = (Calls::begin(machines), active(machines));
    let new = if old.name() == "n1" { n2 } else { n1 };
    let late_request = "curl --noproxy 10.0.0.254 -fsS 10.0.0.254/acquire";
    calls.survive("switchover", || sh(old, "sleep 4; holdfast switchover"));
    calls.survive("late request", || sh(old, late_request));
    sh(new, "sleep 10; holdfast wait");
    assert_eq!(active(machines).name(), new.name());
    calls.end();

    // A stopped PBX answers no probe, so only `check` can tell.
    configure(n1, "vip", &format!("check = {command}"));
    sh(n1, "holdfast cluster restart");
    let server = active(machines);
    sh(server, "holdfast pbx stop");
    sh(&machines.all()[2], late_request);
    wait_output(server, STATUS, "vip-elsewhere");
    wait_for("the VIP", PATIENCE, || machines.ping_vip().map(Some)).unwrap();
}
