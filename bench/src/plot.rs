//! Draws line charts side by side as SVG. The vertical axis is logarithmic, with an extra line for zero.

const PANEL_WIDTH: f64 = 420.0;
const HEIGHT: f64 = 400.0;
/// The edges of a panel's drawing area.
const LEFT: f64 = 65.0;
const RIGHT: f64 = 395.0;
const TOP: f64 = 70.0;
const BOTTOM: f64 = 310.0;
/// Horizontal offset between two series, so that equal values stay visible.
const DODGE: f64 = 4.0;
/// Okabe and Ito's palette, which suits colour-blind readers.
const COLOURS: [&str; 6] = ["#56b4e9", "#0072b2", "#009e73", "#d55e00", "#cc79a7", "#e69f00"];

#[derive(Debug)]
pub struct Plot {
    pub title: String,
    pub x_label: &'static str,
    /// Ascending, and not all equal.
    pub xs: Vec<f64>,
    pub legend: Vec<String>,
    pub panels: Vec<Panel>,
}

#[derive(Debug)]
pub struct Panel {
    pub title: &'static str,
    /// For each entry of the legend, the value at each x.
    pub series: Vec<Vec<Option<f64>>>,
}

/// The exponents of the powers of ten that enclose a panel's positive values.
struct Decades {
    low: i32,
    high: i32,
}

impl Plot {
    pub fn svg(&self) -> String {
        let width = PANEL_WIDTH * self.panels.len() as f64;
        let mut parts = vec![
            format!(
                r#"<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{HEIGHT}" viewBox="0 0 {width} {HEIGHT}" font-family="sans-serif" font-size="13">"#
            ),
            format!(r#"<rect width="{width}" height="{HEIGHT}" fill="white"/>"#),
            text(width / 2.0, 22.0, "middle", &self.title),
        ];
        for (index, panel) in self.panels.iter().enumerate() {
            parts.push(format!(r#"<g transform="translate({},0)">"#, PANEL_WIDTH * index as f64));
            let decades = Decades::new(panel.series.iter().flatten().flatten().copied());
            parts.extend(self.axes(panel.title, &decades));
            for (index, values) in panel.series.iter().enumerate() {
                parts.extend(self.line(index, values, &decades));
            }
            parts.push("</g>".to_owned());
        }
        let mut x = LEFT;
        for (label, colour) in self.legend.iter().zip(COLOURS.iter().cycle()) {
            parts.extend([dot(x, HEIGHT - 22.0, colour), text(x + 9.0, HEIGHT - 18.0, "start", label)]);
            x += 45.0 + 7.0 * label.len() as f64;
        }
        parts.join("\n") + "\n</svg>\n"
    }

    fn axes(&self, title: &str, decades: &Decades) -> Vec<String> {
        let middle = f64::midpoint(LEFT, RIGHT);
        let mut parts = vec![
            text(middle, TOP - 16.0, "middle", title),
            text(middle, BOTTOM + 42.0, "middle", self.x_label),
        ];
        parts.extend(self.xs.iter().map(|x| text(self.x(*x), BOTTOM + 22.0, "middle", &x.to_string())));
        for tick in (decades.low..=decades.high).map(|exponent| 10_f64.powi(exponent)).chain([0.0]) {
            let y = decades.y(tick);
            parts.push(format!(r#"<path d="M{LEFT} {y:.1}H{RIGHT}" stroke="lightgray"/>"#));
            parts.push(text(LEFT - 18.0, y + 4.0, "end", &tick.to_string()));
        }
        parts
    }

    fn line(&self, index: usize, values: &[Option<f64>], decades: &Decades) -> Vec<String> {
        let colour = COLOURS[index % COLOURS.len()];
        let offset = DODGE * (index as f64 - (self.legend.len() as f64 - 1.0) / 2.0);
        let points = self.xs.iter().zip(values);
        let points = points.filter_map(|(x, value)| Some((self.x(*x) + offset, decades.y((*value)?))));
        let path: String = points.clone().map(|(x, y)| format!("{x:.1},{y:.1} ")).collect();
        let mut parts: Vec<String> = points.map(|(x, y)| dot(x, y, colour)).collect();
        if parts.len() > 1 {
            parts.push(format!(
                r#"<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="2"/>"#
            ));
        }
        parts
    }

    fn x(&self, value: f64) -> f64 {
        let [first, .., last] = self.xs[..] else { return LEFT };
        LEFT + (RIGHT - LEFT) * (value - first) / (last - first)
    }
}

impl Decades {
    fn new(values: impl Iterator<Item = f64> + Clone) -> Self {
        let exponents = values.filter(|value| *value > 0.0).map(f64::log10);
        Self {
            low: exponents.clone().fold(0.0, f64::min).floor() as i32,
            high: exponents.fold(1.0, f64::max).ceil() as i32,
        }
    }

    /// Returns the vertical position of a value. Zero lies one decade below the lowest.
    fn y(&self, value: f64) -> f64 {
        let zero = f64::from(self.low - 1);
        BOTTOM - (BOTTOM - TOP) * (value.log10().max(zero) - zero) / (f64::from(self.high) - zero)
    }
}

fn text(x: f64, y: f64, anchor: &str, content: &str) -> String {
    let content = content.replace('&', "&amp;").replace('<', "&lt;");
    format!(r#"<text x="{x:.1}" y="{y:.1}" text-anchor="{anchor}">{content}</text>"#)
}

fn dot(x: f64, y: f64, colour: &str) -> String {
    format!(r#"<circle cx="{x:.1}" cy="{y:.1}" r="3.5" fill="{colour}"/>"#)
}

#[cfg(test)]
mod tests {
    use super::{BOTTOM, Decades, TOP};

    #[test]
    fn zero_lies_below_the_decades_that_enclose_all_values() {
        let decades = Decades::new([0.0, 0.5, 70.0].into_iter());
        for (value, expected) in [(0.0, BOTTOM), (1.0, f64::midpoint(TOP, BOTTOM)), (100.0, TOP)] {
            assert!((decades.y(value) - expected).abs() < 1e-9, "{value}");
        }
    }
}
