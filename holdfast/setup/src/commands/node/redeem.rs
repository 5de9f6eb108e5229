//! The requests of `holdfast join` to the cluster: it exchanges the token for the node's key, and fetches the
//! configuration.
//!
//! The token is one from `holdfast node replace`. Its `doors` are the other nodes, and its `issuer` is the one that
//! created it and keeps the new node's key.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use holdfast_health::status::words;
use holdfast_proto::control::control_client::ControlClient;
use holdfast_proto::control::{Configuration, ConfigurationRequest, JoinToken, Member};
use holdfast_proto::joining::RedeemRequest;
use holdfast_proto::joining::joining_client::JoiningClient;
use holdfast_proto::route::Route;
use holdfast_system::clock::{Clock, boottime, unix_ms};
use holdfast_system::escape;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::pem;

const ANSWER_WITHIN: Duration = Duration::from_secs(5);
const ADMITTED_WITHIN: Duration = Duration::from_secs(60);

/// The CA's certificates, a certificate and its key, as PEM.
pub(super) type Identity = [String; 3];

/// Returns the temporary identity in the token, which is for `redeem`.
pub(super) fn identity(token: &JoinToken) -> Identity {
    [
        token.ca.iter().map(|der| pem::of_certificate(der)).collect(),
        pem::of_certificate(&token.certificate),
        pem::of_key(&token.key),
    ]
}

/// The cluster has refused the token, so this machine has not used it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Refused(String);

/// Fetches the node's identity from the token's issuer. `own` is this machine's address. `machine` is a secret of this
/// machine, with which it can repeat the request.
pub(super) async fn redeem(token: &JoinToken, own: IpAddr, machine: &str) -> anyhow::Result<Identity> {
    let invited = identity(token);
    let Some(issuer) = token.doors.iter().find(|peer| peer.name == token.issuer) else {
        let why = format!(
            "a release before 0.4.0 has made this token. Create a new one with `holdfast node replace {}`",
            token.node
        );
        return Err(Refused(why).into());
    };
    // The outer error is retried. The inner one is the issuer's refusal of the token, which is final.
    let ask = async || {
        let channel = connect(issuer, own, &invited).await?;
        let machine = blake3::hash(machine.as_bytes()).as_bytes().to_vec();
        match JoiningClient::new(channel).redeem(RedeemRequest { machine }).await {
            Err(status) if status.code() == Code::FailedPrecondition => Ok(Err(status.message().to_owned())),
            answer => Ok(Ok(answer.map_err(|status| refusal(&status))?.into_inner())),
        }
    };
    let answer = until_admitted(async || with_timeout(ask()).await).await.with_context(|| {
        let expiry = match unix_ms() < token.expires_unix_ms {
            true => String::new(),
            false => format!(", which has expired at {}", Clock::read().at(token.expires_unix_ms)),
        };
        format!(
            "{} ({}) must accept this token{expiry}. Start that node, or create a new token with `holdfast node replace {}`",
            issuer.name, issuer.address, token.node
        )
    })?;
    let advice = format!("Create a new token with `holdfast node replace {}`", token.node);
    let credentials = answer.map_err(|why| Refused(format!("{}. {advice}", escape::printable(&why))))?;
    let [ca, ..] = invited;
    Ok([ca, credentials.certificate, credentials.key])
}

/// Returns the configuration of the first node that answers.
pub(super) async fn configuration(
    token: &JoinToken,
    own: IpAddr,
    identity: &Identity,
) -> anyhow::Result<Configuration> {
    let ask = async |peer: &Member| {
        let mut client = ControlClient::new(connect(peer, own, identity).await?);
        let answer = client.get_configuration(ConfigurationRequest {}).await;
        let answer = answer.map_err(|status| refusal(&status))?.into_inner();
        ensure!(
            answer.revision >= token.revision,
            "it does not know the new node's address yet; try again in a few seconds"
        );
        Ok(answer)
    };
    let ask_each = async || {
        let mut why = Vec::new();
        for peer in &token.doors {
            match with_timeout(ask(peer)).await {
                Ok(answer) => return Ok(answer),
                Err(error) => why.push(format!("{} ({}): {error:#}", peer.name, peer.address)),
            }
        }
        bail!(
            "cannot fetch the configuration from any node of cluster {}:\n  {}",
            token.cluster,
            why.join("\n  ")
        )
    };
    until_admitted(ask_each).await
}

/// Repeats a request until it succeeds, for up to `ADMITTED_WITHIN`. The other nodes need some seconds to learn a new
/// address and to admit it in their firewalls.
async fn until_admitted<T>(request: impl AsyncFn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let began = boottime();
    loop {
        match request().await {
            Err(_) if boottime() < began + ADMITTED_WITHIN => tokio::time::sleep(Duration::from_secs(1)).await,
            outcome => return outcome,
        }
    }
}

async fn with_timeout<T>(answer: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let answer = tokio::time::timeout(ANSWER_WITHIN, answer).await;
    answer.map_err(|_| anyhow!("no answer within {} s", ANSWER_WITHIN.as_secs()))?
}

fn refusal(status: &Status) -> anyhow::Error {
    anyhow!(words::refusal(status))
}

async fn connect(peer: &Member, own: IpAddr, [ca, certificate, key]: &Identity) -> anyhow::Result<Channel> {
    let address: IpAddr = (peer.address.parse()).context("the token has no valid address for this node")?;
    let port = u16::try_from(peer.control_port).context("the token has no valid port for this node")?;
    let route = Route {
        tls: holdfast_config::tls::client(ca, Some((certificate, key)))?,
        from: own,
        to: SocketAddr::new(address, port),
        name: peer.name.clone(),
    };
    Ok(route.connect().await?)
}
