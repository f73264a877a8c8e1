//! Draws time series as inline SVG.

use plotters::prelude::*;

/// The points of a line, as (time, value). The time is in seconds relative to now, so it is zero or negative.
pub(super) type Series = Vec<(f64, f64)>;

const SIZE: (u32, u32) = (400, 190);
/// The style sheet selects lines by these colours, to give them the theme's colours and dash patterns.
const COLOURS: [RGBColor; 3] = [BLUE, GREEN, RED];

/// Renders a line chart. Returns `None` until there are two points to connect.
pub(super) fn line_chart(series: &[Series]) -> Option<String> {
    series.first()?.get(1)?;
    let points = || series.iter().flatten();
    let earliest = points().map(|(at, _)| *at).fold(-60.0, f64::min);
    let highest = points().map(|(_, value)| *value).fold(4.0, f64::max);
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        let mut chart = ChartBuilder::on(&area)
            .margin_top(10)
            .margin_right(20)
            .x_label_area_size(28)
            .y_label_area_size(48)
            .build_cartesian_2d((earliest / 60.0)..0.0, 0.0..highest * 1.1)
            .ok()?;
        chart
            .configure_mesh()
            .x_labels(5)
            .y_labels(5)
            .max_light_lines(0)
            .disable_x_mesh()
            .label_style(("sans-serif", 18))
            .x_label_formatter(&|minutes| match (-minutes * 60.0).round() as u32 {
                0 => "now".to_owned(),
                seconds if seconds % 60 == 0 => format!("-{} min", seconds / 60),
                seconds => format!("-{seconds} s"),
            })
            .y_label_formatter(&|value| match *value {
                1e6.. => format!("{}M", value / 1e6),
                1e3.. => format!("{}k", value / 1e3),
                _ => value.to_string(),
            })
            .draw()
            .ok()?;
        for (points, colour) in series.iter().zip(COLOURS) {
            let points: Vec<_> = points.iter().map(|(at, value)| (at / 60.0, *value)).collect();
            chart.draw_series([PathElement::new(points, colour.stroke_width(2))]).ok()?;
        }
        area.present().ok()?;
    }
    Some(svg)
}
