//! The messages of the Asterisk Manager Interface (AMI), and the syntax of the dialplan's arguments in them.

/// An action, a response or an event.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Message(pub(crate) Vec<(String, String)>);

impl Message {
    pub(crate) fn action(name: &str) -> Self {
        Self::default().with("Action", name)
    }

    pub(crate) fn with(mut self, key: &str, value: impl std::fmt::Display) -> Self {
        self.0.push((key.to_owned(), value.to_string()));
        self
    }

    /// Returns the first value of this key, or an empty text.
    pub(crate) fn get(&self, key: &str) -> &str {
        let found = self.0.iter().find(|(name, _)| name.eq_ignore_ascii_case(key));
        found.map_or("", |(_, value)| value)
    }

    pub(crate) fn is_success(&self) -> bool {
        self.get("Response") == "Success"
    }

    /// Removes the whole messages from the front of the buffer.
    pub(crate) fn take_all(buffer: &mut Vec<u8>) -> Vec<Self> {
        let mut messages = Vec::new();
        let mut taken = 0;
        while let Some(length) = buffer[taken..].array_windows().position(|window| window == b"\r\n\r\n") {
            let text = String::from_utf8_lossy(&buffer[taken..taken + length]);
            let pairs = text.split("\r\n").filter_map(|line| line.split_once(':'));
            messages.push(pairs.fold(Self::default(), |message, (key, value)| message.with(key, value.trim())));
            taken += length + 4;
        }
        buffer.drain(..taken);
        messages
    }

    /// A line break in a value cannot begin another line.
    pub(crate) fn to_text(&self) -> String {
        let line = |(key, value): &(String, String)| format!("{key}: {}\r\n", value.replace(['\r', '\n'], " "));
        self.0.iter().map(line).collect::<String>() + "\r\n"
    }
}

/// Escapes a value in the key `Variable` of an action, where a comma would begin the next variable.
pub(crate) fn escaped(value: &str) -> String {
    let escape = |character: char| {
        "\\,\"()[]"
            .contains(character)
            .then_some('\\')
            .into_iter()
            .chain([character])
    };
    value.chars().flat_map(escape).collect()
}

/// Returns a name from an event, which has C's escapes. A control character becomes a space.
pub(crate) fn unescaped(name: &str) -> String {
    let mut characters = name.chars();
    let next = || match characters.next()? {
        '\\' => characters
            .next()
            .map(|next| if next.is_alphabetic() { ' ' } else { next }),
        other => Some(other),
    };
    std::iter::from_fn(next).collect()
}

/// Splits a text before each character that is outside all parentheses and passes the test.
fn split_before(text: &str, test: impl Fn(char) -> bool) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut depth = 0_usize;
    let mut start = 0;
    let mut characters = text.char_indices();
    while let Some((position, character)) = characters.next() {
        match character {
            '\\' => drop(characters.next()),
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            _ if depth == 0 && test(character) => {
                parts.push(&text[start..position]);
                start = position;
            }
            _ => {}
        }
    }
    parts.push(&text[start..]);
    parts
}

/// Returns the options in an argument of an application, each with its parentheses. The first argument has the number 0.
pub(crate) fn options(arguments: &str, number: usize) -> Vec<&str> {
    let arguments = split_before(arguments, |character| character == ',');
    let mut options = split_before(arguments.get(number).unwrap_or(&""), |_| true);
    options.retain(|option| option.starts_with(char::is_alphabetic));
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_loses_its_escapes() {
        assert_eq!(unescaped(r#"O\'Neil\t\"Zoë\" \\n"#), r#"O'Neil "Zoë" \n"#);
    }

    #[test]
    fn options_keep_their_arguments() {
        assert_eq!(
            options("PJSIP/1,,tb(x^s^1(L,S))L(5)", 2),
            ["t", "b(x^s^1(L,S))", "L(5)"]
        );
        assert_eq!(options("PJSIP/Ls", 2), [""; 0]);
        assert_eq!(options(r"a\,c.wav,b", 1), ["b"]);
    }
}
