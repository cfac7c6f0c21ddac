//! rate.svg and latency.svg: answers per second by result, and the duration of each operation, with the
//! periods of faults.

use super::spans::{self, FaultSpan};
use crate::history::History;
use crate::limits;
use plotters::coord::Shift;
use plotters::coord::types::RangedCoordf64;
use plotters::prelude::*;
use std::path::Path;

const SIZE: (u32, u32) = (1200, 420);
/// Width of the legend, pixels.
const LEGEND_PX: u32 = 100;
const BACKGROUND: RGBColor = WHITE;
const OK: RGBColor = RGBColor(70, 150, 110);
const FAILED: RGBColor = RGBColor(150, 150, 150);
const UNKNOWN: RGBColor = RGBColor(230, 130, 40);
const FAULT: RGBColor = RGBColor(200, 80, 80);

/// The colour and name of each [outcome](spans::outcome).
const OUTCOMES: [(usize, RGBColor, &str); 3] =
    [(0, OK, "answered"), (1, FAILED, "failed"), (2, UNKNOWN, "unknown")];

fn seconds(time: u64) -> f64 {
    time as f64 / 1e9
}

/// For each operation with an end: when it ended and how long it took, in seconds, and its result. "The key
/// does not exist" counts as success.
fn finished_operations(history: &History) -> Vec<(f64, f64, usize)> {
    let all = spans::operations(history);
    all.iter()
        .filter_map(|operation| {
            let (from, to) = (history.time(operation.called), history.time(operation.ended?));
            Some((seconds(to), seconds(to.saturating_sub(from)), spans::outcome(&operation.ending)))
        })
        .collect()
}

/// Shorter durations are drawn as this value, ms.
const DURATION_MIN_MS: f64 = 0.1;
/// Labels of the vertical axis.
const Y_LABELS: usize = 6;
/// The height of a row with the names of faults, as a fraction of the plot.
const ROW_PART: f64 = 0.035;

type PlotError = Box<dyn std::error::Error>;

/// Answers per second.
pub(super) fn rate(path: &Path, history: &History) -> Result<(), String> {
    draw_rate(path, history).map_err(|error| format!("{}: {error}", path.display()))
}

/// The duration of operations.
pub(super) fn latency(path: &Path, history: &History) -> Result<(), String> {
    draw_latency(path, history).map_err(|error| format!("{}: {error}", path.display()))
}

fn draw_rate(path: &Path, history: &History) -> Result<(), PlotError> {
    let (ended, last) = (finished_operations(history), end_seconds(history));
    let counted = |outcome: usize| {
        let mut counts = vec![0_u32; (last as usize).min(limits::PLOT_SECONDS_MAX) + 1];
        for (at, _, _) in ended.iter().filter(|(_, _, result)| *result == outcome) {
            counts.get_mut(*at as usize).into_iter().for_each(|count| *count += 1);
        }
        counts
    };
    let counts = OUTCOMES.map(|(outcome, _, _)| counted(outcome));
    let highest = counts.iter().flatten().copied().max().unwrap_or(0).max(1);
    let area = SVGBackend::new(path, SIZE).into_drawing_area();
    let mut chart =
        new_chart(&area, "operations per second", last, 0.0..f64::from(highest) * 1.1, &|count| {
            rounded(*count)
        })?;
    draw_faults(&mut chart, history)?;
    for ((_, color, _), counts) in OUTCOMES.into_iter().zip(&counts) {
        let points = counts.iter().enumerate().map(|(at, count)| (at as f64, f64::from(*count)));
        chart.draw_series(LineSeries::new(points, color))?;
    }
    draw_legend(&area)
}

fn draw_latency(path: &Path, history: &History) -> Result<(), PlotError> {
    let points = finished_operations(history);
    let longest = points.iter().map(|(_, took, _)| took * 1000.0).fold(10.0, f64::max) * 1.6;
    let area = SVGBackend::new(path, SIZE).into_drawing_area();
    let range = DURATION_MIN_MS.log10()..longest.log10();
    let mut chart =
        new_chart(&area, "response time", end_seconds(history), range, &|power| duration_label(*power))?;
    draw_faults(&mut chart, history)?;
    for (outcome, color, _) in OUTCOMES {
        let with_outcome = points.iter().filter(|(_, _, result)| *result == outcome);
        chart.draw_series(with_outcome.map(|(at, took, _)| {
            Circle::new((*at, (took * 1000.0).max(DURATION_MIN_MS).log10()), 1, color.filled())
        }))?;
    }
    draw_legend(&area)
}

/// Converts the logarithm (base 10) of milliseconds to text.
fn duration_label(power: f64) -> String {
    let ms = 10_f64.powf(power);
    if ms >= 1000.0 { format!("{:.0} s", ms / 1000.0) } else { format!("{} ms", rounded(ms)) }
}

/// At most two decimal places, without trailing zeros.
fn rounded(number: f64) -> String {
    ((number * 100.0).round() / 100.0).to_string()
}

/// The time of the last event, seconds. At least one, so that the axis is not empty.
fn end_seconds(history: &History) -> f64 {
    seconds(spans::history_end(history)).max(1.0)
}

type Chart<'a, 'b> = ChartContext<'a, SVGBackend<'b>, Cartesian2d<RangedCoordf64, RangedCoordf64>>;

fn new_chart<'a, 'b>(
    area: &'a DrawingArea<SVGBackend<'b>, Shift>,
    what: &str,
    end: f64,
    range: std::ops::Range<f64>,
    label: &dyn Fn(&f64) -> String,
) -> Result<Chart<'a, 'b>, PlotError> {
    area.fill(&BACKGROUND)?;
    let mut chart = ChartBuilder::on(area)
        .margin(10)
        .margin_right(LEGEND_PX)
        .x_label_area_size(36)
        .y_label_area_size(64)
        .build_cartesian_2d(0.0..end, range)?;
    chart
        .configure_mesh()
        .x_desc("seconds")
        .x_label_formatter(&|second| rounded(*second))
        .y_desc(what)
        .y_labels(Y_LABELS)
        .y_label_formatter(&label)
        .light_line_style(WHITE)
        .draw()?;
    Ok(chart)
}

/// Draws the faults with their names.
fn draw_faults(chart: &mut Chart<'_, '_>, history: &History) -> Result<(), PlotError> {
    let range = chart.y_range();
    let (top, row) = (range.end, (range.end - range.start) * ROW_PART);
    let bands = spans::fault_spans(history);
    let shade = |band: &FaultSpan| {
        let corners = [(seconds(band.begin), range.start), (seconds(band.end), top)];
        Rectangle::new(corners, FAULT.mix(0.15).filled())
    };
    chart.draw_series(bands.iter().map(shade))?;
    chart.draw_series(bands.iter().map(|band| {
        let at = (seconds(band.begin), top - row * (band.row as f64 + 0.2));
        Text::new(format!(" {}", band.name), at, ("sans-serif", 11).into_font())
    }))?;
    Ok(())
}

/// Draws the legend beside the plot, where it covers nothing, and writes the file.
fn draw_legend(area: &DrawingArea<SVGBackend<'_>, Shift>) -> Result<(), PlotError> {
    let results = OUTCOMES.map(|(_, color, name)| (color.to_rgba(), name));
    let left = SIZE.0 as i32 - LEGEND_PX as i32 + 12;
    for (row, (color, name)) in results.into_iter().chain([(FAULT.mix(0.3), "fault")]).enumerate() {
        let top = 14 + 18 * row as i32;
        area.draw(&Rectangle::new([(left, top), (left + 10, top + 10)], color.filled()))?;
        area.draw(&Text::new(name, (left + 16, top), ("sans-serif", 12).into_font()))?;
    }
    area.present()?;
    Ok(())
}
