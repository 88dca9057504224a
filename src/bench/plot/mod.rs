//! SVG charts and a minimal page template for self-contained HTML reports.
//!
//! The benchmark and the chaos harness both use this module. The output has no scripts and loads no other resources.

use plotters::coord::Shift;
use plotters::coord::ranged1d::{AsRangedCoord, ValueFormatter};
use plotters::prelude::*;
use std::error::Error;

/// Chart width in pixels. All charts share the width and the left margin, so that their x axes line up.
const WIDTH: u32 = 1100;

/// Width of the y-axis labels in pixels.
const LEFT_MARGIN: u32 = 70;

/// Height of the x-axis labels and title in pixels.
const BOTTOM_MARGIN: u32 = 36;

/// Height of a line chart in pixels.
const LINE_CHART_HEIGHT: u32 = 190;

/// Height of one row of a span chart in pixels.
const ROW_HEIGHT: u32 = 22;

/// Lowest value on a logarithmic axis. Smaller values are drawn at this height.
const LOG_MIN: f64 = 0.1;

const FONT: (&str, u32) = ("sans-serif", 14);

const STYLE: &str = "body{font:15px/1.5 system-ui,sans-serif;margin:2rem auto;max-width:70rem;padding:0 1rem;color:#222}\
table{border-collapse:collapse;margin:1rem 0;font-variant-numeric:tabular-nums}\
td,th{padding:.2rem .8rem .2rem 0;border-bottom:1px solid #ddd;text-align:left;vertical-align:top}\
figure{margin:1rem 0}figcaption span{margin-left:1rem;white-space:nowrap}svg{max-width:100%;height:auto}\
code{background:#f2f2f2;padding:0 .2rem}code,li{overflow-wrap:anywhere}";

type DrawResult = Result<(), Box<dyn Error>>;

/// A color as `0xRRGGBB`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rgb(pub u32);

/// The scale of a y axis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scale {
    /// Linear, starting at 0.
    Linear,
    /// Logarithmic, starting at 0.1.
    Logarithmic,
}

/// One line of a line chart.
#[derive(Debug, Clone)]
pub struct Series<'a> {
    /// The name in the legend.
    pub label: &'a str,
    /// The line color.
    pub color: Rgb,
    /// Finite, non-negative `(x, y)` points in x order.
    pub points: Vec<(f64, f64)>,
}

/// One horizontal bar of a span chart.
#[derive(Debug, Clone)]
pub struct Span<'a> {
    /// The name of the row. Spans with the same name share a row.
    pub row: &'a str,
    /// The name in the legend.
    pub label: &'a str,
    /// The fill color.
    pub color: Rgb,
    /// The start on the x axis.
    pub from: f64,
    /// The end on the x axis.
    pub to: f64,
}

/// An x axis that starts at 0. Charts drawn with the same axis line up vertically.
#[derive(Debug, Clone, Copy)]
pub struct Axis<'a> {
    /// The title below the axis.
    pub label: &'a str,
    /// The end of the axis. A value of 0 is treated as 1.
    pub max: f64,
    /// Positions at which every chart gets a vertical line.
    pub events: &'a [f64],
}

impl Rgb {
    /// The color for a chart's main series.
    pub const BLUE: Rgb = Rgb(0x0b62a4);
    /// The color for a second series.
    pub const ORANGE: Rgb = Rgb(0xe07b00);
    /// The color for errors.
    pub const RED: Rgb = Rgb(0xc62828);
    /// The color for secondary information.
    pub const GRAY: Rgb = Rgb(0x9e9e9e);

    fn to_plotters(self) -> RGBColor {
        let [_, red, green, blue] = self.0.to_be_bytes();
        RGBColor(red, green, blue)
    }
}

impl Axis<'_> {
    /// Returns an HTML `<figure>` with one line per series.
    pub fn line_chart(&self, title: &str, scale: Scale, series: &[Series<'_>]) -> String {
        let top = series.iter().flat_map(|series| &series.points).map(|(_, y)| *y).fold(0.0, f64::max);
        let top = if top > 0.0 { top * 1.05 } else { 1.0 };
        let legend = series.iter().map(|series| (series.label, series.color));
        figure(title, legend, LINE_CHART_HEIGHT, |area| match scale {
            Scale::Linear => self.draw_lines(area, 0.0..top, (0.0, top), series),
            Scale::Logarithmic => {
                let top = top.max(1.0);
                self.draw_lines(area, (LOG_MIN..top).log_scale(), (LOG_MIN, top), series)
            }
        })
    }

    /// Returns an HTML `<figure>` with one row of bars per distinct [`Span::row`], sorted by name.
    pub fn span_chart(&self, title: &str, spans: &[Span<'_>]) -> String {
        let rows = sorted_unique(spans.iter().map(|span| span.row));
        let legend = sorted_unique(spans.iter().map(|span| (span.label, span.color)));
        let count = rows.len().max(1) as u32;
        figure(title, legend, count * ROW_HEIGHT + BOTTOM_MARGIN + 10, |area| {
            let mut chart = chart_builder(area).build_cartesian_2d(0.0..self.end(), 0.0..f64::from(count))?;
            let mut mesh = chart.configure_mesh();
            mesh.disable_mesh().y_labels(0).x_desc(self.label).label_style(FONT).x_label_formatter(&number).draw()?;
            chart.draw_series(self.event_lines(0.0, f64::from(count)))?;
            for (index, row) in rows.iter().enumerate() {
                let top = f64::from(count) - index as f64;
                let (_, y) = chart.backend_coord(&(0.0, top - 0.25));
                area.draw(&Text::new(*row, (10, y), FONT))?;
                chart.draw_series(spans.iter().filter(|span| span.row == *row).map(|span| {
                    // Keep very short spans visible.
                    let to = span.to.max(span.from + self.end() / 500.0);
                    Rectangle::new([(span.from, top - 0.1), (to, top - 0.9)], span.color.to_plotters().filled())
                }))?;
            }
            Ok(())
        })
    }

    fn draw_lines<Y>(
        &self,
        area: &DrawingArea<SVGBackend<'_>, Shift>,
        y_range: Y,
        (bottom, top): (f64, f64),
        series: &[Series<'_>],
    ) -> DrawResult
    where
        Y: AsRangedCoord<Value = f64, CoordDescType: ValueFormatter<f64>>,
    {
        let mut chart = chart_builder(area).build_cartesian_2d(0.0..self.end(), y_range)?;
        let mut mesh = chart.configure_mesh();
        mesh.disable_x_mesh().max_light_lines(0).bold_line_style(BLACK.mix(0.08)).y_labels(6).x_desc(self.label);
        mesh.label_style(FONT).x_label_formatter(&number).y_label_formatter(&number).draw()?;
        chart.draw_series(self.event_lines(bottom, top))?;
        for series in series {
            let points = series.points.iter().map(|(x, y)| (*x, y.max(bottom)));
            chart.draw_series(LineSeries::new(points, series.color.to_plotters().stroke_width(2)))?;
        }
        Ok(())
    }

    fn event_lines(&self, bottom: f64, top: f64) -> impl Iterator<Item = PathElement<(f64, f64)>> {
        self.events.iter().map(move |x| PathElement::new([(*x, bottom), (*x, top)], BLACK.mix(0.25)))
    }

    fn end(&self) -> f64 {
        if self.max > 0.0 { self.max } else { 1.0 }
    }
}

/// Wraps `body`, which must be HTML, in a complete page with the default style sheet.
pub fn page(title: &str, body: &str) -> String {
    format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><title>{}</title><style>{STYLE}</style>{body}</html>\n",
        escape(title)
    )
}

/// Escapes text for use in HTML content or in a double-quoted attribute.
pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// Returns a `<figure>` with a caption, a legend and the SVG that `draw` produces. A drawing error replaces the SVG, so
/// that the rest of the report is still usable.
fn figure<'a>(
    title: &str,
    legend: impl IntoIterator<Item = (&'a str, Rgb)>,
    height: u32,
    draw: impl FnOnce(&DrawingArea<SVGBackend<'_>, Shift>) -> DrawResult,
) -> String {
    let mut svg = String::new();
    // The backend completes the SVG when it is dropped.
    let result = draw(&SVGBackend::with_string(&mut svg, (WIDTH, height)).into_drawing_area());
    let chart = match result {
        // Inline SVG needs no namespace.
        Ok(()) => svg.replacen(" xmlns=\"http://www.w3.org/2000/svg\"", "", 1),
        Err(error) => format!("<p>Cannot draw the chart: {}</p>", escape(&error.to_string())),
    };
    let entry = |(label, Rgb(color))| format!(" <span style=\"color:#{color:06x}\">&#9632; {}</span>", escape(label));
    let legend: String = legend.into_iter().map(entry).collect();
    format!("<figure><figcaption><b>{}</b>{legend}</figcaption>{chart}</figure>", escape(title))
}

fn chart_builder<'a, 'b>(area: &'a DrawingArea<SVGBackend<'b>, Shift>) -> ChartBuilder<'a, 'a, SVGBackend<'b>> {
    let mut builder = ChartBuilder::on(area);
    builder.margin_top(10).margin_right(20).y_label_area_size(LEFT_MARGIN).x_label_area_size(BOTTOM_MARGIN);
    builder
}

/// Formats an axis label with at most three decimals and no trailing zeros.
fn number(value: &f64) -> String {
    ((value * 1000.0).round() / 1000.0).to_string()
}

fn sorted_unique<T: Ord>(items: impl Iterator<Item = T>) -> Vec<T> {
    items.collect::<std::collections::BTreeSet<T>>().into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn charts_without_data_are_drawn_and_text_is_escaped() {
        let axis = Axis { label: "<x>", max: 0.0, events: &[0.0] };
        let zeros = [Series { label: "<a>", color: Rgb::BLUE, points: vec![(0.0, 0.0), (1.0, 0.0)] }];
        let span = Span { row: "<row>", label: "<b>", color: Rgb::RED, from: 0.0, to: 0.0 };
        let charts = [
            axis.line_chart("<t>", Scale::Linear, &[]),
            axis.line_chart("<t>", Scale::Logarithmic, &zeros),
            axis.span_chart("<t>", &[]),
            axis.span_chart("<t>", &[span]),
        ];
        for chart in charts {
            assert!(chart.contains("</svg>") && !chart.contains("NaN") && !chart.contains("http"), "{chart}");
            assert!(["<x>", "<a>", "<row>", "<t>"].iter().all(|text| !chart.contains(text)), "{chart}");
        }
    }
}
