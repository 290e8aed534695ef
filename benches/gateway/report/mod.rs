//! Report of a run: prints all results, and writes a selection with plots to `BENCHMARKS.md`, between two marks.

mod chart;
mod plots;
mod sections;
mod tables;

use std::{fmt::Write, fs, time::Duration};

use self::sections::{SECTIONS, Section};
use crate::{figures::Figures, machine, options::Options, server::Target};

const BEGIN: &str = "<!-- measured: begin -->";
const END: &str = "<!-- measured: end -->";
/// Contents of a new file.
const EMPTY: &str = "# Benchmarks\n\n<!-- measured: begin -->\n<!-- measured: end -->\n";

/// Returns a message if a figure of the page lacks a round of a server, such as one that ran out of memory.
pub(crate) fn missing_values(options: &Options, targets: &[Target], figures: &Figures) -> Option<String> {
    let is_whole = |row, name| {
        figures.find(row, name).is_some_and(|figure| {
            let rounds = |target: &Target| figure.rounds(target.side).len();
            targets.iter().all(|target| rounds(target) == rounds(&targets[0]))
        })
    };
    let lines = SECTIONS.iter().flat_map(Section::lines);
    let missing = lines.filter(|(row, name)| options.measures(*row) && !is_whole(*row, name));
    let mut rows: Vec<String> = missing.map(|(row, _)| row.name()).collect();
    rows.dedup();
    (!rows.is_empty()).then(|| format!("values are missing for {}", rows.join(", ")))
}

/// Prints all figures, and writes the page with its plots. After a failure, the page says so and goes to a separate
/// directory, so that it never replaces a whole one.
pub(crate) fn write(options: &Options, targets: &[Target], figures: &Figures, failures: &[String], took: Duration) {
    for table in [tables::comparison(targets, figures.by_row()), tables::baselines(figures)].into_iter().flatten() {
        println!("{table}");
    }
    let (out, mut text) = match failures {
        [] => (options.out(), String::new()),
        _ => (options.dir.join("incomplete"), format!("**Incomplete run:** {}.\n\n", failures.join("; "))),
    };
    text.push_str(&conditions(options, targets, took));
    fs::create_dir_all(out.join("plots")).unwrap();
    for (file, title, svg) in plots::draw(targets, figures) {
        fs::write(out.join("plots").join(file), svg).unwrap();
        write!(text, "\n![{title}](plots/{file})\n").unwrap();
    }
    let comparisons = SECTIONS.iter().map(|section| {
        (section.title, tables::comparison(targets, section.lines().filter_map(|(row, name)| figures.find(row, name))))
    });
    for (title, table) in comparisons.chain([("Baselines", tables::baselines(figures))]) {
        text.extend(table.map(|table| format!("\n### {title}\n\n{table}")));
    }
    let path = out.join("BENCHMARKS.md");
    let before = fs::read_to_string(&path).unwrap_or_else(|_| EMPTY.to_owned());
    fs::write(&path, between_marks(&before, &text)).unwrap();
    println!("{}report written to {}", if failures.is_empty() { "" } else { "incomplete " }, path.display());
}

fn conditions(options: &Options, targets: &[Target], took: Duration) -> String {
    let mut text = String::new();
    for (name, value) in machine::describe(options, targets) {
        writeln!(text, "- {name}: {value}").unwrap();
    }
    let (seconds, requests, minutes) = (options.seconds, options.grpc_requests, took.as_secs_f64() / 60.0);
    writeln!(text, "- length of a load: {seconds} s over HTTP, {requests} requests in the row grpc").unwrap();
    writeln!(text, "- length of the run: {minutes:.0} min").unwrap();
    text
}

fn between_marks(before: &str, text: &str) -> String {
    let marks = before.split_once(BEGIN).and_then(|(head, rest)| Some((head, rest.split_once(END)?.1)));
    let Some((head, tail)) = marks else { panic!("BENCHMARKS.md has no {BEGIN} before an {END}") };
    format!("{head}{BEGIN}\n{text}\n{END}{tail}")
}
