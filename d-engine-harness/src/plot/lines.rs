//! Line charts on a shared axis, with vertical markers for events.

use std::fmt::Write as _;

use super::{colour, escaped, short};

const WIDTH: f64 = 760.0;
const HEIGHT: f64 = 280.0;
const LEFT: f64 = 60.0;
const RIGHT: f64 = 20.0;
const TOP: f64 = 44.0;
const BOTTOM: f64 = 40.0;
/// The maximum number of steps on each axis.
const GRID: u32 = 5;

/// One series.
#[derive(Debug, Clone)]
pub struct Line {
    /// The name in the legend.
    pub name: String,
    /// (x, y), sorted by x.
    pub points: Vec<(f64, f64)>,
}

/// An event, drawn as a vertical line.
#[derive(Debug, Clone)]
pub struct Mark {
    /// Its x.
    pub at: f64,
    /// Its label.
    pub text: String,
}

/// Draws lines as SVG; the y axis begins at zero.
#[must_use]
pub fn lines(title: &str, x_unit: &str, y_unit: &str, series: &[Line], marks: &[Mark]) -> String {
    let points = || series.iter().flat_map(|line| &line.points);
    let least = points().map(|point| point.0).chain(marks.iter().map(|mark| mark.at)).fold(f64::INFINITY, f64::min);
    let most = points().map(|point| point.0).chain(marks.iter().map(|mark| mark.at)).fold(f64::NEG_INFINITY, f64::max);
    let (first, last) = if least.is_finite() && most > least { (least, most) } else { (0.0, 1.0) };
    let highest = points().map(|point| point.1).filter(|y| y.is_finite()).fold(0.0, f64::max);
    let highest = if highest > 0.0 { highest } else { 1.0 };
    let y_step = round_step(highest);
    let highest = (highest / y_step).ceil() * y_step;
    let x = |value: f64| LEFT + (value - first) / (last - first) * (WIDTH - LEFT - RIGHT);
    let y = |value: f64| HEIGHT - BOTTOM - value / highest * (HEIGHT - TOP - BOTTOM);
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {HEIGHT}\" width=\"{WIDTH}\" \
         height=\"{HEIGHT}\"><text x=\"0\" y=\"16\" font-weight=\"bold\">{}, {}</text>\n",
        escaped(title),
        escaped(y_unit)
    );
    for up in ticks(0.0, highest, y_step) {
        let _ = writeln!(
            svg,
            "<path d=\"M{LEFT} {:.1}H{}\" stroke=\"#ddd\"/><text x=\"{}\" y=\"{:.1}\" text-anchor=\"end\">{}</text>",
            y(up),
            WIDTH - RIGHT,
            LEFT - 6.0,
            y(up) + 4.0,
            short(up),
        );
    }
    for across in ticks(first, last, round_step(last - first)) {
        let (at, level) = (x(across), HEIGHT - BOTTOM + 18.0);
        let _ = writeln!(svg, "<text x=\"{at:.1}\" y=\"{level}\" text-anchor=\"middle\">{}</text>", short(across));
    }
    let _ = writeln!(
        svg,
        "<text x=\"{}\" y=\"{}\" text-anchor=\"end\">{}</text>",
        WIDTH - RIGHT,
        HEIGHT - 4.0,
        escaped(x_unit)
    );
    for mark in marks {
        let at = x(mark.at);
        let _ = writeln!(
            svg,
            "<path d=\"M{at:.1} {TOP}V{}\" stroke=\"#222\" stroke-dasharray=\"4 3\"/><text x=\"{:.1}\" y=\"{}\">{}</text>",
            HEIGHT - BOTTOM,
            at + 4.0,
            TOP + 10.0,
            escaped(&mark.text)
        );
    }
    for (place, line) in series.iter().enumerate() {
        let path: Vec<String> =
            line.points.iter().map(|point| format!("{:.1},{:.1}", x(point.0), y(point.1))).collect();
        let _ = writeln!(
            svg,
            "<polyline points=\"{}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"1.5\"/>\
             <text x=\"{}\" y=\"34\" style=\"fill:{colour}\">{}</text>",
            path.join(" "),
            LEFT + 140.0 * place as f64,
            escaped(&line.name),
            colour = colour(place),
        );
    }
    svg.push_str("</svg>\n");
    svg
}

/// The smallest step of 1, 2 or 5 times a power of ten that covers `span` in at most [`GRID`] steps.
fn round_step(span: f64) -> f64 {
    let least = span / f64::from(GRID);
    let power = 10_f64.powf(least.log10().floor());
    [1.0, 2.0, 5.0].into_iter().map(|factor| factor * power).find(|step| *step >= least).unwrap_or(10.0 * power)
}

/// The multiples of `step` from `first` to `last`, allowing for rounding errors.
fn ticks(first: f64, last: f64, step: f64) -> impl Iterator<Item = f64> {
    let multiples = (0..=GRID).map(move |count| ((first / step).ceil() + f64::from(count)) * step);
    multiples.take_while(move |tick| *tick <= last + step / 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_labels_are_round() {
        let labels = |points, anchor: &str| {
            let svg = lines("", "", "", &[Line { name: String::new(), points }], &[]);
            let texts = svg.split(anchor).skip(1).filter_map(|rest| rest.split('<').next());
            texts.collect::<Vec<_>>().join(" ").trim().to_owned()
        };
        assert_eq!(labels(vec![(0.0, 5.0), (80.0, 168.0)], "\"end\">"), "0 50 100 150 200");
        assert_eq!(labels(vec![(0.0, 5.0), (80.0, 168.0)], "\"middle\">"), "0 20 40 60 80");
        assert_eq!(labels(vec![(-0.13, 0.0), (0.3, 0.0)], "\"middle\">"), "-0.1 0 0.1 0.2 0.3");
    }
}
