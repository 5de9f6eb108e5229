//! Builds the text of `holdfast status`. Each line is wrapped or cut to a fixed width, and control characters are
//! escaped, so that text from a node cannot control the terminal.

use anstyle::Style;
use holdfast_system::escape::printable;
use textwrap::core::display_width;
use textwrap::{Options, WordSplitter};

pub(super) const WIDTH: usize = 100;

pub(super) struct Page {
    text: String,
    colour: bool,
    width: usize,
}

impl Page {
    pub(super) fn new(colour: bool, width: usize) -> Self {
        Self {
            text: String::new(),
            colour,
            width,
        }
    }

    pub(super) fn line(&mut self, indent: &str, text: &str) {
        self.styled(indent, text, Style::new());
    }

    /// Adds the text after `indent`, escaped and wrapped. Continuation lines of an indented entry start in column five.
    pub(super) fn styled(&mut self, indent: &str, text: &str, style: Style) {
        let style = if self.colour { style } else { Style::new() };
        let options = Options::new(self.width)
            .initial_indent(indent)
            .subsequent_indent(if indent.is_empty() { "" } else { "    " })
            .word_splitter(WordSplitter::NoHyphenation);
        for line in textwrap::wrap(&printable(text), options) {
            self.text += &format!("{style}{line}{style:#}\n");
        }
    }

    /// Does what `styled` does, but cuts the text so that it takes one line.
    pub(super) fn cut(&mut self, indent: &str, text: &str, style: Style) {
        const MORE: &str = "...";
        let mut text = printable(text);
        let room = self.width - indent.len();
        if display_width(&text) > room {
            while display_width(&text) + MORE.len() > room {
                text.pop();
            }
            text += MORE;
        }
        let style = if self.colour { style } else { Style::new() };
        self.text += &format!("{style}{indent}{text}{style:#}\n");
    }

    /// Adds a paragraph with a title and indented lines, unless there are no lines.
    pub(super) fn section(&mut self, title: &str, lines: &[String]) {
        if !lines.is_empty() {
            self.gap();
            self.styled("", title, Style::new().bold());
        }
        lines.iter().for_each(|line| self.line("  ", line));
    }

    pub(super) fn height(&self) -> usize {
        self.text.lines().count()
    }

    /// Starts a new paragraph.
    pub(super) fn gap(&mut self) {
        self.text.push('\n');
    }

    pub(super) fn finish(self) -> String {
        self.text
    }
}
