//! A progress bar with rate and remaining time. It appears on standard error, only on a terminal, and leaves no trace.

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

const BAR_TEMPLATE: &str =
    "{msg} [{wide_bar}] {binary_bytes} of {binary_total_bytes}, {binary_bytes_per_sec}, {eta} left";

pub(in crate::cli) struct Bar(ProgressBar);

impl Bar {
    pub(in crate::cli) fn new(action: &'static str) -> Bar {
        let style = ProgressStyle::with_template(BAR_TEMPLATE).expect("the template is a valid constant");
        let bar = ProgressBar::no_length().with_style(style.progress_chars("=> "));
        Bar(bar.with_message(action).with_finish(ProgressFinish::AndClear))
    }

    pub(in crate::cli) fn show(&self, done_bytes: u64, total_bytes: u64) {
        self.0.update(|state| {
            state.set_len(total_bytes);
            state.set_pos(done_bytes);
        });
    }
}
