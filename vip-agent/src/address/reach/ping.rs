//! Pings a host: sends an ICMP echo request, and repeats it until it is answered. The caller sets the deadline.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::select_ok;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{ToSocketAddrs, UdpSocket, lookup_host};

use crate::clock;
use crate::error::{Error, Result};

pub(super) const REPEAT_EVERY: Duration = Duration::from_millis(300);

/// Succeeds if one address of the host answers.
pub(super) async fn ping(host: impl ToSocketAddrs) -> Result<()> {
    let failed = Error::io("ping");
    let echoes: Vec<_> = lookup_host(host)
        .await
        .map_err(&failed)?
        .map(|address| Box::pin(echo(address)))
        .collect();
    if echoes.is_empty() {
        return Err(failed(io::Error::other("the host has no address")));
    }
    select_ok(echoes).await.map(drop).map_err(failed)
}

async fn echo(address: SocketAddr) -> io::Result<()> {
    let (protocol, request_type, reply_type) = match address {
        SocketAddr::V4(_) => (Protocol::ICMPV4, 8, 0),
        SocketAddr::V6(_) => (Protocol::ICMPV6, 128, 129),
    };
    let socket = Socket::new(Domain::for_address(address), Type::RAW.nonblocking(), Some(protocol))?;
    socket.connect(&address.into())?;
    // tokio has no type for raw sockets, but its UDP socket makes the same system calls.
    let socket = UdpSocket::from_std(socket.into())?;
    // The time serves as identifier, sequence number and payload. For IPv6 the kernel replaces the checksum.
    let mut request = [&[request_type, 0, 0, 0][..], &clock::now().boot.0.to_le_bytes()].concat();
    let checksum = holdfast_system::checksum::of(&request);
    request[2..4].copy_from_slice(&checksum.to_be_bytes());
    let mut buffer = [0; 128];
    let mut repeat = tokio::time::interval_at(tokio::time::Instant::now() + REPEAT_EVERY, REPEAT_EVERY);
    socket.send(&request).await?;
    loop {
        let length = tokio::select! {
            length = socket.recv(&mut buffer) => length?,
            _ = repeat.tick() => socket.send(&request).await.map(|_| 0)?,
        };
        // The reply is as long as the request. Take it from the end, because for IPv4 it follows an IP header.
        let reply = &buffer[length.saturating_sub(request.len())..length];
        if reply.first() == Some(&reply_type) && reply.ends_with(&request[4..]) {
            return Ok(());
        }
    }
}
