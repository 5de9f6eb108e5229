//! Every request to a peer's control port goes through here: one channel for each peer, deadlines and typed errors.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_config::Node;
use holdfast_health::status::words;
use holdfast_proto::route::Route;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::node::live::{Current, Live};

const KEEPALIVE_EVERY: Duration = Duration::from_secs(2);
const KEEPALIVE_WITHIN: Duration = Duration::from_secs(3);

/// Why a request to a peer failed. Each message is a clause in which "it" means the peer.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    #[error("it was removed from the cluster")]
    NotAMember,
    #[error("no answer within {}", humantime::format_duration(*.0))]
    Timeout(Duration),
    #[error("{0}")]
    Unreachable(String),
    #[error("it is being resynced, or runs another release")]
    Unsupported,
    #[error("{}", words::refusal(.0))]
    Refused(Status),
}

impl From<Status> for PeerError {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::Unimplemented => Self::Unsupported,
            _ if std::error::Error::source(&status).is_some() => Self::Unreachable(words::refusal(&status)),
            _ => Self::Refused(status),
        }
    }
}

impl PeerError {
    /// Converts the error to the answer for a caller whose request was forwarded to `peer`.
    pub fn forwarded_to(self, peer: &str) -> Status {
        match self {
            Self::Refused(status) => status,
            other => Status::unavailable(format!("asking {peer}: {other}")),
        }
    }
}

/// Waits up to `limit` for an answer, or for the next message of a stream.
pub async fn within<T>(limit: Duration, answer: impl Future<Output = Result<T, Status>>) -> Result<T, PeerError> {
    Ok(tokio::time::timeout(limit, answer)
        .await
        .map_err(|_| PeerError::Timeout(limit))??)
}

pub struct Client {
    live: Arc<Live>,
    /// Each peer's channel, with the addresses and certificates for which it was made.
    channels: Mutex<BTreeMap<String, (Arc<Current>, Channel)>>,
}

impl Client {
    pub fn new(live: Arc<Live>) -> Self {
        Self {
            live,
            channels: Mutex::default(),
        }
    }

    /// Returns the peers that were not removed.
    pub fn names(&self) -> Vec<String> {
        let current = self.live.current();
        current.peers().map(|(_, node)| node.name.clone()).collect()
    }

    /// Returns the shared channel to a peer. The returned channel keeps its address even if the peer moves later.
    pub fn channel(&self, name: &str) -> Result<Channel, PeerError> {
        let (current, mut channels) = (self.live.current(), self.channels.lock());
        if channels
            .get(name)
            .is_none_or(|(made_for, _)| !Arc::ptr_eq(made_for, &current))
        {
            channels.insert(name.to_owned(), (current, self.bulk_channel(name)?));
        }
        Ok(channels[name].1.clone())
    }

    /// Returns a new channel, for a transfer that must not delay other requests.
    pub fn bulk_channel(&self, name: &str) -> Result<Channel, PeerError> {
        let current = self.live.current();
        let peer = current.node(name).filter(|peer| !peer.removed);
        Ok(channel(&current, peer.ok_or(PeerError::NotAMember)?))
    }

    pub async fn call<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        name: &str,
        limit: Duration,
        request: impl FnOnce(Channel) -> F,
    ) -> Result<T, PeerError> {
        let channel = self.channel(name)?;
        within(limit, request(channel)).await.map(Response::into_inner)
    }
}

/// Returns a channel from this node's static address to a peer's control port. It connects on first use.
fn channel(current: &Current, peer: &Node) -> Channel {
    let route = Route {
        tls: (*current.tls.client).clone(),
        from: current.own().address,
        to: peer.control(),
        name: peer.name.clone(),
    };
    // Keepalive pings replace a dead connection. After a network outage, the old connection would otherwise stay silent
    // for about as long as the outage lasted.
    route.connect_lazy(|endpoint| {
        endpoint
            .http2_keep_alive_interval(KEEPALIVE_EVERY)
            .keep_alive_timeout(KEEPALIVE_WITHIN)
    })
}

/// Forwards a stream of events from the active node to the caller.
pub fn forward<T: Send + 'static>(mut from: tonic::Streaming<T>, to: mpsc::Sender<Result<T, Status>>) {
    tokio::spawn(async move {
        while let Some(event) = from.message().await.transpose() {
            let last = event.is_err();
            if to.send(event).await.is_err() || last {
                return;
            }
        }
    });
}
