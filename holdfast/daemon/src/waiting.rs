//! Keeps a command with `--when-idle` in the register for as long as that command runs.

use std::sync::Arc;

use holdfast_cluster::node::orders::Register;
use holdfast_health::status::Key;
use holdfast_proto::control::waiting_orders_server::WaitingOrders;
use holdfast_proto::control::{Order, Orders, WaitingOrder};
use holdfast_replicator::register::{self, Environment as _};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

pub(crate) struct WaitingService(Arc<Register>);

impl WaitingService {
    /// Creates the service and withdraws this node's waiting order, if any. Its command ended when the previous daemon
    /// stopped.
    pub(crate) fn new(register: Arc<Register>) -> Self {
        withdraw(&register, |order| order.node == register.own_name());
        Self(register)
    }
}

fn withdraw(register: &Register, is_meant: impl Fn(&Order) -> bool) {
    if Key::Waiting.in_force(&register.current()).is_some_and(is_meant) {
        register.set_value(Key::Waiting, String::new());
    }
}

#[tonic::async_trait]
impl WaitingOrders for WaitingService {
    type AnnounceStream = ReceiverStream<Result<Order, Status>>;

    async fn announce(&self, request: Request<WaitingOrder>) -> Result<Response<Self::AnnounceStream>, Status> {
        let (register, value) = (self.0.clone(), request.into_inner().command);
        let (sender, stream) = mpsc::channel(1);
        // The task outlives the caller, so that it can withdraw the order when the command ends.
        tokio::spawn(async move {
            let mut revision = None;
            let write = async {
                let order = Order {
                    value,
                    ..register::reserve(&*register).await?
                };
                revision = Some(order.revision);
                let changes = Orders {
                    by_key: [(Key::Waiting.to_string(), order.clone())].into(),
                    ..Orders::default()
                };
                register::write(&*register, &changes).await.map(|_| order)
            };
            let stored = write.await.map_err(|error| Status::unavailable(error.to_string()));
            let _ = sender.send(stored).await;
            sender.closed().await;
            withdraw(&register, |order| Some(order.revision) == revision);
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}
