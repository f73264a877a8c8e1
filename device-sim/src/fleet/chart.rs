//! Draws a run's timeline as stacked charts with a common time axis: stored messages, delivered messages,
//! connected devices and latency.

use plotters::coord::Shift;
use plotters::coord::ranged1d::{AsRangedCoord, ValueFormatter};
use plotters::prelude::*;

use super::payload::MessageDirection;
use super::report::Report;
use super::run_state::{DirectionSample, Sample};

const SIZE: (u32, u32) = (1_000, 1_050);
const FONT: &str = "sans-serif";
/// The colours of the two directions, indexed by [`MessageDirection`]. They are from the Okabe-Ito palette, which suits
/// colour-blind readers.
const DIRECTION_COLOURS: [RGBColor; 2] = [RGBColor(0, 114, 178), RGBColor(213, 94, 0)];
const DEVICES_COLOUR: RGBColor = RGBColor(0, 158, 115);
const GREY: RGBColor = RGBColor(90, 90, 90);

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

struct Line {
    style: ShapeStyle,
    /// The samples that have a value. An interval without deliveries has no latency.
    points: Vec<(f64, f64)>,
}

impl Report {
    /// Renders the timeline as an SVG document.
    pub fn chart(&self) -> anyhow::Result<String> {
        let mut svg = String::new();
        self.draw(SVGBackend::with_string(&mut svg, SIZE).into_drawing_area())?;
        Ok(svg)
    }

    fn draw(&self, page: Area<'_>) -> anyhow::Result<()> {
        page.fill(&WHITE)?;
        let (head, rest) = page.split_vertically(70);
        let counted = ["devices", "queues", "messages"].map(|name| match self.options[name].to_string() {
            one if one == "1" => format!("1 {}", name.trim_end_matches('s')),
            count => format!("{count} {name}"),
        });
        let verdict = if self.exact { "delivery verified" } else { "VERIFICATION FAILED" };
        let title = format!("{}: {verdict}", counted.join(" × "));
        head.draw(&Text::new(title, (80, 16), (FONT, 24)))?;
        head.draw(&Text::new(format!("seed {}", self.seed), (760, 48), (FONT, 15).into_font().color(&GREY)))?;
        for (left, (way, name, _)) in (80..).step_by(200).zip(self.directions()) {
            head.draw(&PathElement::new(
                [(left, 53), (left + 24, 53)],
                DIRECTION_COLOURS[way as usize].stroke_width(3),
            ))?;
            head.draw(&Text::new(name, (left + 30, 48), (FONT, 16)))?;
        }

        let panels = rest.split_evenly((5, 1));
        let counted = [
            (
                "Stored: messages that were put and have not arrived",
                self.lines(2, |way| Some(way.stored as f64)),
            ),
            ("Delivered: messages so far", self.lines(2, |way| Some(way.delivered as f64))),
            (
                "Connected devices",
                vec![self.line(DEVICES_COLOUR.stroke_width(2), |sample| Some(sample.connected as f64))],
            ),
        ];
        for (area, (title, lines)) in panels.iter().zip(counted) {
            self.panel(area, title, 0.0..values(&lines).fold(5.0, f64::max) * 1.05, &lines)?;
        }
        let latencies = [
            ("Latency in ms: median", self.lines(2, |way| way.p50_ms)),
            ("Latency in ms: 99th percentile", self.lines(2, |way| way.p99_ms)),
        ];
        // Use one scale for both charts, so that they can be compared.
        let all = || latencies.iter().flat_map(|(_, lines)| values(lines));
        let highest = all().fold(1.0, f64::max);
        let lowest = all().fold(highest / 2.0, f64::min).max(0.001);
        let decades = 10_f64.powf(lowest.log10().floor())..10_f64.powf(highest.log10().ceil()) * 1.05;
        for (area, (title, lines)) in panels[3..].iter().zip(&latencies) {
            self.panel(area, title, decades.clone().log_scale(), lines)?;
        }
        Ok(page.present()?)
    }

    fn panel<Y>(&self, area: &Area<'_>, title: &str, range: Y, lines: &[Line]) -> anyhow::Result<()>
    where
        Y: AsRangedCoord<Value = f64, CoordDescType: ValueFormatter<f64>>,
    {
        area.draw(&Text::new(title, (80, 10), (FONT, 17)))?;
        let mut chart = ChartBuilder::on(area)
            .margin_top(32)
            .margin_right(30)
            .x_label_area_size(30)
            .y_label_area_size(80)
            .build_cartesian_2d(0.0..self.seconds.max(0.1), range)?;
        let number = |value: &f64| ((value * 1e3).round() / 1e3).to_string();
        chart
            .configure_mesh()
            .y_labels(7)
            .max_light_lines(0)
            .bold_line_style(GREY.mix(0.15))
            .axis_style(GREY)
            .label_style((FONT, 14).into_font().color(&GREY))
            .x_label_formatter(&|seconds| format!("{} s", number(seconds)))
            .y_label_formatter(&number)
            .draw()?;
        for Line { style, points } in lines {
            chart.draw_series([PathElement::new(points.clone(), *style)])?;
            if let [point] = points[..] {
                chart.draw_series([Circle::new(point, 3, style.filled())])?;
            }
        }
        Ok(())
    }

    /// Returns a line for each direction that the run used.
    fn lines(&self, width: u32, value: fn(&DirectionSample) -> Option<f64>) -> Vec<Line> {
        let line = |way: MessageDirection| {
            let style = DIRECTION_COLOURS[way as usize].stroke_width(width);
            self.line(style, |sample| {
                value(if way == MessageDirection::Down { &sample.down } else { &sample.up })
            })
        };
        self.directions().into_iter().map(|(way, ..)| line(way)).collect()
    }

    fn line(&self, style: ShapeStyle, value: impl Fn(&Sample) -> Option<f64>) -> Line {
        Line {
            style,
            points: self
                .timeline
                .iter()
                .filter_map(|sample| Some((sample.seconds, value(sample)?)))
                .collect(),
        }
    }
}

fn values(lines: &[Line]) -> impl Iterator<Item = f64> {
    lines.iter().flat_map(|line| line.points.iter().map(|(_, value)| *value))
}
