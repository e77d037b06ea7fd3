//! Terminal capabilities, styled lines, word wrapping and full-screen redrawing.
//!
//! Layout functions build [`Line`]s without knowing the output device. Colours are applied only
//! when a line is printed.

use std::io::{self, IsTerminal, Write};

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use super::output;

/// Width assumed when there is no terminal.
const WIDTH: usize = 80;

/// Returns the width of the terminal, in columns.
pub fn width() -> usize {
    size().map_or(WIDTH, |(width, _)| width)
}

/// Returns the columns and rows of the terminal, if there is one.
pub(crate) fn size() -> Option<(usize, usize)> {
    let (width, height) = terminal_size::terminal_size()?;
    // A terminal of unknown size reports 0.
    (width.0 > 0 && height.0 > 0).then(|| (usize::from(width.0), usize::from(height.0)))
}

/// Returns whether stdout is a terminal that supports escape sequences.
pub fn is_capable() -> bool {
    io::stdout().is_terminal() && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}

/// Returns whether `stream` is a capable terminal and `NO_COLOR` is unset or empty.
pub fn has_colours(stream: &impl IsTerminal) -> bool {
    let unwanted = std::env::var_os("NO_COLOR").is_some_and(|no| !no.is_empty());
    let dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    stream.is_terminal() && !unwanted && !dumb
}

/// The style of a span of text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Style {
    /// The terminal's default style.
    #[default]
    Plain,
    /// For secondary text, such as headings and footers.
    Dim,
    /// For emphasis.
    Bold,
    /// For a healthy state.
    Good,
    /// For a state that needs attention.
    Warning,
    /// For a failure.
    Bad,
}

impl Style {
    fn code(self) -> &'static str {
        match self {
            Self::Plain => "",
            Self::Dim => "\x1b[2m",
            Self::Bold => "\x1b[1m",
            Self::Good => "\x1b[32m",
            Self::Warning => "\x1b[1;33m",
            Self::Bad => "\x1b[1;31m",
        }
    }
}

/// A line of styled spans.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Line(Vec<(Style, String)>);

impl Line {
    /// Returns an empty line.
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends a span. Control characters in it are escaped.
    pub fn with(mut self, style: Style, text: impl Into<String>) -> Self {
        self.0.push((style, output::single_line(&text.into())));
        self
    }

    /// Pads the line with spaces to `width` columns.
    pub fn padded(self, width: usize) -> Self {
        let missing = width.saturating_sub(self.width());
        self.with(Style::Plain, " ".repeat(missing))
    }

    /// Appends the spans of `other`.
    pub fn then(mut self, other: Self) -> Self {
        self.0.extend(other.0);
        self
    }

    /// Returns the display width, in columns.
    pub fn width(&self) -> usize {
        self.0.iter().map(|(_, text)| text.width()).sum()
    }

    /// Truncates the line to `width` columns, ending it with an ellipsis.
    pub fn fitted(self, width: usize) -> Self {
        if self.width() <= width {
            return self;
        }
        let mut left = width.saturating_sub(1);
        let mut fitted = Self::new();
        for (style, text) in self.0 {
            let fits = fitting(&text, left);
            let whole = fits.len() == text.len();
            left -= fits.width();
            fitted = fitted.with(style, fits);
            if !whole {
                break;
            }
        }
        fitted.with(Style::Plain, if width == 0 { "" } else { "…" })
    }

    /// Renders the line without trailing spaces, with escape sequences if `colours` is set.
    pub fn render(&self, colours: bool) -> String {
        let mut text = String::new();
        for (style, part) in &self.0 {
            if colours && *style != Style::Plain && !part.is_empty() {
                text.push_str(style.code());
                text.push_str(part);
                text.push_str("\x1b[0m");
            } else {
                text.push_str(part);
            }
        }
        text.truncate(text.trim_end_matches(' ').len());
        text
    }
}

/// Returns the longest prefix of `text` that fits in `width` columns.
fn fitting(text: &str, width: usize) -> &str {
    let mut taken = 0;
    for (at, one) in text.char_indices() {
        taken += one.width().unwrap_or(0);
        if taken > width {
            return &text[..at];
        }
    }
    text
}

/// Units that [`wrap`] keeps on the same line as the number before them.
const UNITS: [&str; 10] = ["B", "KiB", "MiB", "GiB", "TiB", "µs", "ms", "s", "min", "%"];

/// Wraps text at `width` columns. A word is split only if it is wider than a line. A number and its
/// unit count as one word.
pub fn wrap(text: &str, width: usize) -> Vec<String> {
    let width = width.max(1);
    let mut words: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        let is_unit = UNITS.contains(&word.trim_end_matches([',', ';', ':', '.', ')']));
        match words.last_mut() {
            Some(number) if is_unit => number.extend([" ", word]),
            _ => words.push(word.to_owned()),
        }
    }
    let mut lines = vec![String::new()];
    for word in &words {
        let mut word = word.as_str();
        let line = lines.last_mut().expect("`lines` is never empty");
        let gap = usize::from(!line.is_empty());
        if line.width() + gap + word.width() <= width {
            line.push_str(&" "[..gap]);
            line.push_str(word);
            continue;
        }
        if gap > 0 {
            lines.push(String::new());
        }
        while word.width() > width {
            // Take at least one character, even if it is wider than the line.
            let first = word.chars().next().map_or(0, char::len_utf8);
            let cut = fitting(word, width).len().max(first);
            lines
                .last_mut()
                .expect("`lines` is never empty")
                .push_str(&word[..cut]);
            lines.push(String::new());
            word = &word[cut..];
        }
        lines
            .last_mut()
            .expect("`lines` is never empty")
            .push_str(word);
    }
    lines
}

/// Prints lines and flushes the output.
///
/// # Errors
/// If `out` cannot be written.
pub fn print(out: &mut impl Write, lines: &[Line], colours: bool) -> io::Result<()> {
    for line in lines {
        writeln!(out, "{}", line.render(colours))?;
    }
    out.flush()
}

/// The terminal's alternate screen. Dropping it restores the previous contents.
pub struct Screen(());

impl Screen {
    /// Switches to the alternate screen and hides the cursor.
    ///
    /// # Errors
    /// If stdout cannot be written.
    pub fn open() -> io::Result<Self> {
        let mut out = io::stdout().lock();
        out.write_all(b"\x1b[?1049h\x1b[?25l")?;
        out.flush()?;
        Ok(Self(()))
    }

    /// Redraws the screen with the lines that fit. A single write avoids flicker.
    ///
    /// # Errors
    /// If stdout cannot be written.
    pub fn draw(&self, lines: &[Line], colours: bool) -> io::Result<()> {
        let (width, height) = size().unwrap_or((WIDTH, usize::MAX));
        let mut drawn = "\x1b[H".to_owned();
        for (at, line) in lines.iter().take(height).enumerate() {
            if at > 0 {
                drawn.push_str("\r\n");
            }
            drawn.push_str(&line.clone().fitted(width).render(colours));
            drawn.push_str("\x1b[K");
        }
        drawn.push_str("\x1b[J");
        let mut out = io::stdout().lock();
        out.write_all(drawn.as_bytes())?;
        out.flush()
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        let mut out = io::stdout().lock();
        // Writing fails if the terminal is closed, and then there is nothing to restore.
        let _ = out.write_all(b"\x1b[?25h\x1b[?1049l");
        let _ = out.flush();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_escape_control_characters() {
        let line = Line::new().with(Style::Plain, "a\x1b[2J\nb");
        assert_eq!(line.render(true), "a\\u{1b}[2J\\nb");
    }

    #[test]
    fn lines_are_cut_and_wrapped_to_columns() {
        let line = Line::new()
            .with(Style::Bold, "état ")
            .with(Style::Plain, "漢字漢字");
        assert_eq!(line.width(), 13);
        assert_eq!(line.clone().fitted(13).render(false), "état 漢字漢字");
        // The second wide character does not fit in the 8 columns before the ellipsis.
        assert_eq!(line.clone().fitted(9).render(false), "état 漢…");
        assert_eq!(line.clone().fitted(0).render(false), "");
        assert_eq!(line.fitted(9).render(true), "\x1b[1métat \x1b[0m漢…");
        assert_eq!(wrap("one two  three", 7), ["one two", "three"]);
        assert_eq!(wrap("abcdefgh x", 3), ["abc", "def", "gh", "x"]);
        assert_eq!(
            wrap("it took 40 ms, it did", 10),
            ["it took", "40 ms, it", "did"]
        );
        assert_eq!(wrap("", 3), [""]);
        assert!(wrap("漢字漢字", 1).iter().all(|line| line.width() <= 2));
    }
}
