//! Curves as SVG, in panels beside each other, in colours that can be read on a light and on a dark
//! ground. A `Plot` has values at even distances, and `draw` takes points over a logarithmic axis.

use std::fmt::Write as _;

const PANEL_WIDTH: f64 = 330.0;
const PANEL_HEIGHT: f64 = 190.0;
const LEFT: f64 = 66.0;
const TOP: f64 = 78.0;
const BETWEEN: f64 = 74.0;
const INK: &str = "#7d8794";

pub(crate) const BLUE: &str = "#3b82f6";
pub(crate) const RED: &str = "#e5484d";
pub(crate) const GREEN: &str = "#2f9e6b";
pub(crate) const OCHRE: &str = "#b7791f";
const COLOURS: [&str; 5] = [RED, BLUE, GREEN, OCHRE, "#8b5cf6"];

/// What is drawn: everything that two panels share.
pub(crate) struct Plot<'a> {
    pub(crate) title: &'a str,
    /// What the values are.
    pub(crate) unit: &'a str,
    /// Names and colours of the lines, in the order of the panels' lines.
    pub(crate) lines: &'a [(&'a str, &'a str)],
    /// Moments, in seconds, with words for them.
    pub(crate) marks: &'a [(f64, &'a str)],
    /// How long the whole took, in seconds.
    pub(crate) seconds: f64,
}

/// One panel: its title, and the values of each line at even distances.
pub(crate) struct Panel {
    pub(crate) title: String,
    pub(crate) lines: Vec<Vec<f64>>,
}

/// A horizontal axis: its unit, and its labels with their positions from 0 to 1.
#[derive(Clone)]
pub(crate) struct Axis {
    pub(crate) unit: &'static str,
    pub(crate) labels: Vec<(f64, String)>,
}

impl Axis {
    /// From 0 to `end`, in round steps.
    pub(crate) fn up_to(end: f64, unit: &'static str) -> Self {
        let steps = (0..=end as usize).step_by(step_of(end).max(1.0) as usize);
        Self { unit, labels: steps.map(|at| (at as f64 / end, at.to_string())).collect() }
    }
}

impl Plot<'_> {
    /// The picture as text, with seconds on each horizontal axis.
    pub(crate) fn draw(&self, panels: &[Panel]) -> String {
        self.draw_over(panels, &vec![Axis::up_to(self.seconds, "seconds"); panels.len()])
    }

    /// The same with an axis for each panel.
    pub(crate) fn draw_over(&self, panels: &[Panel], axes: &[Axis]) -> String {
        let values = panels.iter().flat_map(|panel| panel.lines.iter().flatten());
        let scale = Scale::linear(values.fold(1.0, |most: f64, value| most.max(*value)));
        let spread = |values: &Vec<f64>| {
            let count = values.len() as f64;
            values.iter().enumerate().map(|(at, y)| ((at as f64 + 0.5) / count, *y)).collect()
        };
        let frames = panels.iter().zip(axes).map(|(panel, axis)| Frame {
            title: &panel.title,
            unit: self.unit,
            scale,
            axis: axis.clone(),
            lines: panel.lines.iter().map(spread).collect(),
            marks: self.marks.iter().map(|&(at, label)| (at / self.seconds, label)).collect(),
        });
        figure(self.title, self.lines, &frames.collect::<Vec<_>>())
    }
}

/// One curve: its name, and its points.
pub(crate) struct Curve {
    pub(crate) name: String,
    pub(crate) points: Vec<(f64, f64)>,
}

/// One panel of curves. The vertical axis begins at 0, or is logarithmic.
pub(crate) struct Chart {
    pub(crate) title: String,
    pub(crate) unit: &'static str,
    pub(crate) logarithmic: bool,
    pub(crate) curves: Vec<Curve>,
}

/// The charts under a title; the curves of all charts have the names of the first one's.
pub(crate) fn draw(title: &str, horizontal: &'static str, charts: &[Chart]) -> String {
    let names = charts[0].curves.iter().map(|curve| curve.name.as_str());
    let frames: Vec<_> = charts.iter().map(|chart| chart.frame(horizontal)).collect();
    figure(title, &names.zip(COLOURS).collect::<Vec<_>>(), &frames)
}

impl Chart {
    fn frame(&self, horizontal: &'static str) -> Frame<'_> {
        let all = || self.curves.iter().flat_map(|curve| &curve.points);
        let (x_min, x_max) = bounds(all().map(|point| point.0));
        let (y_min, y_max) = bounds(all().map(|point| point.1));
        let share = |x: f64| (x / x_min).ln() / (x_max / x_min).ln();
        let mut xs: Vec<f64> = all().map(|point| point.0).collect();
        xs.sort_by(f64::total_cmp);
        xs.dedup();
        let labels = xs.iter().step_by(xs.len().div_ceil(7)).map(|&x| (share(x), short(x)));
        let line = |curve: &Curve| {
            let drawn = curve.points.iter().filter(|(_, y)| !self.logarithmic || *y > 0.0);
            drawn.map(|&(x, y)| (share(x), y)).collect()
        };
        let powers = Scale::Powers { low: y_min.log10().floor(), high: y_max.log10().ceil() };
        Frame {
            title: &self.title,
            unit: self.unit,
            scale: if self.logarithmic { powers } else { Scale::linear(y_max) },
            axis: Axis { unit: horizontal, labels: labels.collect() },
            lines: self.curves.iter().map(line).collect(),
            marks: Vec::new(),
        }
    }
}

/// A vertical axis: from 0 in round steps, or between two powers of ten.
#[derive(Clone, Copy)]
enum Scale {
    Linear { top: f64, step: f64 },
    Powers { low: f64, high: f64 },
}

impl Scale {
    fn linear(most: f64) -> Self {
        let step = step_of(most);
        Self::Linear { top: (most / step).ceil() * step, step }
    }

    fn y(self, value: f64) -> f64 {
        let share = match self {
            Self::Linear { top, .. } => value / top,
            Self::Powers { low, high } => (value.log10() - low) / (high - low).max(1.0),
        };
        TOP + PANEL_HEIGHT * (1.0 - share)
    }

    fn ticks(self) -> Vec<f64> {
        match self {
            Self::Linear { top, step } => {
                (0..=(top / step).round() as u32).map(|tick| f64::from(tick) * step).collect()
            }
            Self::Powers { low, high } => {
                (low as i32..=high as i32).map(|power| 10_f64.powi(power)).collect()
            }
        }
    }
}

/// A panel that is ready to draw. Horizontal positions go from 0 to 1.
struct Frame<'a> {
    title: &'a str,
    unit: &'a str,
    scale: Scale,
    axis: Axis,
    lines: Vec<Vec<(f64, f64)>>,
    marks: Vec<(f64, &'a str)>,
}

/// The frames under a title and a legend, which has the name and the colour of each line.
fn figure(title: &str, legend: &[(&str, &str)], frames: &[Frame<'_>]) -> String {
    let count = frames.len() as f64;
    let width = LEFT + count * PANEL_WIDTH + (count - 1.0) * BETWEEN + 20.0;
    let height = TOP + PANEL_HEIGHT + 48.0;
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width:.0} {height:.0}\" \
         font-family=\"sans-serif\" font-size=\"12\" fill=\"{INK}\" role=\"img\">\n\
         <title>{title}</title>\n\
         <text x=\"{LEFT}\" y=\"18\" font-size=\"14\" font-weight=\"bold\">{title}</text>\n"
    );
    let mut at = LEFT;
    for (name, colour) in legend {
        let _ = writeln!(
            svg,
            "<rect x=\"{at}\" y=\"31\" width=\"14\" height=\"4\" fill=\"{colour}\"/>\
             <text x=\"{}\" y=\"37\">{name}</text>",
            at + 19.0
        );
        at += 40.0 + name.len() as f64 * 6.5;
    }
    for (at, frame) in frames.iter().enumerate() {
        let left = LEFT + at as f64 * (PANEL_WIDTH + BETWEEN);
        draw_axes(&mut svg, left, frame);
        for (points, (_, colour)) in frame.lines.iter().zip(legend) {
            let mut path = String::new();
            for (at, &(share, value)) in points.iter().enumerate() {
                let verb = if at == 0 { 'M' } else { 'L' };
                let x = left + PANEL_WIDTH * share;
                let _ = write!(path, "{verb}{x:.1} {:.1}", frame.scale.y(value));
            }
            let _ = writeln!(
                svg,
                "<path d=\"{path}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"2\" \
                 stroke-linejoin=\"round\"/>"
            );
        }
    }
    svg.push_str("</svg>\n");
    svg
}

/// The title of a frame, its axes with their labels, and its marks.
fn draw_axes(svg: &mut String, left: f64, frame: &Frame<'_>) {
    let bottom = TOP + PANEL_HEIGHT;
    let _ = writeln!(
        svg,
        "<text x=\"{left}\" y=\"{}\" font-weight=\"bold\">{}</text>\
         <text transform=\"translate({:.0} {:.0}) rotate(-90)\" text-anchor=\"middle\">{}</text>",
        TOP - 12.0,
        frame.title,
        left - 50.0,
        TOP + PANEL_HEIGHT / 2.0,
        frame.unit
    );
    for tick in frame.scale.ticks() {
        let y = frame.scale.y(tick);
        let _ = writeln!(
            svg,
            "<path d=\"M{left} {y:.1}h{PANEL_WIDTH}\" stroke=\"{INK}\" stroke-opacity=\"0.3\"/>\
             <text x=\"{}\" y=\"{:.1}\" text-anchor=\"end\">{}</text>",
            left - 6.0,
            y + 4.0,
            short(tick)
        );
    }
    for (share, label) in &frame.axis.labels {
        let x = left + PANEL_WIDTH * share;
        let _ = writeln!(
            svg,
            "<text x=\"{x:.1}\" y=\"{}\" text-anchor=\"middle\">{label}</text>",
            bottom + 16.0
        );
    }
    let _ = writeln!(
        svg,
        "<text x=\"{}\" y=\"{}\" text-anchor=\"middle\">{}</text>",
        left + PANEL_WIDTH / 2.0,
        bottom + 34.0,
        frame.axis.unit
    );
    // Each a line lower, so that the labels do not overlap.
    for (at, (share, label)) in frame.marks.iter().enumerate() {
        let x = left + PANEL_WIDTH * share;
        let _ = writeln!(
            svg,
            "<path d=\"M{x:.1} {TOP}v{PANEL_HEIGHT}\" stroke=\"{INK}\" \
             stroke-dasharray=\"3 3\"/><text x=\"{:.1}\" y=\"{}\" font-size=\"11\">{label}</text>",
            x + 4.0,
            TOP + 11.0 + 12.0 * at as f64
        );
    }
}

fn bounds(values: impl Iterator<Item = f64>) -> (f64, f64) {
    // A logarithmic axis has no place for 0.
    values
        .filter(|value| *value > 0.0)
        .fold((f64::INFINITY, 0.0), |(min, max), value| (min.min(value), max.max(value)))
}

/// A figure with at most a letter for its thousands.
fn short(value: f64) -> String {
    let (value, letter) = match value {
        value if value >= 1e6 => (value / 1e6, "M"),
        value if value >= 1e4 => (value / 1e3, "k"),
        value => (value, ""),
    };
    format!("{}{letter}", (value * 1e3).round() / 1e3)
}

/// A round step that makes at most six ticks.
fn step_of(most: f64) -> f64 {
    let mut step = 10_f64.powf(most.log10().floor() - 1.0);
    loop {
        for factor in [1.0, 2.0, 5.0] {
            if most / (step * factor) <= 6.0 {
                return step * factor;
            }
        }
        step *= 10.0;
    }
}
