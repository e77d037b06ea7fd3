//! Wraps styled text, so that a narrow terminal hides no part of a message.

use std::iter::repeat_n;

use ringwood_cli_core::ui::output::sanitize;
use ringwood_cli_core::ui::terminal::{Line, Style, wrap};

/// Lays out `spans` after `head`, in `width` columns. Further lines are indented by the width of
/// `head`. Control characters are escaped.
pub(super) fn hanging(head: Line, spans: &[(Style, &str)], width: usize) -> Vec<Line> {
    let spans: Vec<_> = (spans.iter().map(|(style, text)| (*style, sanitize(text)))).collect();
    let text: String = spans.iter().map(|(_, text)| &**text).collect();
    // Wrapping changes only white space, so the other characters identify the styles.
    let mut styles = spans.iter().flat_map(|(style, text)| {
        repeat_n(*style, text.chars().filter(|c| !c.is_whitespace()).count())
    });
    let indent = head.width();
    let mut head = Some(head);
    let lines = wrap(&text, width.saturating_sub(indent)).into_iter();
    lines
        .map(|text| {
            let mut line = head.take().unwrap_or_else(|| Line::new().padded(indent));
            let (mut style, mut run) = (Style::Plain, String::new());
            for c in text.chars() {
                let next = (!c.is_whitespace()).then(|| styles.next()).flatten();
                if let Some(next) = next.filter(|next| *next != style) {
                    line = line.with(style, std::mem::take(&mut run));
                    style = next;
                }
                run.push(c);
            }
            line.with(style, run).fitted(width)
        })
        .collect()
}
