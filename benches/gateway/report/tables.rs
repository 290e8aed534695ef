//! Tables of the report, in Markdown.

use super::sections::BASELINES;
use crate::{
    figures::{Figure, Figures, Side, Spread, format_value},
    options::Row,
    server::Target,
};

/// Returns a table with the medians of each server, and their ratio with its spread. If there is only one server, the
/// spread is that of its values. Returns `None` if revgate has none of the figures.
pub(super) fn comparison<'a>(targets: &[Target], figures: impl IntoIterator<Item = &'a Figure>) -> Option<String> {
    let other = targets.get(1).map(|target| target.side);
    let figures: Vec<&Figure> = figures.into_iter().collect();
    let has_limits = figures.iter().any(|figure| matches!(figure.row, Row::Kubernetes | Row::KubernetesTls));
    let has_older = other != Some(Side::Other) && figures.iter().any(|figure| figure.spread(Side::Other).is_some());
    let mut titles = vec!["row", "value"];
    titles.extend(targets.iter().map(|target| target.name));
    titles.extend(other.map(|_| "ratio"));
    titles.extend(["spread", "rounds"]);
    titles.extend(has_limits.then_some("limit"));
    if has_older {
        titles.extend(["to older", "spread"]);
    }
    let line = |figure: &Figure| {
        let rounds = figure.rounds(Side::Revgate).len();
        let last = other.map_or_else(|| figure.spread(Side::Revgate), |side| figure.ratio(side));
        let mut cells = vec![figure.row.name(), figure.name.clone()];
        cells.extend(targets.iter().map(|target| median_cell(figure.spread(target.side))));
        cells.extend(other.map(|_| median_cell(last)));
        cells.extend([spread_cell(last, rounds), rounds.to_string()]);
        cells.extend(has_limits.then(|| median_cell(figure.spread(Side::Baseline))));
        if has_older {
            let ratio = figure.ratio(Side::Other);
            cells.extend([median_cell(ratio), spread_cell(ratio, rounds)]);
        }
        (rounds > 0).then_some(cells)
    };
    markdown(&titles, figures.into_iter().filter_map(line).collect())
}

/// Returns a table of the baselines, or `None` if none was measured.
pub(super) fn baselines(figures: &Figures) -> Option<String> {
    let line = |(title, row, name): (&str, _, _)| {
        let figure = figures.find(row, name)?;
        let (spread, rounds) = (figure.spread(Side::Baseline), figure.rounds(Side::Baseline).len());
        Some(vec![title.to_owned(), median_cell(spread), spread_cell(spread, rounds), rounds.to_string()])
    };
    markdown(&["baseline", "median", "spread", "rounds"], BASELINES.into_iter().filter_map(line).collect())
}

fn median_cell(spread: Option<Spread>) -> String {
    spread.map_or_else(|| "-".to_owned(), |spread| format_value(spread.median))
}

fn spread_cell(spread: Option<Spread>, rounds: usize) -> String {
    match spread {
        Some(Spread { low, high, .. }) if rounds > 1 => format!("{} to {}", format_value(low), format_value(high)),
        _ => "-".to_owned(),
    }
}

/// Returns a table with aligned columns, or `None` if there are no lines.
fn markdown(titles: &[&str], mut lines: Vec<Vec<String>>) -> Option<String> {
    if lines.is_empty() {
        return None;
    }
    lines.splice(..0, [titles.iter().map(ToString::to_string).collect(), vec!["---".to_owned(); titles.len()]]);
    let width = |column: usize| lines.iter().map(|cells| cells[column].chars().count()).max().unwrap_or_default();
    let widths: Vec<usize> = (0..titles.len()).map(width).collect();
    let mut text = String::new();
    for cells in &lines {
        text.extend(cells.iter().zip(&widths).map(|(cell, width)| format!("| {cell:<width$} ")));
        text.push_str("|\n");
    }
    Some(text)
}
