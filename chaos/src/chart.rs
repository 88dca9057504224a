//! Draws a Markdown table whose column headings are numbers, such as cluster sizes, as an SVG chart with one panel per row.

use plotters::prelude::*;
use std::error::Error;

const COLUMNS: usize = 3;

/// The size of a panel, and the height of the title, in pixels.
const PANEL_WIDTH: usize = 340;
const PANEL_HEIGHT: usize = 160;
const TITLE_HEIGHT: usize = 30;

const FONT: (&str, u32) = ("sans-serif", 15);
const COLOR: RGBColor = RGBColor(0x0b, 0x62, 0xa4);

/// Returns the chart of the first number in each cell. Fails if a cell after the first column starts with no number.
pub(crate) fn draw(title: &str, table: &str) -> Result<String, Box<dyn Error>> {
    let rows = table.lines().filter(|line| line.starts_with("| ")).map(parse_row).collect::<Result<Vec<_>, _>>()?;
    let Some(((_, sizes), rows)) = rows.split_first().filter(|(_, rows)| !rows.is_empty()) else {
        return Err("the input has no table".into());
    };
    let lines = rows.len().div_ceil(COLUMNS);
    let mut svg = String::new();
    // The backend completes the SVG when it is dropped.
    {
        let size = ((COLUMNS * PANEL_WIDTH) as u32, (lines * PANEL_HEIGHT + TITLE_HEIGHT) as u32);
        let area = SVGBackend::with_string(&mut svg, size).into_drawing_area();
        area.fill(&WHITE)?;
        let panels = area.titled(title, (FONT.0, 20))?.split_evenly((lines, COLUMNS));
        for ((name, values), panel) in rows.iter().zip(&panels) {
            let mut builder = ChartBuilder::on(panel);
            builder.caption(name, FONT).margin(8).x_label_area_size(20).y_label_area_size(45);
            let mut chart = builder.build_cartesian_2d(0.0..largest(sizes) * 1.05, 0.0..largest(values) * 1.2)?;
            let label = |value: &f64| ((value * 10.0).round() / 10.0).to_string();
            let mut mesh = chart.configure_mesh();
            mesh.disable_mesh().x_labels(6).y_labels(5).label_style(FONT);
            mesh.x_label_formatter(&label).y_label_formatter(&label).draw()?;
            let points = sizes.iter().copied().zip(values.iter().copied());
            chart.draw_series(LineSeries::new(points, COLOR.filled().stroke_width(2)).point_size(3))?;
        }
    }
    Ok(svg)
}

fn parse_row(line: &str) -> Result<(&str, Vec<f64>), String> {
    let mut cells = line.trim_end().trim_matches('|').split('|');
    let name = cells.next().unwrap_or_default().trim();
    let values: Option<Vec<f64>> = cells.map(|cell| cell.split_whitespace().next()?.parse().ok()).collect();
    Ok((name, values.ok_or_else(|| format!("a cell of the row {name:?} does not start with a number"))?))
}

fn largest(values: &[f64]) -> f64 {
    values.iter().copied().fold(1.0, f64::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chart_has_a_point_for_each_cell() {
        let table = "| Cost | 3 nodes | 12 nodes |\n|---|---|---|\n| GET | 2.0 / 9 | 3.5 / 9 |\n| PUT | 0 | 0 |\n";
        assert_eq!(draw("Title", table).unwrap().matches("<circle").count(), 4);
        assert!(draw("Title", "").is_err() && draw("Title", &table.replace("3.5", "x")).is_err());
    }
}
