use holdfast_config::{Health, SipTarget, SipTransport, UnitControl};
use vip_agent_core::Check;

use super::*;

const YES: &str = "/bin/true";
const NO: &str = "/bin/false";

impl Runner {
    /// Returns the core's verdict on the answer to this verb.
    async fn verdict(&self, verb: Verb) -> Check {
        let Outcome::Observed(observation) = self.perform(verb).await else {
            panic!("{verb:?} is no question");
        };
        observation.verdict(&Unit::named("pbx"), false)
    }

    async fn seen(&self) -> Seen {
        let check = self.verdict(Verb::Check).await;
        match check.probes.into_iter().flatten().next() {
            Some(why) if check.seen == Seen::Healthy => Seen::Unhealthy(why),
            _ => check.seen,
        }
    }
}

fn runner(status: &[&str], health: Option<&str>) -> Runner {
    runner_with(status, &[YES], health)
}

fn runner_with(status: &[&str], kill: &[&str], health: Option<&str>) -> Runner {
    let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
    let control = UnitControl::Command {
        start: words(&[YES]),
        stop: Vec::new(),
        status: words(status),
        kill: words(kill),
        revive: Vec::new(),
    };
    let unit = Unit {
        probes: Vec::from_iter(health.map(|program| Health::Command(words(&[program])).into())),
        ..Unit::new("pbx", control)
    };
    let directory = tempfile::tempdir().unwrap();
    let environment = Environment::default().with("HOLDFAST_MOUNT", "/srv/pbx");
    Runner::new(
        &unit,
        &environment,
        &UnitContext::for_socket(&directory.path().join("holdfast.sock")),
    )
}

#[tokio::test]
async fn a_status_that_needs_the_mount_leaves_the_answer_to_the_cgroup() {
    let unsure = ["/bin/sh", "-c", "exit 4"];
    assert_eq!(
        runner_with(&unsure, &[], None).verdict(Verb::Look).await.seen,
        Seen::NotRunning
    );
    let on_mount = ["/bin/sh", "-c", "exit 4", "-D", "/srv/pbx/postgresql"];
    assert_eq!(
        runner_with(&on_mount, &[YES], None).verdict(Verb::Look).await.seen,
        Seen::NotRunning
    );
    assert!(matches!(
        runner_with(&unsure, &[YES], None).verdict(Verb::Look).await.seen,
        Seen::Unclear(_)
    ));
}

#[tokio::test]
async fn a_start_that_leaves_no_process_has_failed_if_there_is_no_status() {
    assert!(matches!(
        runner(&[], None).perform(Verb::Start).await,
        Outcome::StartFailed(_)
    ));
    assert_eq!(runner(&[YES], None).perform(Verb::Start).await, Outcome::Started);
}

#[tokio::test]
async fn a_probe_that_passes_does_not_make_a_stopped_unit_healthy() {
    let odd = runner(&[NO], Some(YES));
    assert!(matches!(odd.seen().await, Seen::Unhealthy(_)));
    assert_eq!(odd.verdict(Verb::Look).await.seen, Seen::NotRunning);
    assert_eq!(runner(&[YES], Some(YES)).seen().await, Seen::Healthy);
    assert_eq!(runner(&[NO], None).seen().await, Seen::NotRunning);
    assert_eq!(runner(&[NO], Some(NO)).seen().await, Seen::NotRunning);
}

#[tokio::test]
async fn an_inconclusive_status_command_leaves_the_state_to_the_probes() {
    let directory = tempfile::tempdir().unwrap();
    let script = directory.path().join("status");
    std::fs::write(&script, "#!/bin/sh\nexit 4\n").unwrap();
    std::fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let status = [script.to_str().unwrap()];
    assert!(matches!(runner(&status, None).seen().await, Seen::Unclear(_)));
    assert!(matches!(
        runner(&status, None).verdict(Verb::Look).await.seen,
        Seen::Unclear(_)
    ));
    assert_eq!(runner(&status, Some(YES)).seen().await, Seen::Healthy);
    assert!(matches!(runner(&status, Some(NO)).seen().await, Seen::Unhealthy(_)));
}

#[tokio::test]
async fn the_state_is_unclear_if_both_probe_and_status_command_are_inconclusive() {
    let directory = tempfile::tempdir().unwrap();
    let script = directory.path().join("unsure");
    std::fs::write(&script, "#!/bin/sh\nexit 4\n").unwrap();
    std::fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let unsure = script.to_str().unwrap();
    assert!(matches!(runner(&[unsure], Some(unsure)).seen().await, Seen::Unclear(_)));
    assert!(matches!(runner(&[YES], Some(unsure)).seen().await, Seen::Unhealthy(_)));
    assert_eq!(runner(&[NO], Some(unsure)).seen().await, Seen::NotRunning);
}

#[tokio::test]
async fn a_running_unit_whose_probe_fails_is_unhealthy() {
    assert!(matches!(runner(&[YES], Some(NO)).seen().await, Seen::Unhealthy(_)));
}

#[tokio::test]
async fn a_foreground_process_that_is_gone_is_dead_whatever_its_probe_says() {
    assert_eq!(runner(&[], Some(YES)).seen().await, Seen::NotRunning);
}

#[tokio::test]
async fn the_probe_decides_if_the_status_command_cannot_run() {
    assert_eq!(runner(&["/no/such/program"], Some(YES)).seen().await, Seen::Healthy);
}

/// Starts a SIP server that answers each request with 503, and returns its probe.
async fn busy_pbx() -> Health {
    let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let port = socket.local_addr().unwrap().port();
    tokio::spawn(async move {
        let mut buffer = [0; 2048];
        while let Ok((length, peer)) = socket.recv_from(&mut buffer).await {
            let request = String::from_utf8_lossy(&buffer[..length]);
            let (_, headers) = request.split_once("\r\n").unwrap();
            let answer = format!("SIP/2.0 503 Service Unavailable\r\n{headers}");
            socket.send_to(answer.as_bytes(), peer).await.unwrap();
        }
    });
    Health::Sip(SipTarget {
        transport: SipTransport::Udp,
        host: "127.0.0.1".to_owned(),
        port,
        sends_cancel: false,
    })
}

/// Checks a busy unit whose `calls_command` is this shell script, and returns true if it counts as having calls.
async fn has_calls(runner: &Runner, script: &str, health_timeout: Duration) -> bool {
    runner.reconfigure(&Unit {
        probes: vec![busy_pbx().await.into()],
        health_timeout,
        calls_command: vec!["/bin/sh".to_owned(), "-c".to_owned(), script.to_owned()],
        ..Unit::clone(&runner.unit.settings.get())
    });
    runner.verdict(Verb::Check).await.has_calls
}

#[tokio::test]
async fn the_last_count_stands_while_a_busy_pbx_is_too_slow_to_count_its_calls() {
    const LONG: Duration = Duration::from_secs(60);
    let runner = runner(&[YES], None);
    assert!(has_calls(&runner, "echo 7", LONG).await);
    assert!(has_calls(&runner, "exec sleep 60", Duration::from_millis(700)).await);
    assert!(!has_calls(&runner, "echo 0", LONG).await);
    assert!(!has_calls(&runner, "exec sleep 60", Duration::from_millis(100)).await);
}

#[tokio::test]
async fn the_last_count_stands_while_a_pbx_that_finishes_its_calls_refuses_to_count_them() {
    let shell = |script: &str| ["/bin/sh", "-c", script].map(str::to_owned).to_vec();
    let runner = runner(&[YES], None);
    for (count, has_calls, is_unknown) in [
        ("echo 7", true, false),
        ("exit 1", true, false),
        ("exit 1", true, false),
        ("echo 0", false, false),
        ("exit 1", false, true),
    ] {
        runner.reconfigure(&Unit {
            probes: vec![Health::Command(shell("exit 75")).into()],
            calls_command: shell(count),
            ..Unit::clone(&runner.unit.settings.get())
        });
        let check = runner.verdict(Verb::Check).await;
        assert_eq!((check.has_calls, check.are_calls_unknown), (has_calls, is_unknown));
    }
}

#[tokio::test]
async fn calls_are_not_counted_between_a_start_and_the_first_answer_to_a_probe() {
    let runner = runner(&[YES], Some(NO));
    let mut unit = Unit::clone(&runner.unit.settings.get());
    unit.calls_command = vec!["/bin/echo".to_owned(), "7".to_owned()];
    runner.reconfigure(&unit);
    assert!(runner.verdict(Verb::Check).await.has_calls);

    assert_eq!(runner.perform(Verb::Start).await, Outcome::Started);
    assert!(!runner.verdict(Verb::Check).await.has_calls);
    assert!(runner.count_calls().await.is_err());

    unit.probes = vec![Health::Command(vec![YES.to_owned()]).into()];
    runner.reconfigure(&unit);
    assert_eq!(runner.seen().await, Seen::Healthy);
    assert!(matches!(runner.count_calls().await, Ok(7)));
}

#[tokio::test]
async fn a_unit_that_runs_outside_its_cgroup_gets_the_whole_timeout() {
    let runner = runner(&[YES], None);
    let mut unit = Unit::clone(&runner.unit.settings.get());
    unit.restores_calls = true;
    unit.probes = vec![Health::Command(["/bin/sleep", "2"].map(str::to_owned).into()).into()];
    runner.reconfigure(&unit);
    assert_eq!(runner.perform(Verb::Start).await, Outcome::Started);
    assert_eq!(runner.seen().await, Seen::Healthy);
}
