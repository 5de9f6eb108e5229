//! The text of a configuration file, the line of each key, and the errors that have been found in it.
//!
//! A check reports its error here and continues with a substitute value, so that one run finds every error.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::fmt::Display;
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use holdfast_system::escape;

use crate::error::ConfigError;
use crate::limits::FINDINGS_MAX;
use crate::quantity::Quantity;
use crate::quantity::to_ms;
use crate::{key, raw, syntax, text, types};

pub(crate) struct Document {
    pub(crate) file: PathBuf,
    pub(crate) text: String,
    /// `None` if the file's syntax is too broken to check its values.
    table: Option<toml::Table>,
    /// The byte offset in `text` of each key and list element.
    offsets: HashMap<String, usize>,
    /// The byte offset of each line after the first.
    line_starts: Vec<usize>,
    errors: RefCell<Errors>,
}

#[derive(Default)]
struct Errors {
    list: Vec<ConfigError>,
    /// Keys whose value could not be read. Later errors about them, or about keys inside them, only follow from that
    /// and are not reported.
    ignored: HashSet<String>,
    /// Keys that have an error, and the tables that contain them.
    invalid: HashSet<String>,
    /// The index in `list` of each error about a wrong type.
    wrong_types: HashMap<String, usize>,
}

impl Document {
    pub(crate) fn read(path: &Path) -> Result<Self, ConfigError> {
        let unreadable = |source: io::Error| ConfigError::Read {
            file: path.to_path_buf(),
            source,
        };
        let bytes = text::read_bytes(path).map_err(unreadable)?;
        // The path is made absolute so that relative TLS paths still work after a change of directory.
        let file = std::path::absolute(path).map_err(unreadable)?;
        Ok(Self::new(file, &bytes))
    }

    /// Parses `text` as if it were the contents of `file`. The file is not read.
    pub(crate) fn of(file: &Path, text: &str) -> Self {
        Self::new(file.to_path_buf(), text.as_bytes())
    }

    fn new(file: PathBuf, bytes: &[u8]) -> Self {
        let text = text::decode(bytes);
        let form = text::check_size(bytes).and_then(|()| text::check_form(&text));
        let parsed = form.as_ref().map(|()| syntax::parse(&text)).unwrap_or_default();
        let document = Self {
            file,
            table: parsed.table,
            offsets: parsed.offsets,
            line_starts: text.match_indices('\n').map(|(offset, _)| offset + 1).collect(),
            text,
            errors: RefCell::default(),
        };
        if let Err(error) = form {
            document.syntax_error(1, "syntax", &error.to_string());
        }
        for mistake in parsed.mistakes {
            document.syntax_error(document.line_at(mistake.offset), &mistake.key, &mistake.message);
            document.ignore(&mistake.key);
        }
        document
    }

    /// Returns the directory against which relative paths are resolved.
    pub(crate) fn directory(&self) -> &Path {
        self.file.parent().unwrap_or(Path::new("/"))
    }

    /// Returns the raw configuration with the keys that are known and have the right type, or `None` if the file is not
    /// TOML.
    pub(crate) fn parse(&self) -> Option<raw::Config> {
        let conforming = types::conform(self, self.table.clone()?);
        let parsed = conforming.try_into();
        parsed
            .inspect_err(|error| self.syntax_error(1, "syntax", error.message()))
            .ok()
    }

    /// Returns the line of a key. For a key that is not in the file, it returns the line of the table that lacks it.
    pub(crate) fn line_of(&self, key: &str) -> usize {
        let offset = key::ancestors(key).find_map(|key| self.offsets.get(key));
        self.line_at(offset.copied().unwrap_or(0))
    }

    fn line_at(&self, offset: usize) -> usize {
        self.line_starts.partition_point(|start| *start <= offset) + 1
    }

    /// Builds the error `PROBLEM; ADVICE`.
    pub(crate) fn wrong(&self, key: &str, problem: impl Into<String>, advice: impl Into<String>) -> ConfigError {
        ConfigError::Value {
            file: self.file.clone(),
            line: self.line_of(key),
            key: shorten(key),
            problem: escape::printable(&problem.into()),
            right: escape::printable(&advice.into()),
        }
    }

    /// Builds the error `expected WHAT; got GOT`.
    pub(crate) fn expected(&self, key: &str, what: impl Display, got: impl Display) -> ConfigError {
        self.wrong(key, format!("expected {what}"), format!("got {got}"))
    }

    /// Records the error `expected WHAT; got GOT`.
    pub(crate) fn reject(&self, key: &str, what: impl Display, got: impl Display) {
        self.report(self.expected(key, what, got));
    }

    /// Records an error, unless it follows from an earlier one.
    pub(crate) fn report(&self, error: ConfigError) {
        let key = error.key().unwrap_or_default();
        let mut errors = self.errors.borrow_mut();
        let is_consequence = key::ancestors(key).any(|key| errors.ignored.contains(key));
        if !is_consequence && errors.list.len() < FINDINGS_MAX {
            errors.invalid.extend(key::ancestors(key).map(str::to_owned));
            errors.list.push(error);
        }
    }

    /// Returns the value of a check, or records its error.
    pub(crate) fn accept<T>(&self, checked: Result<T, ConfigError>) -> Option<T> {
        checked.map_err(|error| self.report(error)).ok()
    }

    /// Checks a string that must be present. `parse` returns `None` if the string is not `what`.
    pub(crate) fn required<T>(
        &self,
        key: &str,
        value: Option<String>,
        what: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Option<T> {
        let text = self.present(key, value, what)?;
        self.optional(key, Some(text), what, parse)
    }

    /// Checks a string that may be absent. `parse` returns `None` if the string is not `what`.
    pub(crate) fn optional<T>(
        &self,
        key: &str,
        value: Option<String>,
        what: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Option<T> {
        self.describe(key, what);
        let text = value?;
        self.accept(parse(&text).ok_or_else(|| self.expected(key, what, format!("{:?}", shorten(&text)))))
    }

    /// Reports a key that has no default and is missing.
    pub(crate) fn present<T>(&self, key: &str, value: Option<T>, what: &str) -> Option<T> {
        self.describe(key, what);
        self.accept(value.ok_or_else(|| self.expected(key, what, "nothing, because the key is missing")))
    }

    /// Checks a whole number, whose unit is named by the ending of its key.
    pub(crate) fn number<T>(&self, key: &str, value: Option<u64>, default: T, range: RangeInclusive<T>) -> T
    where
        T: Copy + PartialOrd + Display + Into<u64> + TryFrom<u64>,
    {
        let quantity = Quantity::of(key);
        self.describe(key, &quantity.forms(default.into()));
        let Some(value) = value else { return default };
        let valid = T::try_from(value).ok().filter(|value| range.contains(value));
        valid.unwrap_or_else(|| {
            let (unit, low, high) = (quantity.symbol(), range.start(), range.end());
            let what = format!("{low} to {high}{unit}, such as the default {default}");
            self.reject(key, what, format!("{value}{unit}"));
            default
        })
    }

    /// Checks a key that ends in `_ms`.
    pub(crate) fn millis(
        &self,
        key: &str,
        value: Option<u64>,
        default: Duration,
        range: RangeInclusive<u64>,
    ) -> Duration {
        Duration::from_millis(self.number(key, value, to_ms(default), range))
    }

    /// Describes the values that a key accepts. If the key's value had the wrong type, `what` replaces the generic
    /// description in that error.
    pub(crate) fn describe(&self, key: &str, what: &str) {
        let errors = &mut *self.errors.borrow_mut();
        let error = errors
            .wrong_types
            .get(key)
            .and_then(|index| errors.list.get_mut(*index));
        if let Some(ConfigError::Syntax { message, .. }) = error
            && let Some((_, got)) = message.split_once("; got ")
        {
            *message = format!("expected {what}; got {got}");
        }
    }

    pub(crate) fn wrong_type(&self, key: &str, what: &str, got: &str) {
        let index = self.errors.borrow().list.len();
        self.syntax_error(self.line_of(key), key, &format!("expected {what}; got {got}"));
        if self.errors.borrow().list.len() > index {
            self.errors.borrow_mut().wrong_types.insert(key.to_owned(), index);
            self.ignore(key);
        }
    }

    pub(crate) fn syntax_error(&self, line: usize, key: &str, message: &str) {
        // The value is not quoted, because the path of a webhook's URL may be an access token.
        let message = match message.split_once("; got ") {
            Some((expected, _)) if key == "alerts.webhook" || key == "alerts.more_webhooks" => {
                &format!("{expected}; got another value")
            }
            _ => message,
        };
        self.report(ConfigError::Syntax {
            file: self.file.clone(),
            line,
            key: shorten(key),
            message: escape::printable(message),
        });
    }

    /// Suppresses further errors about a key for which one has been reported.
    pub(crate) fn ignore(&self, key: &str) {
        let mut errors = self.errors.borrow_mut();
        errors.invalid.extend(key::ancestors(key).map(str::to_owned));
        errors.ignored.insert(key.to_owned());
    }

    /// Returns false if the key, or a key inside it, has an error. Its value in the checked configuration is then a
    /// substitute.
    pub(crate) fn is_valid(&self, key: &str) -> bool {
        let errors = self.errors.borrow();
        !errors.invalid.contains(key) && !key::ancestors(key).any(|key| errors.ignored.contains(key))
    }

    /// Returns true if the limit on errors has been reached, so that no more are recorded.
    pub(crate) fn is_full(&self) -> bool {
        self.errors.borrow().list.len() >= FINDINGS_MAX
    }

    /// Removes and returns the errors, in the order in which they were found.
    pub(crate) fn take_errors(&self) -> Vec<ConfigError> {
        let mut errors = self.errors.borrow_mut();
        errors.wrong_types.clear();
        std::mem::take(&mut errors.list)
    }

    /// Returns the first error, if there is one.
    pub(crate) fn finish(&self) -> Result<(), ConfigError> {
        self.take_errors().into_iter().next().map_or(Ok(()), Err)
    }
}

/// Cuts the operator's text to a length that a message can quote.
pub(crate) fn shorten(text: &str) -> String {
    const CHARACTERS_MAX: usize = 160;
    match text.char_indices().nth(CHARACTERS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
