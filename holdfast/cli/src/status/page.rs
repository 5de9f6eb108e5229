//! Lines of text that fit the terminal and cannot control it.

use anstyle::Style;
use holdfast_daemon::escape::printable;
use textwrap::{Options, WordSplitter};

pub(super) const WIDTH: usize = 100;

pub(super) struct Page {
    text: String,
    colour: bool,
}

impl Page {
    pub(super) fn new(colour: bool) -> Self {
        Self {
            text: String::new(),
            colour,
        }
    }

    pub(super) fn line(&mut self, indent: &str, text: &str) {
        self.styled(indent, text, Style::new());
    }

    /// Adds the text after `indent`, escaped and wrapped. Continuation lines of an indented entry start in column five.
    pub(super) fn styled(&mut self, indent: &str, text: &str, style: Style) {
        let style = if self.colour { style } else { Style::new() };
        let options = Options::new(WIDTH)
            .initial_indent(indent)
            .subsequent_indent(if indent.is_empty() { "" } else { "    " })
            .word_splitter(WordSplitter::NoHyphenation);
        for line in textwrap::wrap(&printable(text), options) {
            self.text += &format!("{style}{line}{style:#}\n");
        }
    }

    /// Starts a new paragraph.
    pub(super) fn gap(&mut self) {
        self.text.push('\n');
    }

    pub(super) fn finish(self) -> String {
        self.text
    }
}
