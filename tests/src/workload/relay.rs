//! Lets the demo's database client reach the PostgreSQL of the Kamailio profile, which listens only on a Unix socket. A
//! unit of the demo relays TCP connections to that socket, as the user postgres.

use std::io;
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::thread;

use anyhow::{Context, Result};
use rustix::process::Uid;

use super::postgresql::{PORT, postgres_ids};

/// Accepts connections on `address` until the process is ended.
pub fn serve(address: Ipv4Addr) -> Result<()> {
    let listener = TcpListener::bind((address, PORT)).with_context(|| format!("listening on {address}:{PORT}"))?;
    let server = SocketAddr::from_abstract_name(format!("holdfast-kamailio/.s.PGSQL.{PORT}"))?;
    // PostgreSQL identifies a client by the user of the thread that connects.
    rustix::thread::set_thread_uid(Uid::from_raw(postgres_ids()?.0)).context("becoming the user postgres")?;
    loop {
        let (client, _) = listener.accept().context("accepting a connection")?;
        // A client whose connection fails sees it closed and connects again.
        if let Ok(server) = UnixStream::connect_addr(&server) {
            thread::spawn(move || relay(&client, &server));
        }
    }
}

fn relay(mut client: &TcpStream, mut server: &UnixStream) -> io::Result<()> {
    client.set_nodelay(true)?;
    thread::scope(|scope| {
        scope.spawn(move || {
            drop(io::copy(&mut client, &mut server));
            server.shutdown(Shutdown::Both)
        });
        drop(io::copy(&mut server, &mut client));
        client.shutdown(Shutdown::Both)
    })
}
