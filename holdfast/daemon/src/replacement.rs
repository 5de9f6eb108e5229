//! Completes `holdfast node replace`: it hands the new machine its key, and retires the old machine's key once the new
//! one replicates.

use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::node::cadence::next_turn;
use holdfast_cluster::node::invitation::{self, Claim, Invitation, Refusal};
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::orders::Register;
use holdfast_cluster::node::sync::blocking;
use holdfast_proto::joining::joining_server::Joining;
use holdfast_proto::joining::{Credentials, RedeemRequest};
use holdfast_replicator::register::{Environment as _, keys};
use holdfast_replicator::runtime::net::key_fingerprint;
use holdfast_replicator::runtime::net::tls::node_name;
use holdfast_system::clock::unix_ms;
use parking_lot::Mutex;
use tonic::{Request, Response, Status};

use crate::options::directory_of;

const POLL_EVERY: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Replacements {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) register: Arc<Register>,
    /// Held while an invitation's file is read and changed.
    pub(crate) files: Arc<Mutex<()>>,
}

impl Replacements {
    /// Records the peers' keys, applies the retired ones to all connections, and removes invitations that have ended.
    pub(crate) async fn follow(self) {
        loop {
            next_turn(POLL_EVERY).await;
            for (node, key) in self.local.live.take_callers() {
                for (name, value) in keys::observe(&self.register.copy(), &node, &key, self.replicates(&node)) {
                    self.register.set_text(&name, value);
                }
            }
            let copy = self.register.copy();
            self.local.live.current().tls.retired.set(keys::former_keys(&copy));
            let nodes = self.local.config.cluster.nodes.iter().map(|node| node.name.clone());
            for node in nodes.filter(|node| keys::last_replacement(&copy, node).is_some()) {
                let in_use = keys::current_key(&copy, &node).filter(|_| self.replicates(&node));
                let (this, in_use) = (self.clone(), in_use.map(str::to_owned));
                // A failure is retried, and `redeem` refuses an expired invitation anyway.
                let _ = blocking(move || this.remove_if_ended(&node, in_use.as_deref())).await;
            }
        }
    }

    fn replicates(&self, node: &str) -> bool {
        let (view, id) = (self.local.view(), self.local.id_of(node));
        id.and_then(|id| view.peers.get(&id.0)).is_some_and(|peer| peer.up)
    }

    fn remove_if_ended(&self, node: &str, key_in_use: Option<&str>) -> std::io::Result<()> {
        let (directory, _one_at_a_time) = (directory_of(&self.local.config), self.files.lock());
        let last_replacement = keys::last_replacement(&self.register.copy(), node).unwrap_or(0);
        let has_ended = |invitation: Invitation| {
            unix_ms() >= invitation.expires_unix_ms
                || last_replacement > invitation.revision
                || Some(invitation.fingerprint.as_str()) == key_in_use
        };
        match Invitation::read(&directory, node)?.is_some_and(has_ended) {
            true => Invitation::remove(&directory, node),
            false => Ok(()),
        }
    }

    fn redeem_now(&self, node: &str, token: &str, machine: &[u8]) -> Result<Credentials, Status> {
        let (directory, _one_at_a_time) = (directory_of(&self.local.config), self.files.lock());
        let failed = |error| Status::internal(format!("the invitation of {node} in {}: {error}", directory.display()));
        let refused = |why: Refusal| Status::failed_precondition(why.to_string());
        let mut invitation =
            (Invitation::read(&directory, node).map_err(failed)?).ok_or_else(|| refused(Refusal::Gone))?;
        let claim = Claim {
            token,
            machine,
            unix_ms: unix_ms(),
            last_replacement: keys::last_replacement(&self.register.copy(), node).unwrap_or(0),
        };
        invitation.redeem(&claim).map_err(refused)?;
        // The claim must be durable before the key leaves this node.
        invitation.write(&directory, node).map_err(failed)?;
        tracing::info!(node, "the machine that replaces this node has fetched its key");
        let Invitation { certificate, key, .. } = invitation;
        Ok(Credentials { certificate, key })
    }
}

#[tonic::async_trait]
impl Joining for Replacements {
    async fn redeem(&self, request: Request<RedeemRequest>) -> Result<Response<Credentials>, Status> {
        let certificates = request.peer_certs().unwrap_or_default();
        let name = certificates.first().and_then(node_name).unwrap_or_default();
        let current = self.local.live.current();
        let node = invitation::invited_node(&name).and_then(|node| current.node(node));
        let (node, token) = (node.zip(certificates.first().and_then(key_fingerprint)))
            .ok_or_else(|| Status::permission_denied("this request needs the certificate of a join token"))?;
        if node.removed || request.remote_addr().map(|from| from.ip().to_canonical()) != Some(node.address) {
            let why = format!("{} was moved or removed after this token was created", node.name);
            return Err(Status::failed_precondition(why));
        }
        let (this, node) = (self.clone(), node.name.clone());
        let redeemed = blocking(move || this.redeem_now(&node, &token, &request.get_ref().machine));
        redeemed.await?.map(Response::new)
    }
}
