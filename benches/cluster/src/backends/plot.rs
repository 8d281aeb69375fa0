//! Bar charts of the CPU time per request.

use super::results::Results;

const ROWS: [&str; 2] = ["put, µs of CPU", "linearizable get, µs of CPU"];
const PANEL_WIDTH: usize = 380;
const BAR_WIDTH_MAX: f64 = 230.0;

/// Draws the rows whose names start with `prefix`.
pub(super) fn svg(results: &Results, prefix: &str) -> String {
    let (mut shapes, mut height) = (String::new(), 0);
    for (x, name) in (100..).step_by(PANEL_WIDTH).zip(ROWS) {
        let medians = results.medians(&format!("{prefix}{name}"));
        let largest = medians.iter().map(|(_, median)| *median).fold(f64::MIN_POSITIVE, f64::max);
        shapes += &format!("<text x='{x}' y='24' font-weight='bold'>{name}</text>\n");
        for (y, (system, median)) in (52..).step_by(26).zip(medians) {
            let (width, fill) = (median / largest * BAR_WIDTH_MAX, if system == "etcd" { "#999" } else { "#2b6cb0" });
            shapes += &format!(
                "<g transform='translate({x} {y})'><text x='-8' text-anchor='end'>{system}</text>\
                 <rect y='-14' width='{width:.0}' height='18' fill='{fill}'/><text x='{width:.0}' dx='6'>{median:.0}</text></g>\n"
            );
            height = height.max(y + 20);
        }
    }
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{}' height='{height}' font-family='sans-serif' font-size='14'>\n\
         <rect width='100%' height='100%' fill='white'/>\n{shapes}</svg>\n",
        ROWS.len() * PANEL_WIDTH
    )
}
