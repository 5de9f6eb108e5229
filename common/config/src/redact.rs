//! Removes secrets from support bundles, events, the output of units, and the differences between files.
//!
//! The configuration keeps only the strings that are known to be harmless. In all other text, the values that were
//! removed from the configuration are replaced, and so is everything that has the form of a secret.

mod patterns;

use std::collections::BTreeSet;
use std::path::Path;

use toml::Value;

pub use self::patterns::scrub_patterns;
use self::patterns::{MARK, NAMES_SECRET};
use crate::Review;
use crate::atomic_file::with_suffix;
use crate::text;

/// Keys whose strings are names, addresses or paths.
const HARMLESS: [&str; 42] = [
    "node",
    "socket",
    "cluster.name",
    "cluster.id",
    "cluster.nodes.name",
    "cluster.nodes.address",
    "tls.ca",
    "tls.cert",
    "tls.key",
    "store.path",
    "mount.path",
    "vip.address",
    "vip.interface",
    "vip.additional_addresses",
    "vip.gate",
    "vip.probe",
    "vip.command_attempts",
    "watchdog.device",
    "web.listen",
    "web.cert",
    "web.key",
    "web.token_file",
    "web.password_file",
    "alerts.min_severity",
    "alerts.webhook_token_file",
    "alerts.webhook_ca",
    "unit.name",
    "unit.systemd",
    "unit.user",
    "unit.compose",
    "unit.compose_project",
    "unit.docker_socket",
    "unit.non_critical",
    "unit.critical_services",
    "unit.ocf",
    "unit.after",
    "unit.compare",
    "unit.health_tcp",
    "unit.health_sip",
    "store.log_mib",
    "scrub.every_h",
    "vip.valid_s",
];
/// Keys whose values are commands. Only the program's path is kept.
const COMMANDS: [&str; 10] = [
    "vip.acquire",
    "vip.release",
    "unit.start",
    "unit.stop",
    "unit.status",
    "unit.kill",
    "unit.revive",
    "unit.health_command",
    "unit.calls_command",
    "alerts.command",
];

#[derive(Default)]
pub struct Redactor {
    /// The values that have been learned, also in the escaped forms in which a log may show them.
    secrets: BTreeSet<String>,
    /// Words of commands and scripts, any of which may be a secret.
    guesses: BTreeSet<String>,
}

/// Returns the forms in which a log may show a value. A very short value has none, because it would match almost
/// anywhere.
fn forms_of(secret: &str) -> Vec<String> {
    let secret = secret.trim_matches(|c: char| c.is_whitespace() || "\"'".contains(c));
    if secret.len() < 4 {
        return Vec::new();
    }
    vec![
        secret.escape_debug().to_string(),
        holdfast_system::escape::escape(secret),
        secret.to_owned(),
    ]
}

impl Redactor {
    /// Returns a redactor for what the operators of the node with this configuration file read every day. Unlike that
    /// of a support bundle, it keeps the plain words of the units' commands, such as the name of the PBX.
    pub fn for_operators(file: &Path) -> Self {
        let mut redactor = Self::default();
        redactor.learn_configuration(file);
        if let Ok(review) = Review::of_file(file) {
            redactor.learn_other_files(file, &review);
        }
        redactor
            .guesses
            .retain(|word| word.contains(char::is_alphabetic) && word.contains(char::is_numeric));
        redactor
    }

    fn learn_configuration(&mut self, file: &Path) {
        if let Ok(text) = text::read(file) {
            self.configuration(&text);
        }
    }

    /// Learns the secrets in the previous version of the configuration `file`, and in the files that it names.
    pub fn learn_other_files(&mut self, file: &Path, review: &Review) {
        // A log may be older than the last change of the configuration.
        self.learn_configuration(&with_suffix(file, ".bak"));
        let web = review.monitoring().web.as_ref();
        let webhook = review.monitoring().alerts.webhook.as_ref();
        let files = [
            review.draft().map(|draft| &draft.tls.key),
            web.and_then(|web| Some(&web.tls.as_ref()?.key)),
            web.and_then(|web| web.token_file.as_ref()),
            web.and_then(|web| web.password_file.as_ref()),
            web.map(|web| &web.default_token_file),
            webhook.and_then(|webhook| webhook.token_file.as_ref()),
        ];
        for text in files
            .into_iter()
            .flatten()
            .filter(|file| file.is_file())
            .filter_map(|file| text::read(file).ok())
        {
            text.lines().for_each(|line| self.learn(line));
        }
    }

    /// Remembers a value to replace wherever it appears.
    fn learn(&mut self, secret: &str) {
        self.secrets.extend(forms_of(secret));
    }

    /// Returns a configuration without its comments and without the strings that may be secret, and learns those.
    pub fn configuration(&mut self, text: &str) -> String {
        let parsed = crate::nesting::check(text)
            .ok()
            .and_then(|()| text.parse::<toml::Table>().ok());
        let Some(table) = parsed else {
            text.lines()
                .filter_map(|line| line.split_once('='))
                .for_each(|(_, value)| self.learn_words([value]));
            return "# The file is not valid TOML. It is left out, because its secrets cannot be identified.\n"
                .to_owned();
        };
        let mut root = Value::Table(table);
        self.redact_value("", &mut root);
        match toml::to_string(&root) {
            Ok(text) => format!(
                "# Comments, the arguments of commands, OCF parameters and the paths of URLs are removed.\n{text}"
            ),
            Err(error) => format!("# The file is left out, because writing it without its secrets failed: {error}\n"),
        }
    }

    /// Redacts a value of the configuration, and all values in it. `key` is its dotted path, without array indexes.
    fn redact_value(&mut self, key: &str, value: &mut Value) {
        let is_duration = |text: &str| key.ends_with("_ms") && humantime::parse_duration(text).is_ok();
        match value {
            Value::Table(table) => {
                for (name, value) in table.iter_mut() {
                    match name.as_str() {
                        // In a probe that is a table, `service` is a harmless name, and `target` is the probe's own
                        // value.
                        "service" if key.starts_with("unit.health_") => self.redact_value("unit.name", value),
                        "target" if key.starts_with("unit.health_") => self.redact_value(key, value),
                        _ => self.redact_value(format!("{key}.{name}").trim_start_matches('.'), value),
                    }
                }
            }
            Value::Array(words) if COMMANDS.contains(&key) && words.iter().all(Value::is_str) => {
                self.redact_command(words);
            }
            Value::Array(list) => list.iter_mut().for_each(|value| self.redact_value(key, value)),
            Value::String(text) if HARMLESS.contains(&key) || key.starts_with("classes.") || is_duration(text) => {
                *text = scrub_patterns(text);
            }
            Value::String(url)
                if matches!(key, "alerts.webhook" | "alerts.more_webhooks" | "unit.health_http")
                    && url.contains("://") =>
            {
                *url = self.redact_url(url, key.starts_with("alerts."));
            }
            Value::String(_) => self.remove(key, value),
            _ if key.starts_with("unit.parameters") || NAMES_SECRET.is_match(key) => self.remove(key, value),
            _ => {}
        }
    }

    /// Replaces a value with the mark, and learns the parts of it that may be secret.
    fn remove(&mut self, key: &str, value: &mut Value) {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        if NAMES_SECRET.is_match(key) {
            self.learn(&text);
        }
        self.learn_words([text.as_str()]);
        *value = MARK.into();
    }

    /// Redacts a command, and learns its arguments. Only the program is kept, if it is an absolute path.
    fn redact_command(&mut self, words: &mut [Value]) {
        let texts = Vec::from_iter(words.iter().filter_map(Value::as_str));
        self.learn_words(texts.iter().copied());
        for pair in texts.windows(2) {
            let is_secret_option = pair[0].starts_with('-') && (pair[0] == "-a" || NAMES_SECRET.is_match(pair[0]));
            if is_secret_option && !pair[1].starts_with(['/', '-']) {
                self.learn(pair[1]);
            }
        }
        for (index, word) in words.iter_mut().enumerate() {
            let program = word.as_str().filter(|word| index == 0 && word.starts_with('/'));
            *word = program
                .and_then(|program| program.split_whitespace().next())
                .unwrap_or(MARK)
                .into();
        }
    }

    /// Returns a URL with only its scheme, host and port, and learns the rest. `is_path_secret` is true for a webhook,
    /// whose whole path is learned as a secret.
    fn redact_url(&mut self, url: &str, is_path_secret: bool) -> String {
        let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
        let (user, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (host, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        self.learn(user.rsplit(':').next().unwrap_or_default());
        if is_path_secret {
            self.learn(path);
        }
        self.learn_words(path.split(['/', '?', '#']));
        // After an `@` in the path, what looks like the host may be part of the secret.
        let host = if user.contains('/') { MARK } else { host };
        format!("{scheme}://{host}/{MARK}")
    }

    /// Learns the words of a command or a script, except those that would also erase ordinary text from the logs.
    fn learn_words<'a>(&mut self, texts: impl IntoIterator<Item = &'a str>) {
        let words = texts
            .into_iter()
            .flat_map(|text| text.split(|c: char| c.is_whitespace() || "\"'`;&|<>()[],".contains(c)));
        let mut follows_secret_name = false;
        for word in words.filter(|word| !word.is_empty()) {
            // Paths, variables, options, short or plain lowercase words, numbers and IP addresses are ordinary.
            let is_ordinary = word.starts_with(['/', '$'])
                || word.starts_with("--")
                || word.len() < 6
                || (word.len() <= 12 && word.chars().all(|c| c.is_ascii_lowercase()))
                || word.chars().all(|c| c.is_ascii_digit() || ".:".contains(c));
            match word.split_once('=') {
                Some((name, value)) if NAMES_SECRET.is_match(name) || !name.contains(char::is_lowercase) => {
                    let is_path_or_variable = value.starts_with(['/', '$']);
                    match (is_path_or_variable, NAMES_SECRET.is_match(name)) {
                        (true, _) => {}
                        (false, true) => self.learn(value),
                        (false, false) => self.guesses.extend(forms_of(value)),
                    }
                }
                Some((_, value)) if !value.trim_matches('=').is_empty() => self.learn_words(value.split('=')),
                _ if !is_ordinary || (follows_secret_name && !word.starts_with(['/', '-'])) => {
                    self.guesses.extend(forms_of(word));
                }
                _ => {}
            }
            let is_name =
                NAMES_SECRET.is_match(word) && (!word.contains('=') || word.ends_with('=')) && !word.starts_with('/');
            follows_secret_name = is_name || matches!(word, "-p" | "-a" | "-u" | "-w");
        }
    }

    /// Returns the text without the learned secrets, and without anything that has the form of a secret.
    pub fn text(&self, text: &str) -> String {
        let mut secrets: Vec<&String> = self.secrets.union(&self.guesses).collect();
        // Replace the longest first, so that no part of a secret is left because a shorter one was found inside it.
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        let known = secrets.into_iter().filter(|secret| text.contains(*secret));
        known.fold(scrub_patterns(text), |text, secret| text.replace(secret, MARK))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_harmless_keys_exist() {
        let keys = crate::keys();
        for key in HARMLESS.iter().chain(&COMMANDS) {
            assert!(keys.iter().any(|known| known == key), "{key}");
        }
    }

    #[test]
    fn secrets_leave_the_configuration_and_the_logs() {
        let mut redactor = Redactor::default();
        let configuration = redactor.configuration(
            r#"
            node = "n1" # root's password is in-a-comment
            misspelled = "Unknown-Key-1"
            [alerts]
            webhook = "https://chat.test/hooks/T0KEN-in-path"
            [[unit]]
            name = "pbx"
            start = ["/bin/sh", "-c", "DB=envvalue exec pbx --password plainword start"]
            stop = ["/usr/bin/redis-cli", "-a", "changeme", "shutdown"]
            health_http = "http://admin:urlpass@127.0.0.1:80/?k=Query-Value"
            parameters = { admin_password = 12345678 }
            "#,
        );
        let secrets =
            "in-a-comment Unknown-Key-1 T0KEN-in-path envvalue plainword changeme urlpass Query-Value 12345678";
        for secret in secrets.split(' ') {
            assert!(!configuration.contains(secret), "{secret} in {configuration}");
            assert!(
                secret == "in-a-comment" || !redactor.text(&format!("unit said {secret}.")).contains(secret),
                "{secret}"
            );
        }
        assert!(configuration.contains("/usr/bin/redis-cli") && configuration.contains("127.0.0.1:80"));
        let ordinary = "unit pbx: start failed after a shutdown of n1 (10.0.0.131:7400), see /bin/sh";
        assert_eq!(redactor.text(ordinary), ordinary);
    }

    #[test]
    fn operators_see_the_plain_words_of_commands_but_no_password() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("holdfast.toml");
        let configuration = r#"
            [[unit]]
            start = ["/bin/sh", "-c", "MODE=active DB_PASS=envvalue exec FreeSWITCH -u freeswitch Example4711"]
            stop = ["/usr/bin/redis-cli", "-a", "changeme", "shutdown"]
            "#;
        std::fs::write(&file, configuration).unwrap();
        assert_eq!(
            Redactor::for_operators(&file).text("freeswitch is active: FreeSWITCH got envvalue, Example4711, changeme"),
            "freeswitch is active: FreeSWITCH got [redacted], [redacted], [redacted]"
        );
    }
}
