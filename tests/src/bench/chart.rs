//! Draws Holdfast's speed relative to GlusterFS as an SVG bar chart.

use anyhow::Result;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

const BAR: RGBColor = RGBColor(0x2f, 0x6f, 0xb5);
const ROW_HEIGHT: u32 = 26;

/// One workload: its name, how many times faster Holdfast was, and the target for that factor. The target is not drawn.
pub struct Bar {
    pub name: &'static str,
    pub speedup: f64,
    pub target: Option<f64>,
}

/// Labels the ticks at 1, 2 and 5 times a power of ten. On a logarithmic axis, labels at the others would overlap.
fn axis_label(times: &f64) -> String {
    let label = format!("{times} ×");
    if label.trim_start_matches(['0', '.']).starts_with(['1', '2', '5']) {
        label
    } else {
        String::new()
    }
}

pub fn svg(bars: &[Bar]) -> Result<String> {
    let mut svg = String::new();
    let rows = bars.len() as f64;
    let size = (820, 100 + ROW_HEIGHT * u32::try_from(bars.len())?);
    let root = SVGBackend::with_string(&mut svg, size).into_drawing_area();
    root.fill(&WHITE)?;
    let longest = bars.iter().map(|bar| bar.speedup).fold(2.0, f64::max);
    let shortest = bars.iter().map(|bar| bar.speedup).fold(1.0, f64::min);
    let mut chart = ChartBuilder::on(&root)
        .caption("Holdfast's speed relative to GlusterFS", ("sans-serif", 20))
        .margin(10)
        .x_label_area_size(44)
        .y_label_area_size(270)
        .build_cartesian_2d((shortest * 0.6..longest * 1.6).log_scale(), 0.0..rows)?;
    chart
        .configure_mesh()
        .disable_mesh()
        .y_labels(0)
        .x_label_formatter(&axis_label)
        .x_desc("Bars to the right of 1 × are faster.")
        .label_style(("sans-serif", 15))
        .draw()?;
    let font = |horizontal| TextStyle::from(("sans-serif", 15)).pos(Pos::new(horizontal, VPos::Center));
    for (bar, row) in bars.iter().zip(0..) {
        let middle = rows - 0.5 - f64::from(row);
        let area = chart.plotting_area();
        area.draw(&Rectangle::new(
            [(1.0, middle - 0.3), (bar.speedup, middle + 0.3)],
            BAR.filled(),
        ))?;
        let end = bar.speedup.max(1.0) * 1.06;
        area.draw(&Text::new(
            format!("{:.1} ×", bar.speedup),
            (end, middle),
            font(HPos::Left),
        ))?;
        let (x, y) = chart.backend_coord(&(shortest * 0.6, middle));
        root.draw(&Text::new(bar.name, (x - 8, y), font(HPos::Right)))?;
    }
    root.present()?;
    drop(chart);
    drop(root);
    Ok(svg)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bar_has_its_name_and_its_ratio() {
        let bar = |name, speedup| Bar {
            name,
            speedup,
            target: Some(1.5),
        };
        let svg = svg(&[bar("read <cold>", 2.34), bar("write", 0.8)]).unwrap();
        for text in ["read &lt;cold&gt;", "2.3 ×", "write", "0.8 ×"] {
            assert!(svg.contains(text), "{text} is missing from {svg}");
        }
    }
}
