//! SIP messages (RFC 3261). Compact and folded headers are not supported, since the proxy adds none.

use std::fmt;
use std::net::SocketAddr;

use anyhow::{Context, Result};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Message {
    start_line: String,
    /// All headers except Content-Length, which is computed from the body.
    headers: Vec<(String, String)>,
    body: String,
}

impl Message {
    fn new(start_line: String) -> Self {
        Self {
            start_line,
            headers: Vec::new(),
            body: String::new(),
        }
    }

    pub(super) fn request(method: &str, uri: &str) -> Self {
        Self::new(format!("{method} {uri} SIP/2.0"))
    }

    pub(super) fn parse(datagram: &[u8]) -> Result<Self> {
        let text = str::from_utf8(datagram).context("a SIP message is not UTF-8")?;
        let (head, body) = text.split_once("\r\n\r\n").context("a SIP message has no empty line")?;
        let mut lines = head.split("\r\n");
        let mut message = Self::new(lines.next().unwrap_or_default().to_owned());
        for line in lines {
            let (name, value) = line
                .split_once(':')
                .with_context(|| format!("{line:?} is not a SIP header"))?;
            if !name.eq_ignore_ascii_case("Content-Length") {
                message = message.with(name.trim(), value.trim());
            }
        }
        body.clone_into(&mut message.body);
        Ok(message)
    }

    /// A 200 response to this request. `tag` is added to the To header if that has none.
    pub(super) fn ok(&self, tag: &str) -> Result<Self> {
        let mut response = Self::new("SIP/2.0 200 OK".to_owned());
        for name in ["Via", "Record-Route", "From", "Call-ID", "CSeq"] {
            response = response.with_each(name, self.all(name));
        }
        Ok(match self.header("To")? {
            to if to.contains(";tag=") => response.with("To", to),
            to => response.with("To", format!("{to};tag={tag}")),
        })
    }

    pub(super) fn with(mut self, name: &str, value: impl Into<String>) -> Self {
        self.headers.push((name.to_owned(), value.into()));
        self
    }

    pub(super) fn with_each<'a>(self, name: &str, values: impl Iterator<Item = &'a str>) -> Self {
        values.fold(self, |message, value| message.with(name, value))
    }

    /// Adds a session description with one G.711 stream that is received at `audio`.
    pub(super) fn with_audio(mut self, audio: SocketAddr) -> Self {
        let (address, port) = (audio.ip(), audio.port());
        self.body = format!(
            "v=0\r\no=- {port} 1 IN IP4 {address}\r\ns=-\r\nc=IN IP4 {address}\r\nt=0 0\r\n\
             m=audio {port} RTP/AVP 0\r\na=rtpmap:0 PCMU/8000\r\na=sendrecv\r\n"
        );
        self.with("Content-Type", "application/sdp")
    }

    /// Where the session description asks for the audio to be sent.
    pub(super) fn audio(&self) -> Result<SocketAddr> {
        let field = |prefix| {
            self.body
                .lines()
                .rev()
                .find_map(|line| line.strip_prefix(prefix)?.split(' ').next())
        };
        let (address, port) = field("c=IN IP4 ")
            .zip(field("m=audio "))
            .with_context(|| format!("no audio stream in {:?}", self.body))?;
        Ok(SocketAddr::new(address.parse()?, port.parse()?))
    }

    pub(super) fn all<'a>(&'a self, name: &'a str) -> impl DoubleEndedIterator<Item = &'a str> {
        let named = self
            .headers
            .iter()
            .filter(move |(other, _)| other.eq_ignore_ascii_case(name));
        named.map(|(_, value)| value.as_str())
    }

    pub(super) fn header<'a>(&'a self, name: &'a str) -> Result<&'a str> {
        self.all(name)
            .next()
            .with_context(|| format!("{:?} has no {name} header", self.start_line))
    }

    /// The URI in the Contact header.
    pub(super) fn contact(&self) -> Result<&str> {
        let contact = self.header("Contact")?;
        Ok(contact.split(['<', '>']).nth(1).unwrap_or(contact))
    }

    /// The status code of a response, or `None` for a request.
    pub(super) fn status(&self) -> Option<u16> {
        self.start_line.strip_prefix("SIP/2.0 ")?.get(..3)?.parse().ok()
    }

    pub(super) fn start_line(&self) -> &str {
        &self.start_line
    }

    /// The method of a request.
    pub(super) fn method(&self) -> &str {
        self.start_line.split(' ').next().unwrap_or_default()
    }

    /// The URI of a request.
    pub(super) fn uri(&self) -> &str {
        self.start_line.split(' ').nth(1).unwrap_or_default()
    }

    /// Returns whether both messages have the same Call-ID and CSeq. A request shares them with its forwarded copy and
    /// with its responses.
    pub(super) fn belongs_to(&self, request: &Self) -> bool {
        ["Call-ID", "CSeq"]
            .into_iter()
            .all(|name| self.all(name).eq(request.all(name)))
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\r\n", self.start_line)?;
        for (name, value) in &self.headers {
            write!(f, "{name}: {value}\r\n")?;
        }
        write!(f, "Content-Length: {}\r\n\r\n{}", self.body.len(), self.body)
    }
}
