//! Plots of the rates and the tail latencies in the page's tables.

use super::{
    chart::{Chart, Line},
    sections::{SECTIONS, Section},
};
use crate::{
    figures::Figures,
    rows::{P99_MILLIS, PER_SECOND},
    server::Target,
};

/// File name and title of each plot, and the unit in the names of its figures.
const PLOTS: [(&str, &str, &str); 2] = [
    ("throughput.svg", "Requests per second (higher is better)", PER_SECOND),
    ("latency.svg", "p99 latency in ms (lower is better)", P99_MILLIS),
];

/// Returns file name, title and SVG of each plot with data.
pub(super) fn draw(targets: &[Target], figures: &Figures) -> Vec<(&'static str, &'static str, String)> {
    let plot = |(file, title, unit)| {
        let lines = lines(targets, figures, unit);
        let series = targets.iter().map(|target| target.name).collect();
        (!lines.is_empty()).then(|| (file, title, Chart { title, series, lines }.svg()))
    };
    PLOTS.into_iter().filter_map(plot).collect()
}

fn lines(targets: &[Target], figures: &Figures, unit: &str) -> Vec<Line> {
    let line = |(row, name)| {
        let figure = figures.find(row, name)?;
        let (before, after) = name.split_once(unit)?;
        let title = format!("{} {}{after}", row.name(), before.trim_end_matches([' ', ':']));
        Some(Line { title, values: targets.iter().map(|target| figure.spread(target.side)).collect() })
    };
    SECTIONS.iter().flat_map(Section::lines).filter_map(line).collect()
}
