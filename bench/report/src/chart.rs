//! Draws ratios as a bar chart in SVG.

use std::fmt::Write as _;

/// The horizontal position of the ratio 1, in pixels.
const PARITY: f64 = 450.0;
/// The length of a bar for a factor of two, in pixels.
const DOUBLING: f64 = 70.0;

/// Draws wins to the right and losses to the left. The scale is logarithmic, so a loss is as long
/// as a win by the same factor. An opaque background keeps the chart readable on dark pages.
pub(crate) fn ratios(title: &str, bars: &[(String, f64)]) -> String {
    let height = 24 * bars.len() + 72;
    let mut svg = format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" width="760" viewBox="0 0 760 {height}" font-family="sans-serif" font-size="13" fill="#1f2328">
<rect width="760" height="{height}" rx="8" fill="#f6f8fa"/>
<text x="16" y="26" font-weight="bold">{title}</text>
<text x="16" y="44" fill="#59636e">Wins point right and losses left, on a logarithmic scale.</text>
"##
    );
    for (line, (label, ratio)) in bars.iter().enumerate() {
        let length = ratio.log2().clamp(-2.0, 3.4) * DOUBLING;
        let (y, end) = (70 + 24 * line, PARITY + length.max(0.0));
        let colour = if *ratio >= 1.0 { "#1f6fb5" } else { "#c9540a" };
        let _ = writeln!(
            svg,
            r#"<text x="16" y="{y}" dy="4">{label}</text><path d="M{PARITY} {y}h{length:.0}" stroke="{colour}" stroke-width="16"/><text x="{end:.0}" dx="6" y="{y}" dy="4">{ratio:.2} ×</text>"#
        );
    }
    let bottom = height - 12;
    format!("{svg}<path d=\"M{PARITY} 56V{bottom}\" stroke=\"#1f2328\"/>\n</svg>\n")
}
