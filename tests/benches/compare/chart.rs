//! Draws the measured rates as an SVG bar chart. It has no background, and its colours suit light and dark
//! pages.

use std::fmt::Write;

use crate::table::{Quartiles, RATE, Row};

const WIDTH: usize = 760;
const LINE_HEIGHT: usize = 20;
/// The horizontal position at which the bars start, and the length of the longest.
const LEFT: f64 = 170.0;
const BAR_LENGTH: f64 = 510.0;
const TEXT_COLOUR: &str = "#768390";
/// The colours of the bars of the program under test and of the other servers.
const OWN_COLOUR: &str = "#009e73";
const OTHER_COLOUR: &str = "#9aa4af";
const WHISKER_COLOUR: &str = "#d55e00";

/// Returns the chart, or `None` if no row is a rate.
pub(crate) fn draw(rows: &[Row]) -> Option<String> {
    let rates = || rows.iter().filter(|row| row.unit == RATE);
    let scale =
        BAR_LENGTH / rates().flat_map(|row| &row.sides).map(|side| side.state.high).reduce(f64::max)?;
    let (mut body, mut y) = (String::new(), LINE_HEIGHT);
    for row in rates() {
        y += LINE_HEIGHT * 3 / 2;
        writeln!(body, r#"<text x="10" y="{y}" font-weight="bold">{}</text>"#, row.title).unwrap();
        for (index, side) in row.sides.iter().enumerate() {
            y += LINE_HEIGHT;
            let Quartiles { low, median, high } = side.state;
            let [low, end, high] = [low, median, high].map(|rate| (LEFT + rate * scale).round());
            let (colour, middle) = (if index == 0 { OWN_COLOUR } else { OTHER_COLOUR }, y - 5);
            let (name, thousands) = (side.name, median / 1e3);
            writeln!(
                body,
                r#"<text x="{LEFT}" dx="-8" y="{y}" text-anchor="end">{name}</text>
<path d="M{LEFT} {middle}H{end}" stroke="{colour}" stroke-width="14"/>
<path d="M{low} {middle}v-4v8v-4H{high}v-4v8" stroke="{WHISKER_COLOUR}" stroke-width="1.5" fill="none"/>
<text x="{high}" dx="8" y="{y}">{thousands:.1}</text>"#
            )
            .unwrap();
        }
    }
    let height = y + LINE_HEIGHT;
    Some(format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"
font-family="sans-serif" font-size="14" fill="{TEXT_COLOUR}">
<text x="10" y="{LINE_HEIGHT}">Thousands of 1 KiB messages a second: median and quartiles. Longer is better.</text>
{body}</svg>
"#
    ))
}
