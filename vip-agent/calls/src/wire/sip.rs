//! SIP messages (RFC 3261) as lists of headers. Whatever is not changed stays as it was, in its order.

use std::net::SocketAddr;

/// The compact names of the headers that the program reads or changes.
const COMPACT: [(&str, &str); 8] = [
    ("f", "From"),
    ("i", "Call-ID"),
    ("k", "Supported"),
    ("l", "Content-Length"),
    ("m", "Contact"),
    ("r", "Refer-To"),
    ("t", "To"),
    ("v", "Via"),
];
/// Asterisk takes no longer message either, unless it is built to.
const BYTES_MAX: usize = 32_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Start {
    Request { uri: String },
    Response { code: u16, reason: String },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) start: Start,
    /// The number and the method of the header CSeq, which is not among the others. Neither is Content-Length.
    pub(crate) cseq: u32,
    pub(crate) method: String,
    headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

fn is_named(header: &str, name: &str) -> bool {
    let is_compact = |(short, long): &(&str, &str)| *long == name && header.eq_ignore_ascii_case(short);
    header.eq_ignore_ascii_case(name) || COMPACT.iter().any(is_compact)
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())
}

impl Message {
    pub(crate) fn request(method: &str, uri: &str, cseq: u32) -> Self {
        Self {
            start: Start::Request { uri: uri.to_owned() },
            cseq,
            method: method.to_owned(),
            headers: vec![("Max-Forwards".to_owned(), "70".to_owned())],
            body: Vec::new(),
        }
    }

    /// Returns a response to this request.
    pub(crate) fn response(&self, code: u16, reason: &str) -> Self {
        let is_copied = |header: &str| {
            ["Via", "From", "To", "Call-ID"]
                .iter()
                .any(|name| is_named(header, name))
        };
        Self {
            start: Start::Response {
                code,
                reason: reason.to_owned(),
            },
            cseq: self.cseq,
            method: self.method.clone(),
            headers: self
                .headers
                .iter()
                .filter(|(name, _)| is_copied(name))
                .cloned()
                .collect(),
            body: Vec::new(),
        }
    }

    /// Returns `None` unless this is a whole message with the headers of a dialog.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let bytes = Some(bytes).filter(|bytes| bytes.len() <= BYTES_MAX)?.trim_ascii_start();
        let head_length = bytes.array_windows().position(|window| window == b"\r\n\r\n")?;
        let head = String::from_utf8_lossy(&bytes[..head_length]);
        let head = head.replace("\r\n ", " ").replace("\r\n\t", " ");
        let mut lines = head.lines();
        let first = lines.next()?;
        let mut headers = Vec::new();
        for line in lines {
            let (name, value) = line.split_once(':').filter(|(name, _)| is_word(name.trim_end()))?;
            headers.push((name.trim_end().to_owned(), value.trim().to_owned()));
        }
        let mut message = Self {
            headers,
            ..Self::request("", "", 0)
        };
        let (number, method) = message.header("CSeq").split_once([' ', '\t'])?;
        let number = number.parse().ok()?;
        message.method = method.trim().to_owned();
        message.cseq = number;
        let (word, rest) = first.split_once(' ')?;
        let (second, rest) = rest.split_once(' ').unwrap_or((rest, ""));
        message.start = match word {
            "SIP/2.0" => Start::Response {
                code: second.parse().ok()?,
                reason: rest.trim().to_owned(),
            },
            _ if word == message.method && rest == "SIP/2.0" => Start::Request { uri: second.to_owned() },
            _ => return None,
        };
        let body = &bytes[head_length + 4..];
        message.body = match message.header("Content-Length") {
            "" => body,
            length => body.get(..length.parse().ok()?)?,
        }
        .to_vec();
        message.remove("CSeq");
        message.remove("Content-Length");
        let has_all = ["Via", "From", "To"]
            .iter()
            .all(|name| !message.header(name).is_empty());
        (has_all && is_word(message.call_id()) && is_word(&message.method)).then_some(message)
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut head = match &self.start {
            Start::Request { uri } => format!("{} {uri} SIP/2.0\r\n", self.method),
            Start::Response { code, reason } => format!("SIP/2.0 {code} {reason}\r\n"),
        };
        for (name, value) in &self.headers {
            head += &format!("{name}: {value}\r\n");
        }
        let length = self.body.len();
        head += &format!(
            "CSeq: {} {}\r\nContent-Length: {length}\r\n\r\n",
            self.cseq, self.method
        );
        [head.as_bytes(), &self.body].concat()
    }

    /// Returns the status code of a response.
    pub(crate) fn code(&self) -> Option<u16> {
        match self.start {
            Start::Response { code, .. } => Some(code),
            Start::Request { .. } => None,
        }
    }

    pub(crate) fn call_id(&self) -> &str {
        self.header("Call-ID")
    }

    /// Returns the first header with this name, or an empty text.
    pub(crate) fn header(&self, name: &str) -> &str {
        self.values(name).next().unwrap_or_default()
    }

    fn values(&self, name: &str) -> impl Iterator<Item = &str> {
        let named = self.headers.iter().filter(move |(header, _)| is_named(header, name));
        named.map(|(_, value)| value.as_str())
    }

    /// Returns the URIs in all headers with this name, such as Record-Route.
    pub(crate) fn uris(&self, name: &str) -> Vec<String> {
        let mut uris = Vec::new();
        for mut rest in self.values(name) {
            while let Some((uri, after)) = bracketed(rest) {
                uris.push(uri.to_owned());
                rest = after;
            }
        }
        uris
    }

    /// Replaces the first header with this name, or adds one.
    pub(crate) fn set(&mut self, name: &str, value: impl Into<String>) {
        match self.headers.iter_mut().find(|(header, _)| is_named(header, name)) {
            Some((_, present)) => *present = value.into(),
            None => self.add(name, value),
        }
    }

    pub(crate) fn add(&mut self, name: &str, value: impl Into<String>) {
        self.headers.push((name.to_owned(), value.into()));
    }

    pub(crate) fn remove(&mut self, name: &str) {
        self.headers.retain(|(header, _)| !is_named(header, name));
    }

    /// Removes an option tag from the headers that offer or require it.
    pub(crate) fn remove_extension(&mut self, option: &str) {
        for name in ["Supported", "Require"] {
            let options = self.values(name).flat_map(|value| value.split(',')).map(str::trim);
            let others = Vec::from_iter(options.filter(|it| *it != option)).join(", ");
            self.remove(name);
            if !others.is_empty() {
                self.add(name, others);
            }
        }
    }

    /// Returns the id of the transaction.
    pub(crate) fn branch(&self) -> &str {
        parameter(self.header("Via").split(',').next().unwrap_or_default(), "branch")
    }

    pub(crate) fn set_branch(&mut self, branch: &str) {
        let via = self.header("Via").replacen(self.branch(), branch, 1);
        self.set("Via", via);
    }
}

/// Returns the first URI in angle brackets, and what follows it. A quoted display name may contain brackets too.
fn bracketed(value: &str) -> Option<(&str, &str)> {
    let mut is_quoted = false;
    let mut characters = value.char_indices();
    while let Some((position, character)) = characters.next() {
        match character {
            '"' => is_quoted = !is_quoted,
            '\\' if is_quoted => drop(characters.next()),
            '<' if !is_quoted => return value[position + 1..].split_once('>'),
            _ => {}
        }
    }
    None
}

/// Splits the value of From, To or Contact into its URI and its parameters.
fn address(value: &str) -> (&str, &str) {
    bracketed(value).unwrap_or_else(|| value.split_at(value.find(';').unwrap_or(value.len())))
}

pub(crate) fn uri(value: &str) -> &str {
    address(value).0.trim()
}

/// Returns the host and the port of a URI, unless its host is a name.
pub(crate) fn socket_address(value: &str) -> Option<SocketAddr> {
    let bare = bracketed(value).map_or(value, |(uri, _)| uri).strip_prefix("sip:")?;
    let host = bare.rsplit('@').next()?.split([';', '?']).next()?;
    host.parse().or_else(|_| format!("{host}:5060").parse()).ok()
}

/// Returns the tag in the value of From or To, or an empty text.
pub(crate) fn tag(value: &str) -> &str {
    parameter(address(value).1, "tag")
}

fn parameter<'a>(text: &'a str, name: &str) -> &'a str {
    let mut pairs = text.split(';').skip(1).filter_map(|pair| pair.split_once('='));
    let found = pairs.find(|(key, _)| key.trim().eq_ignore_ascii_case(name));
    found.map_or("", |(_, value)| value.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compact_folded_and_quoted_headers_are_read() {
        let text = b"\r\nINVITE sip:b@x SIP/2.0\r\nv: SIP/2.0/UDP a;Branch=one, SIP/2.0/UDP b;branch=two\r\n\
            f : \"A \\\" <x>;tag=no \xe9\" <sip:a@x;tag=no> ; tag = yes\r\nt: sip:b@x;tag=bare\r\ni: id\r\ncseq:\t7  INVITE\r\n\
            Record-Route: <sip:1;lr>,\r\n \"<\" <sip:2;lr>\r\nrecord-route: <sip:3;lr>\r\nl: 2\r\n\r\n\xff\xferest";
        let message = Message::parse(text).unwrap();
        assert_eq!((message.cseq, message.branch(), message.call_id()), (7, "one", "id"));
        assert_eq!(
            [tag(message.header("From")), tag(message.header("To"))],
            ["yes", "bare"]
        );
        assert_eq!(
            [uri(message.header("From")), uri(message.header("To"))],
            ["sip:a@x;tag=no", "sip:b@x"]
        );
        assert_eq!(message.uris("Record-Route"), ["sip:1;lr", "sip:2;lr", "sip:3;lr"]);
        assert_eq!(message.body, b"\xff\xfe");
        assert_eq!(Message::parse(&text[..text.len() - 5]), None);
    }

    #[test]
    fn the_address_of_a_uri_has_the_default_port() {
        for (value, expected) in [
            ("<sip:1;x=y@10.0.0.7:5080;transport=udp>", "10.0.0.7:5080"),
            ("sip:[fd00::7];ob", "[fd00::7]:5060"),
            ("sip:1@gateway:5080", ""),
        ] {
            assert_eq!(socket_address(value), expected.parse().ok(), "{value}");
        }
    }
}
