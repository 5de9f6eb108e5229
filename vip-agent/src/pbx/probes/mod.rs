//! The health probes of units. Each one ends within its timeout.

mod cause;
mod command;
mod http;
mod sip;

use std::time::Duration;

use holdfast_config::{Config, Health};
use tokio::net::TcpStream;

pub(crate) use cause::{cause_of, explain_shortage};
pub(crate) use command::{output_of, run};

use self::sip::AnswerFrom;
use crate::error::{Error, Result};
use crate::pbx::units::Environment;

/// Runs each probe of the critical units once, whoever has started them.
pub async fn probe_units(config: &Config) -> Result<()> {
    for unit in config.units.iter().filter(|unit| unit.critical) {
        let environment = Environment::of_node(config).with("HOLDFAST_UNIT", &unit.name);
        // Before a migration and after `holdfast leave`, no agent makes the VIP the source of the PBX's answers.
        let probes = unit
            .probes
            .iter()
            .map(|probe| probe_from(&probe.health, &environment, unit.health_timeout, AnswerFrom::Anywhere));
        futures::future::join_all(probes)
            .await
            .into_iter()
            .collect::<Result<()>>()?;
    }
    Ok(())
}

/// Runs all probes at once, and returns their results in order.
pub(crate) async fn probe_all(
    probes: impl IntoIterator<Item = &Health>,
    environment: &Environment,
    within: Duration,
) -> Vec<Result<()>> {
    let mut all = Vec::new();
    for health in probes {
        all.push(probe(health, environment, within));
    }
    futures::future::join_all(all).await
}

pub(crate) async fn probe(health: &Health, environment: &Environment, within: Duration) -> Result<()> {
    probe_from(health, environment, within, AnswerFrom::Target).await
}

async fn probe_from(health: &Health, environment: &Environment, within: Duration, from: AnswerFrom) -> Result<()> {
    match health {
        Health::Command(words) => command::run_probe(words, environment, within).await,
        Health::Sip(target) => with_timeout(within, &sip::describe(target), sip::options(target, from)).await,
        Health::Tcp(address) => {
            let doing = format!("connecting to {address}");
            let connect = async { TcpStream::connect(*address).await.map(drop).map_err(Error::io(&doing)) };
            with_timeout(within, &doing, connect).await
        }
        Health::Http(url) => with_timeout(within, &http::describe(url), http::get(url)).await,
    }
}

/// Runs a probe with a timeout. `doing` describes the probe in the error.
pub(crate) async fn with_timeout(within: Duration, doing: &str, probe: impl Future<Output = Result<()>>) -> Result<()> {
    let slow = || Error::NoAnswer {
        doing: doing.to_owned(),
        after: within,
    };
    tokio::time::timeout(within, probe)
        .await
        .unwrap_or_else(|_| Err(slow()))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    const WITHIN: Duration = Duration::from_millis(300);

    fn words(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    async fn run(words: &[String], within: Duration) -> Result<()> {
        super::run(words, &Environment::default(), within).await
    }

    async fn probe(health: &Health, within: Duration) -> Result<()> {
        super::probe(health, &Environment::default(), within).await
    }

    fn shell(line: &str) -> Vec<String> {
        vec!["/bin/sh".to_owned(), "-c".to_owned(), line.to_owned()]
    }

    #[tokio::test]
    async fn a_child_that_keeps_the_output_open_does_not_delay_the_answer() {
        let within = Duration::from_secs(3);
        run(&shell("sleep 5 & exit 0"), within).await.unwrap();
        let failed = run(&shell("sleep 5 & echo broken; exit 1"), within).await;
        let failed = failed.unwrap_err().sentence();
        assert!(failed.contains("last output: broken"), "{failed}");
    }

    #[tokio::test]
    async fn much_output_does_not_block_a_command() {
        let failed = run(&shell("seq 200000; exit 1"), Duration::from_secs(20)).await;
        let failed = failed.unwrap_err().sentence();
        assert!(failed.ends_with("last output: 200000"), "{failed}");
    }

    #[tokio::test]
    async fn only_a_probe_runs_ahead_of_other_processes() {
        let is_urgent = shell("test $(nice) -lt -10");
        let within = Duration::from_secs(20);
        assert!(run(&is_urgent, within).await.is_err());
        let result = probe(&Health::Command(is_urgent), within).await;
        assert_eq!(result.is_ok(), rustix::process::geteuid().is_root());
    }

    #[tokio::test]
    async fn each_probe_has_its_own_result() {
        let environment = Environment::default().with("HOLDFAST_NODE", "n2");
        let check = async |lines: [&str; 2]| {
            let probes = lines.map(|line| Health::Command(shell(line)));
            probe_all(&probes, &environment, Duration::from_secs(5)).await
        };
        assert!(matches!(
            check(["false", "test $HOLDFAST_NODE = n2"]).await[..],
            [Err(_), Ok(())]
        ));
    }

    #[tokio::test]
    async fn no_failure_shows_the_arguments_or_the_url() {
        let mut probes = Vec::from(["/bin/false s3cret", "/absent s3cret"].map(|line| Health::Command(words(line))));
        probes.push(Health::Command(shell("sleep 5 # s3cret")));
        for answer in ["", "HTTP/1.1 500 No\r\n\r\n"] {
            probes.push(Health::Http(format!(
                "http://user:s3cret@{}/s3cret?key=s3cret",
                server_answering(answer).await
            )));
        }
        for result in probe_all(&probes, &Environment::default(), WITHIN).await {
            let why = result.unwrap_err().sentence();
            assert!(!why.contains("s3cret"), "{why}");
        }
    }

    async fn server_answering(answer: &'static str) -> std::net::SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let _ = stream.read(&mut [0; 1024]).await;
            let _ = stream.write_all(answer.as_bytes()).await;
            tokio::time::sleep(Duration::from_secs(5)).await;
        });
        address
    }

    #[tokio::test]
    async fn a_command_is_judged_by_its_exit_code_and_its_time() {
        assert!(run(&words("true"), WITHIN).await.is_ok());
        let failed = run(&words("ls /no/such/folder"), WITHIN).await.unwrap_err().sentence();
        assert!(failed.contains("No such file"), "{failed}");
        assert!(matches!(
            run(&words("sleep 5"), WITHIN).await,
            Err(Error::CommandSlow { .. })
        ));
        assert!(matches!(
            run(&words("/no/such/program"), WITHIN).await,
            Err(Error::Spawn { .. })
        ));
    }

    #[tokio::test]
    async fn a_connection_is_enough_for_tcp() {
        let address = server_answering("").await;
        assert!(probe(&Health::Tcp(address), WITHIN).await.is_ok());
        let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        assert!(probe(&Health::Tcp(closed), WITHIN).await.is_err());
    }

    #[tokio::test]
    async fn http_wants_a_status_of_200_to_299() {
        let url = |address| Health::Http(format!("http://{address}/health"));
        let healthy = server_answering("HTTP/1.1 204 No Content\r\n\r\n").await;
        assert!(probe(&url(healthy), WITHIN).await.is_ok());
        let unhealthy = server_answering("HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n").await;
        let why = probe(&url(unhealthy), WITHIN).await.unwrap_err().sentence();
        assert!(why.contains("503"), "{why}");
        let silent = server_answering("").await;
        assert!(probe(&url(silent), WITHIN).await.is_err());
    }
}
