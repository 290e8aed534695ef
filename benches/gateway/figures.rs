//! Measured values of all rounds, with their medians and spreads.

use crate::options::Row;

/// The measured program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Revgate,
    Etcd,
    /// The build of revgate that `--against` or `--older` names.
    Other,
    /// The axum route that returns a constant, `fdatasync` in a loop, or the limit of a gRPC load.
    Baseline,
}

impl Side {
    pub(crate) fn is_revgate(self) -> bool {
        matches!(self, Side::Revgate | Side::Other)
    }
}

/// Median and extremes over the rounds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spread {
    pub(crate) median: f64,
    pub(crate) low: f64,
    pub(crate) high: f64,
}

impl Spread {
    /// Returns `None` if no value is finite.
    fn of(values: impl Iterator<Item = f64>) -> Option<Spread> {
        let values: Vec<f64> = values.filter(|value| value.is_finite()).collect();
        let (low, high) = (values.iter().copied().reduce(f64::min)?, values.iter().copied().reduce(f64::max)?);
        Some(Spread { median: median(values)?, low, high })
    }
}

/// Values of one measurement, by side and round.
#[derive(Debug)]
pub(crate) struct Figure {
    pub(crate) row: Row,
    /// Name that ends with the unit.
    pub(crate) name: String,
    by_side: [Vec<f64>; 4],
}

/// All measured values, in the order in which they were first added.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    all: Vec<Figure>,
}

impl Figures {
    /// Adds the value of one round.
    pub(crate) fn add(&mut self, row: Row, name: &str, side: Side, value: f64) {
        let at = self.all.iter().position(|figure| figure.row == row && figure.name == name).unwrap_or_else(|| {
            self.all.push(Figure { row, name: name.to_owned(), by_side: Default::default() });
            self.all.len() - 1
        });
        self.all[at].by_side[side as usize].push(value);
    }

    /// Adds the figures of other rows.
    pub(crate) fn extend(&mut self, other: Figures) {
        self.all.extend(other.all);
    }

    /// Returns all figures, ordered by row.
    pub(crate) fn by_row(&self) -> Vec<&Figure> {
        let mut all: Vec<&Figure> = self.all.iter().collect();
        all.sort_by_key(|figure| figure.row);
        all
    }

    pub(crate) fn find(&self, row: Row, name: &str) -> Option<&Figure> {
        self.all.iter().find(|figure| figure.row == row && figure.name == name)
    }
}

impl Figure {
    pub(crate) fn rounds(&self, side: Side) -> &[f64] {
        &self.by_side[side as usize]
    }

    pub(crate) fn spread(&self, side: Side) -> Option<Spread> {
        Spread::of(self.rounds(side).iter().copied())
    }

    /// Returns revgate's value divided by that of `side` in the same round, or `None` if one of them missed a round.
    pub(crate) fn ratio(&self, side: Side) -> Option<Spread> {
        let (ours, theirs) = (self.rounds(Side::Revgate), self.rounds(side));
        Spread::of(ours.iter().zip(theirs).map(|(ours, theirs)| ours / theirs)).filter(|_| ours.len() == theirs.len())
    }
}

/// Returns the median of the per-round ratios.
pub(crate) fn median_ratio(ours: &[f64], theirs: &[f64]) -> Option<f64> {
    median(ours.iter().zip(theirs).map(|(ours, theirs)| ours / theirs).filter(|ratio| ratio.is_finite()).collect())
}

/// Returns the median, or `None` if there are no values.
pub(crate) fn median(mut figures: Vec<f64>) -> Option<f64> {
    figures.sort_by(f64::total_cmp);
    let middle = figures.len() / 2;
    match figures.len() {
        0 => None,
        odd if odd % 2 == 1 => Some(figures[middle]),
        _ => Some((figures[middle - 1] + figures[middle]) / 2.0),
    }
}

/// Formats a value with more decimals the smaller it is.
pub(crate) fn format_value(figure: f64) -> String {
    match figure.abs() {
        small if small < 0.01 => format!("{figure:.4}"),
        small if small < 0.1 => format!("{figure:.3}"),
        small if small < 10.0 => format!("{figure:.2}"),
        middle if middle < 100.0 => format!("{figure:.1}"),
        _ => with_thousands(figure.round() as i64),
    }
}

fn with_thousands(number: i64) -> String {
    let digits = number.unsigned_abs().to_string();
    let mut text = String::from(if number < 0 { "-" } else { "" });
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

pub(crate) fn mib(bytes: u64) -> f64 {
    bytes as f64 / 1048576.0
}
