//! Keeps a connection to Asterisk's manager interface, on tasks of its own.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_system::escape;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::manager_user::{self, USER};
use crate::wire::ami::Message;

/// Calls are silent while Asterisk starts, so it is tried often.
const CONNECT_EVERY: Duration = Duration::from_millis(20);
/// After this many attempts, the settings are read again.
const ATTEMPTS: usize = 250;
const RETRY_AFTER: Duration = Duration::from_secs(5);
const MESSAGE_BYTES_MAX: usize = 1 << 20;

pub(super) enum News {
    /// The login has succeeded. The sender takes actions until the connection ends.
    Connected(mpsc::UnboundedSender<String>),
    Messages(Vec<Message>),
    Disconnected,
    /// Asterisk may run, but cannot be followed.
    Failed(anyhow::Error),
    /// Nothing listens, as is usual while Asterisk is down.
    Absent,
}

pub(super) async fn run(settings: PathBuf, news: mpsc::Sender<News>) {
    while !news.is_closed() {
        if let Err(error) = connect(&settings, &news).await {
            let _ = news.send(News::Failed(error)).await;
            sleep(RETRY_AFTER).await;
        }
    }
}

async fn connect(settings: &Path, news: &mpsc::Sender<News>) -> Result<()> {
    let directory = settings.to_owned();
    let prepare = move || {
        let address = manager_user::address(&directory)?;
        let secret = manager_user::ensure(&directory, address).context("the manager's user cannot be added")?;
        anyhow::Ok((address, secret))
    };
    let (address, secret) = spawn_blocking(prepare).await??;
    for _ in 0..ATTEMPTS {
        if let Ok(Ok(stream)) = timeout(RETRY_AFTER, TcpStream::connect(address)).await {
            if follow(stream, &secret, news).await? {
                return Ok(());
            }
            // Asterisk may have read its settings just before the user was added.
            let directory = settings.to_owned();
            spawn_blocking(move || manager_user::reload(&directory)).await?;
            let again = TcpStream::connect(address).await?;
            if follow(again, &secret, news).await? {
                return Ok(());
            }
            let file = escape::path(settings.join("manager.conf"));
            bail!("Asterisk refuses the manager's user {USER}. Look for another user with that name in {file}");
        }
        sleep(CONNECT_EVERY).await;
    }
    let _ = news.send(News::Absent).await;
    Ok(())
}

/// Returns false if the login is refused, and true when the connection has ended.
async fn follow(mut stream: TcpStream, secret: &str, news: &mpsc::Sender<News>) -> Result<bool> {
    stream.set_nodelay(true)?;
    let (mut reader, mut writer) = stream.split();
    let (actions, mut queued) = mpsc::unbounded_channel();
    let login = Message::action("Login").with("Username", USER).with("Secret", secret);
    actions.send(login.to_text())?;
    // Writing and reading are independent, because Asterisk reads no action while its answers wait.
    let write = async {
        while let Some(text) = queued.recv().await
            && writer.write_all(text.as_bytes()).await.is_ok()
        {}
        std::future::pending().await
    };
    let read = async {
        let mut actions = Some(actions);
        let mut buffer = Vec::new();
        loop {
            buffer.reserve(64 << 10);
            if !matches!(reader.read_buf(&mut buffer).await, Ok(1..)) {
                return Ok(true);
            }
            let messages = Message::take_all(&mut buffer);
            ensure!(
                buffer.len() < MESSAGE_BYTES_MAX,
                "another program listens on the manager's port"
            );
            if let Some(response) = messages.iter().find(|message| !message.get("Response").is_empty())
                && let Some(actions) = actions.take()
            {
                if !response.is_success() {
                    return Ok(false);
                }
                let _ = news.send(News::Connected(actions)).await;
            }
            // The banner precedes the login.
            if actions.is_none() {
                let _ = news.send(News::Messages(messages)).await;
            }
        }
    };
    let outcome = tokio::select! {
        outcome = read => outcome,
        outcome = write => outcome,
    };
    let _ = news.send(News::Disconnected).await;
    sleep(CONNECT_EVERY).await;
    outcome
}
