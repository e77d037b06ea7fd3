//! Draws latency, memory and disk use over time, as three panels in SVG.

use super::windows::Point;

/// The left edge and the size of a panel, and the distance between the tops of two panels, in pixels.
const LEFT: f64 = 64.0;
const WIDTH: f64 = 670.0;
const HEIGHT: f64 = 150.0;
const PITCH: f64 = 215.0;
const COLOURS: [&str; 5] = ["#1f6fb5", "#6aa9dc", "#8c959f", "#1a7f37", "#c9540a"];

/// A label, and the figure that the line shows.
type Line = (&'static str, fn(&Point) -> f64);

const LATENCIES: [Line; 5] = [
    ("Put p99", |point| point.put_p99),
    ("Put p50", |point| point.put_p50),
    ("Slowest put", |point| point.put_max),
    ("Get p99", |point| point.get_p99),
    ("Bare sync p99", |point| point.sync_p99),
];

pub(super) fn draw(title: &str, points: &[Point]) -> String {
    let title = title.replace('&', "&amp;").replace('<', "&lt;");
    let mut svg = format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" width="760" viewBox="0 0 760 690" font-family="sans-serif" font-size="12" fill="#1f2328">
<rect width="760" height="690" rx="8" fill="#f6f8fa"/>
<text x="16" y="26" font-weight="bold">{title}</text>
"##
    );
    let memory: Line = ("Largest node", |point| point.memory_mib);
    let disk: Line = ("Largest node", |point| point.disk_mib);
    let panels = [
        panel("Latency, ms", &LATENCIES, true, points),
        panel("Resident memory, MiB", &[memory], false, points),
        panel("Disk use, MiB", &[disk], false, points),
    ];
    for (at, panel) in panels.iter().enumerate() {
        let top = 70.0 + PITCH * at as f64;
        svg += &format!("<g transform=\"translate({LEFT} {top})\">{panel}</g>\n");
    }
    svg + "</svg>\n"
}

fn panel(title: &str, lines: &[Line], is_logarithmic: bool, points: &[Point]) -> String {
    let figures = lines.iter().flat_map(|line| points.iter().map(line.1));
    let max = figures.fold(1.0, f64::max);
    let (ticks, scale): (Vec<f64>, fn(f64) -> f64) = if is_logarithmic {
        let powers = -1..=max.log10().ceil() as i32;
        (powers.map(|power| 10_f64.powi(power)).collect(), f64::log10)
    } else {
        (linear_ticks(max), |figure| figure)
    };
    let (low, high) = (scale(ticks[0]), scale(ticks[ticks.len() - 1]));
    let y = |figure: f64| HEIGHT * (high - scale(figure).max(low)) / (high - low);
    let end = points.last().map_or(1.0, |last| last.seconds);
    let x = |seconds: f64| WIDTH * seconds / end;

    let mut svg = format!(r#"<text y="-12" font-weight="bold">{title}</text>"#);
    for (tick, y) in ticks.iter().map(|&tick| (tick, y(tick))) {
        svg += &format!(r##"<path d="M0 {y:.0}h{WIDTH}" stroke="#d1d9e0"/>"##);
        svg += &format!(r#"<text x="-6" y="{y:.0}" dy="4" text-anchor="end">{tick}</text>"#);
    }
    let (unit, name) = if end > 180.0 {
        (60.0, "min")
    } else {
        (1.0, "s")
    };
    for tick in linear_ticks((end / unit).round()) {
        let x = x(tick * unit);
        if x <= WIDTH + 1.0 {
            svg += &format!(
                r#"<text x="{x:.0}" y="{HEIGHT}" dy="18" text-anchor="middle">{tick} {name}</text>"#
            );
        }
    }
    for (at, ((label, figure), colour)) in lines.iter().zip(COLOURS).enumerate() {
        let vertex = |point: &Point| format!("{:.1},{:.1} ", x(point.seconds), y(figure(point)));
        let (vertices, left) = (String::from_iter(points.iter().map(vertex)), 200 + 95 * at);
        svg += &format!(r#"<polyline points="{vertices}" fill="none" stroke="{colour}"/>"#);
        svg += &format!(r#"<text x="{left}" y="-12" fill="{colour}">{label}</text>"#);
    }
    svg
}

/// Returns up to six round numbers from 0 to at least `max`.
fn linear_ticks(max: f64) -> Vec<f64> {
    let mut steps =
        (0..18).flat_map(|power| [1.0, 2.0, 5.0].map(|digit| digit * 10_f64.powi(power)));
    let step = steps.find(|step| 5.0 * step >= max).unwrap_or(max);
    Vec::from_iter((0..=(max / step).ceil() as u32).map(|at| f64::from(at) * step))
}
