//! Charts of medians and their spreads on a logarithmic scale, as SVG. The numbers are left to the tables.

use std::fmt::Write;

use crate::figures::{Spread, format_value};

/// A title with a value for each series.
pub(super) struct Line {
    pub(super) title: String,
    pub(super) values: Vec<Option<Spread>>,
}

pub(super) struct Chart {
    pub(super) title: &'static str,
    pub(super) series: Vec<&'static str>,
    pub(super) lines: Vec<Line>,
}

const WIDTH: f64 = 900.0;
/// Horizontal range of the scale. The titles of the lines are to its left.
const LEFT: f64 = 240.0;
const RIGHT: f64 = 860.0;
const TOP: f64 = 60.0;
const LINE_HEIGHT: f64 = 24.0;
/// Vertical distance between the series of a line, so that equal values stay visible.
const SERIES_GAP: f64 = 8.0;
const BOTTOM: f64 = 30.0;
/// Colours that colour-blind readers can distinguish.
const COLOURS: [&str; 2] = ["#0072b2", "#e69f00"];

impl Chart {
    pub(super) fn svg(&self) -> String {
        let height = TOP + self.lines.len() as f64 * LINE_HEIGHT + BOTTOM;
        let mut svg = format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" font-family=\"sans-serif\" \
             font-size=\"12\">\n<rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n\
             <text x=\"12\" y=\"24\" font-size=\"16\">{}</text>\n",
            escaped(self.title)
        );
        self.legend(&mut svg);
        let scale = self.scale();
        scale.grid(height - BOTTOM, &mut svg);
        for (number, line) in self.lines.iter().enumerate() {
            line.draw(TOP + number as f64 * LINE_HEIGHT, &scale, &mut svg);
        }
        svg.push_str("</svg>\n");
        svg
    }

    fn legend(&self, svg: &mut String) {
        let mut x = LEFT;
        for (name, colour) in self.series.iter().zip(COLOURS) {
            writeln!(svg, r#"<circle cx="{}" cy="43" r="4" fill="{colour}"/>"#, x + 4.0).unwrap();
            writeln!(svg, r#"<text x="{}" y="47">{}</text>"#, x + 14.0, escaped(name)).unwrap();
            x += 90.0;
        }
        let note = "dot: median; line: lowest to highest round; logarithmic scale";
        writeln!(svg, r##"<text x="{RIGHT}" y="47" text-anchor="end" fill="#555555">{note}</text>"##).unwrap();
    }

    /// Returns a scale that starts and ends at powers of ten.
    fn scale(&self) -> Scale {
        let all = self.lines.iter().flat_map(|line| &line.values).flatten().flat_map(|value| [value.low, value.high]);
        let exponents = all.filter(|value| *value > 0.0).map(f64::log10);
        let (low, high) = exponents.fold((f64::MAX, f64::MIN), |(low, high), e| (low.min(e), high.max(e)));
        let low = if low == f64::MAX { 0.0 } else { low.floor() };
        Scale { low, high: high.ceil().max(low + 1.0) }
    }
}

impl Line {
    fn draw(&self, top: f64, scale: &Scale, svg: &mut String) {
        let (x, middle, title) = (LEFT - 8.0, top + LINE_HEIGHT / 2.0, escaped(self.title.trim_end()));
        writeln!(svg, r##"<path d="M{LEFT} {top}H{RIGHT}" stroke="#eeeeee"/>"##).unwrap();
        writeln!(svg, r#"<text x="{x}" y="{}" text-anchor="end">{title}</text>"#, middle + 4.0).unwrap();
        for (number, (value, colour)) in self.values.iter().zip(COLOURS).enumerate() {
            let Some(value) = value else { continue };
            let y = middle + (number as f64 - 0.5) * SERIES_GAP;
            let [low, median, high] = [value.low, value.median, value.high].map(|value| scale.x(value));
            writeln!(svg, r#"<path d="M{low:.1} {y}H{high:.1}" stroke="{colour}" stroke-width="2"/>"#).unwrap();
            writeln!(svg, r#"<circle cx="{median:.1}" cy="{y}" r="4" fill="{colour}"/>"#).unwrap();
        }
    }
}

/// Range of the scale, as exponents of ten.
struct Scale {
    low: f64,
    high: f64,
}

impl Scale {
    fn x(&self, value: f64) -> f64 {
        let share = (value.max(f64::MIN_POSITIVE).log10() - self.low) / (self.high - self.low);
        LEFT + share.clamp(0.0, 1.0) * (RIGHT - LEFT)
    }

    fn grid(&self, bottom: f64, svg: &mut String) {
        let decades = (self.low as i32..self.high as i32).map(|exponent| 10_f64.powi(exponent));
        for value in decades.flat_map(|decade| [decade, 3.0 * decade]).chain([10_f64.powf(self.high)]) {
            let (x, label) = (self.x(value), format_value(value));
            let label = if label.contains('.') { label.trim_end_matches('0').trim_end_matches('.') } else { &label };
            writeln!(svg, r##"<path d="M{x:.1} {TOP}V{bottom:.1}" stroke="#dddddd"/>"##).unwrap();
            writeln!(svg, r#"<text x="{x:.1}" y="{}" text-anchor="middle">{label}</text>"#, bottom + 16.0).unwrap();
        }
    }
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}
