//! Draws a run's timeline as SVG charts with a common time axis.

use plotters::coord::Shift;
use plotters::coord::ranged1d::{AsRangedCoord, ValueFormatter};
use plotters::prelude::*;
use serde::Serialize;

use super::payload::MessageDirection;
use super::results::{DirectionPoint, Point, Results};
use super::table::count_text;

const FONT: &str = "sans-serif";
/// The colours are from the Okabe-Ito palette, which suits colour-blind readers.
const BLUE: RGBColor = RGBColor(0, 114, 178);
const ORANGE: RGBColor = RGBColor(213, 94, 0);
const GREEN: RGBColor = RGBColor(0, 158, 115);
const SKY: RGBColor = RGBColor(86, 180, 233);
const GREY: RGBColor = RGBColor(90, 90, 90);
const LIGHT_GREY: RGBColor = RGBColor(175, 175, 175);
const AXIS_WIDTH: i32 = 64;
/// The size of a chart in the HTML report, and of one in the file of `--chart`.
const FIGURE_SIZE: (u32, u32) = (560, 220);
const PANEL_SIZE: (u32, u32) = (1_000, 230);
/// Rates are averaged over this share of the run, or single messages would make spikes.
const RATE_SHARE: f64 = 0.01;

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

struct Panel {
    title: String,
    is_latency: bool,
    lines: Vec<Line>,
}

struct Line {
    name: &'static str,
    colour: RGBColor,
    /// An interval without deliveries has no latency, and leaves a gap.
    points: Vec<(f64, Option<f64>)>,
}

#[derive(Debug, Serialize)]
pub(super) struct Figure {
    title: String,
    /// It contains none of the user's text.
    svg: String,
}

impl Results {
    /// Returns the charts of the HTML report.
    pub(super) fn figures(&self) -> anyhow::Result<Vec<Figure>> {
        let figure = |panel: Panel| {
            let mut svg = String::new();
            self.draw(&SVGBackend::with_string(&mut svg, FIGURE_SIZE).into_drawing_area(), &panel)?;
            Ok(Figure { title: panel.title, svg })
        };
        self.panels().into_iter().map(figure).collect()
    }

    /// Returns all charts as one SVG document.
    pub(crate) fn chart(&self) -> anyhow::Result<String> {
        let (mut svg, panels) = (String::new(), self.panels());
        {
            let size = (PANEL_SIZE.0, 50 + PANEL_SIZE.1 * panels.len() as u32);
            let page = SVGBackend::with_string(&mut svg, size).into_drawing_area();
            page.fill(&WHITE)?;
            let verdict = if self.exact { "delivery verified" } else { "VERIFICATION FAILED" };
            page.draw(&Text::new(format!("{}: {verdict}", self.title()), (AXIS_WIDTH, 16), (FONT, 24)))?;
            for (area, panel) in page.margin(50, 0, 0, 0).split_evenly((panels.len(), 1)).iter().zip(&panels)
            {
                area.draw(&Text::new(panel.title.as_str(), (AXIS_WIDTH, 10), (FONT, 19)))?;
                self.draw(&area.margin(30, 0, 0, 0), panel)?;
            }
        }
        Ok(svg)
    }

    pub(super) fn title(&self) -> String {
        let counted = ["devices", "queues", "messages"].map(|name| match self.options[name].to_string() {
            one if one == "1" => format!("1 {}", name.trim_end_matches('s')),
            count => format!("{count} {name}"),
        });
        self.scenario.as_ref().map_or_else(|| counted.join(" × "), |scenario| scenario.name.clone())
    }

    fn panels(&self) -> Vec<Panel> {
        let line = |name, colour, value: &dyn Fn(&Point) -> Option<f64>| Line {
            name,
            colour,
            points: self.timeline.iter().map(|point| (point.seconds, value(point))).collect(),
        };
        let (mut rates, mut latencies, mut backlogs) = (Vec::new(), Vec::new(), Vec::new());
        for (way, name, results) in self.directions() {
            let requested =
                Line { name: "requested", colour: LIGHT_GREY, points: self.rates(way, |it| it.due) };
            let delivered =
                Line { name: "delivered", colour: BLUE, points: self.rates(way, |it| it.delivered) };
            let lines =
                results.requested_per_second.map(|_| requested).into_iter().chain([delivered]).collect();
            rates.push(Panel { title: format!("Messages per second: {name}"), is_latency: false, lines });
            let lines = vec![
                line("put to delivery, p99", LIGHT_GREY, &|point| point.way(way).put_to_delivery_p99_ms),
                line("once online, p50", SKY, &|point| point.way(way).p50_ms),
                line("once online, p99", ORANGE, &|point| point.way(way).p99_ms),
            ];
            latencies.push(Panel { title: format!("Latency: {name}"), is_latency: true, lines });
            if way == MessageDirection::Up || self.devices_only.is_none() {
                backlogs.push(line(name, [BLUE, ORANGE][way as usize], &|point| {
                    Some(point.way(way).backlog() as f64)
                }));
            }
        }
        let connected = vec![line("connected", GREEN, &|point| Some(point.connected as f64))];
        let counts = [("Backlog: due and not yet delivered", backlogs), ("Connected devices", connected)]
            .map(|(title, lines)| Panel { title: title.to_owned(), is_latency: false, lines });
        let mut panels = Vec::from_iter(rates.into_iter().chain(latencies).chain(counts));
        panels.retain_mut(|panel| {
            panel.lines.retain(|line| line.points.iter().any(|(_, value)| value.is_some()));
            !panel.lines.is_empty()
        });
        panels
    }

    fn rates(&self, way: MessageDirection, total: fn(&DirectionPoint) -> u64) -> Vec<(f64, Option<f64>)> {
        let (mut rates, mut since, mut counted) = (Vec::new(), 0.0, 0);
        for point in &self.timeline {
            let (length, count) = (point.seconds - since, total(point.way(way)));
            if length > self.seconds * RATE_SHARE {
                let rate = Some(count.saturating_sub(counted) as f64 / length);
                rates.push((since + length / 2.0, rate));
                (since, counted) = (point.seconds, count);
            }
        }
        rates
    }

    fn draw(&self, area: &Area<'_>, panel: &Panel) -> anyhow::Result<()> {
        for (left, line) in (AXIS_WIDTH..).step_by(160).zip(&panel.lines) {
            area.draw(&PathElement::new([(left, 8), (left + 16, 8)], line.colour.stroke_width(3)))?;
            area.draw(&Text::new(line.name, (left + 21, 3), (FONT, 15).into_font().color(&GREY)))?;
        }
        let values = || panel.lines.iter().flat_map(|line| &line.points).filter_map(|(_, value)| *value);
        let highest = values().fold(5.0, f64::max).min(1e15);
        if !panel.is_latency {
            return self.plot(area, panel, 0.0..highest * 1.1, |count| count_text(*count as u64));
        }
        let lowest = values().fold(highest / 2.0, f64::min).max(0.1);
        let decades = 10_f64.powf(lowest.log10().floor())..10_f64.powf(highest.log10().ceil()) * 1.05;
        let label = |ms: &f64| {
            if *ms < 999.0 { format!("{} ms", rounded(*ms)) } else { format!("{} s", rounded(ms / 1e3)) }
        };
        self.plot(area, panel, decades.log_scale(), label)
    }

    fn plot<Y>(
        &self,
        area: &Area<'_>,
        panel: &Panel,
        range: Y,
        label: fn(&f64) -> String,
    ) -> anyhow::Result<()>
    where
        Y: AsRangedCoord<Value = f64, CoordDescType: ValueFormatter<f64>>,
    {
        // With a clock, the axis is in hours or minutes of the scenario's day, so that its marks are round times.
        let clock = self
            .scenario
            .as_ref()
            .filter(|it| it.start_second_of_day.is_some() && it.seconds * it.speed >= 600.0);
        let (origin, per_second) = clock.map_or((0.0, 1.0), |it| {
            let unit = if it.seconds * it.speed >= 3.0 * 3_600.0 { 3_600.0 } else { 60.0 };
            (it.start_second_of_day.unwrap_or(0.0) / unit, it.speed / unit)
        });
        let end = self.seconds.clamp(0.1, 1e9);
        let x = |seconds: f64| origin + seconds.min(end) * per_second;
        let mut chart = ChartBuilder::on(area)
            .margin_top(36)
            .margin_right(20)
            .x_label_area_size(24)
            .y_label_area_size(AXIS_WIDTH)
            .build_cartesian_2d(origin..x(end), range)?;
        let font = (FONT, 14).into_font().color(&GREY);
        chart
            .configure_mesh()
            .x_labels(10)
            .y_labels(if panel.is_latency { 8 } else { 6 })
            .max_light_lines(0)
            .disable_x_mesh()
            .bold_line_style(GREY.mix(0.15))
            .axis_style(LIGHT_GREY)
            .label_style(font.clone())
            .x_label_formatter(&|x| {
                clock
                    .and_then(|it| it.clock((x - origin) / per_second))
                    .unwrap_or(format!("{} s", rounded(*x)))
            })
            .y_label_formatter(&label)
            .draw()?;
        let (bottom, top) = (chart.y_range().start, chart.y_range().end);
        if let Some(scenario) = &self.scenario {
            let band = |from, to, colour: RGBColor| {
                Rectangle::new([(x(from), top), (x(to), bottom)], colour.mix(0.1).filled())
            };
            chart.draw_series([band(scenario.seconds, end, GREY)])?;
            for (number, event) in (1..).zip(&scenario.events).filter(|(_, event)| event.seconds < end) {
                let at = x(event.seconds);
                chart.draw_series(event.until_seconds.map(|until| band(event.seconds, until, ORANGE)))?;
                chart.draw_series([PathElement::new([(at, bottom), (at, top)], GREY.mix(0.4))])?;
                chart.draw_series([
                    EmptyElement::at((at, top)) + Text::new(format!("{number}"), (-3, -12), font.clone())
                ])?;
            }
        }
        for Line { colour, points, .. } in &panel.lines {
            // The grey line is wider, so that it shows where another one covers it.
            let width = if *colour == LIGHT_GREY { 4 } else { 2 };
            for run in points.split(|(_, value)| value.is_none()) {
                match &Vec::from_iter(
                    run.iter().filter_map(|(seconds, value)| Some((x(*seconds), (*value)?))),
                )[..]
                {
                    [] => {}
                    [point] => {
                        chart.draw_series([Circle::new(*point, 1 + width / 2, colour.filled())])?;
                    }
                    points => {
                        chart.draw_series([PathElement::new(points, colour.stroke_width(width))])?;
                    }
                }
            }
        }
        Ok(())
    }
}

fn rounded(value: f64) -> f64 {
    (value * 1e3).round() / 1e3
}
