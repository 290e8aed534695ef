//! The clocks that have dated the revisions, and the times that can be trusted.
//!
//! A span has the consecutive revisions of one time source. Times never decrease inside a span. If they go back between
//! two spans, one side is wrong. The stored times stay as they are, so later evidence can still decide which one.
//! A difference of seconds makes no side wrong, and neither does a jump forward, which a suspend causes too.

use serde::{Deserialize, Serialize};

use crate::base::{
    clock::{DOUBT_MILLIS_MAX, SourcedTime, TimeSource},
    input::format_time,
};

/// Largest step back that apply evens out by raising the times, in milliseconds. All releases must agree on it.
pub(crate) const STEP_MILLIS_MAX: u64 = 2_000;
/// Number of spans from which on the oldest ones are merged.
const SPANS_MAX: usize = 48;
/// A clock drifts by less than one part in this many.
const DRIFT_PARTS: u64 = 1_000;
/// Without other evidence, a clock wins if it has run so many times as long as the other, and for a minimum time.
const OUTLASTING_FACTOR: u64 = 10;
const OUTLASTING_MILLIS_MIN: u64 = 600_000;

/// The result of comparing a time source with other clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Verdict {
    Refuted,
    #[default]
    Unchecked,
    Confirmed,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Span {
    /// Id of the time source; 0 for the revisions before the first recorded one.
    source: u32,
    /// The revision before the span.
    after: i64,
    /// Times of the first log entry, and of the last revision. The next span sets the latter.
    start: u64,
    end: u64,
    verdict: Verdict,
    jump_secs: i32,
    #[serde(default)]
    doubt_secs: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trust {
    Trusted,
    /// The times may be right, so no other span can answer for them.
    Doubted,
    Wrong,
}

/// The revisions whose times decide on the state at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Window {
    /// The state has at least this revision, and at most `last`.
    pub(crate) after: i64,
    pub(crate) last: i64,
    /// A revision of the window with a later time is dated wrongly.
    pub(crate) millis_max: u64,
}

impl Window {
    pub(crate) const ALL: Window = Window { after: 0, last: i64::MAX, millis_max: u64::MAX };
}

/// The limits of the answer for a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Doubt {
    /// Seconds by which the clocks have differed.
    pub(crate) secs: u64,
    /// The times before and after a jump of the clock, if they enclose the requested one.
    pub(crate) jump: Option<[u64; 2]>,
}

impl Doubt {
    /// Adds the lead of a time over a clock that should have passed it.
    pub(crate) fn with_lead(self, millis: u64, now: u64) -> Doubt {
        let lead = Some(millis.saturating_sub(now)).filter(|lead| (STEP_MILLIS_MAX..=DOUBT_MILLIS_MAX).contains(lead));
        Doubt { secs: self.secs.max(lead.unwrap_or(0).div_ceil(1_000)), ..self }
    }

    pub(crate) fn warnings(self) -> impl Iterator<Item = String> {
        let precision = format!("the clocks differed, so the time is only precise to within {} s", self.secs);
        let jump = self.jump.map(|times| times.map(format_time)).map(|[from, to]| {
            format!("the clock jumped from {from} to {to}, as after a suspend or a step: check the selected revision")
        });
        (self.secs > 0).then_some(precision).into_iter().chain(jump)
    }
}

/// The spans of a store, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Spans(Vec<Span>);

impl Spans {
    pub(crate) fn is_valid(&self) -> bool {
        self.0.len() <= SPANS_MAX
    }

    pub(in crate::store::mvcc) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers always have a JSON form")
    }

    /// Returns the revision before the last span, and the earliest time in it.
    pub(in crate::store::mvcc) fn floor(&self) -> Option<(i64, u64)> {
        self.0.last().map(|span| (span.after, span.start))
    }

    /// Returns true if an entry with this source would change nothing.
    pub(in crate::store::mvcc) fn contains(&self, source: TimeSource) -> bool {
        let is_current = |span: &Span| span.verdict == verdict_of(span, source);
        self.0
            .last()
            .is_some_and(|last| last.source == source.id && last.doubt_secs >= source.doubt_secs && is_current(last))
            && (source.refuted == 0 || self.0.iter().all(is_current))
    }

    /// Records the source of an entry that follows `revision`. `newest` is the last revision with a time, and that time.
    pub(in crate::store::mvcc) fn record(&mut self, time: SourcedTime, revision: i64, newest: (i64, u64)) {
        self.append(time, revision, newest);
        if self.0.len() > SPANS_MAX {
            self.merge_oldest();
        }
    }

    /// Returns true if [`Spans::record`] would change the answer for some time.
    pub(in crate::store::mvcc) fn is_outdated(&self, time: SourcedTime, revision: i64, newest: (i64, u64)) -> bool {
        let (mut next, trust) = (self.clone(), self.trust());
        next.append(time, revision, newest);
        let goes_back = time.millis.saturating_add(STEP_MILLIS_MAX) < newest.1;
        let ends_doubt = trust.last().is_some_and(|last| *last != Trust::Trusted);
        let adds_doubt = self.0.len().checked_sub(1).is_some_and(|last| next.doubt_secs(last) > self.doubt_secs(last));
        (next.0.len() > self.0.len() && (goes_back || ends_doubt)) || adds_doubt || !next.trust().starts_with(&trust)
    }

    /// Returns the spans of a store that goes back to a revision. They keep what later spans have shown.
    pub(in crate::store::mvcc) fn through(&self, revision: i64) -> Spans {
        let kept = self.0.iter().zip(self.trust()).filter(|(span, _)| span.after < revision);
        Spans(Vec::from_iter(kept.map(|(span, trust)| match trust {
            Trust::Trusted => *span,
            Trust::Doubted | Trust::Wrong => Span { verdict: Verdict::Refuted, ..*span },
        })))
    }

    /// Returns the window for a time. If the time is uncertain, fails with the first and the last possible revision.
    /// `narrow` returns these two for the clock of one span.
    pub(crate) fn locate(
        &self,
        millis: u64,
        current: i64,
        mut narrow: impl FnMut(Window) -> (i64, i64),
    ) -> Result<Window, (i64, i64)> {
        if self.0.is_empty() {
            return Ok(Window::ALL);
        }
        let (spans, trust) = (&self.0, self.trust());
        let last_of = |place: usize| spans.get(place + 1).map_or(current, |next| next.after);
        let trusted = || (0..spans.len()).filter(|place| trust[*place] == Trust::Trusted);
        let own = trusted().rfind(|place| spans[*place].start <= millis);
        let next = trusted().find(|place| Some(*place) > own);
        let (after, last) = own.map_or((1, 1), |own| (spans[own].after, last_of(own)));
        let is_before_error = own.is_some_and(|own| next == Some(own + 2) && self.corrected_start(own + 1) > millis);
        let is_between = own.is_none_or(|own| own + 1 < spans.len() && millis > spans[own].end) && !is_before_error;
        let mut possible = is_between.then(|| (last, next.map_or(current, |next| spans[next].after)));
        for (place, span) in spans.iter().enumerate().filter(|(place, _)| Some(*place) != own) {
            if trust[place] != Trust::Wrong && span.source != 0 && (span.start..span.end).contains(&millis) {
                let (first, through) = possible.unwrap_or_else(|| narrow(Window { after, last, ..Window::ALL }));
                let other = narrow(Window { after: span.after, last: last_of(place), ..Window::ALL });
                possible = Some((first.min(other.0), through.max(other.1)));
            }
        }
        if let Some((first, last)) = possible.filter(|(first, last)| first < last) {
            return Err((first.max(1), last));
        }
        let millis_max = next.map_or(u64::MAX, |next| spans[next].start.saturating_add(DOUBT_MILLIS_MAX));
        Ok(Window { after, last: if own == Some(spans.len() - 1) { i64::MAX } else { last }, millis_max })
    }

    /// Returns the limits of the answer for a time that [`Spans::locate`] accepts.
    pub(crate) fn doubt(&self, millis: u64) -> Doubt {
        let (mut doubt, trust) = (Doubt::default(), self.trust());
        for (place, span) in self.0.iter().enumerate().filter(|(place, _)| trust[*place] == Trust::Trusted) {
            let secs = self.doubt_secs(place);
            let end = self.0.get(place + 1).map_or(u64::MAX, |next| span.end.max(next.start));
            if millis.abs_diff(millis.clamp(span.start.min(end), end)) <= secs * 1_000 {
                doubt.secs = doubt.secs.max(secs);
            }
            let from = span.start.saturating_add_signed(-1_000 * i64::from(span.jump_secs));
            if (from.min(span.start)..from.max(span.start)).contains(&millis) {
                doubt.jump = Some([from, span.start]);
            }
        }
        doubt
    }

    /// Returns the distance of a span from other clocks. Without such a comparison, a small step after it shows its error.
    fn doubt_secs(&self, place: usize) -> u64 {
        let span = self.0[place];
        let next = self.0.get(place + 1).filter(|_| span.verdict == Verdict::Unchecked);
        let steps =
            next.map(|next| [span.end.saturating_sub(next.start), 1_000 * u64::from(next.jump_secs.unsigned_abs())]);
        let small = steps.into_iter().flatten().filter(|millis| *millis <= DOUBT_MILLIS_MAX);
        small.map(|millis| millis.div_ceil(1_000)).fold(span.doubt_secs.into(), u64::max)
    }

    /// Returns the earliest true beginning of a wrong span, as the jump after it shows; 0 if that is unknown.
    fn corrected_start(&self, place: usize) -> u64 {
        let (wrong, next) = (self.0[place], self.0[place + 1]);
        // Jumps are rounded to seconds.
        let corrected = |millis: u64| millis.saturating_add_signed(1_000 * i64::from(next.jump_secs) - 500);
        if next.jump_secs != 0 && corrected(wrong.end) <= next.start { corrected(wrong.start) } else { 0 }
    }

    fn append(&mut self, SourcedTime { millis, source }: SourcedTime, revision: i64, newest: (i64, u64)) {
        if self.0.is_empty() && revision > 1 {
            self.0.push(Span::default());
        }
        if self.0.last().is_none_or(|last| last.source != source.id) {
            let end = self.0.last_mut().map_or(0, |last| {
                last.end = if newest.0 > last.after { newest.1 } else { last.start };
                last.end
            });
            let start = if end.saturating_sub(millis) <= STEP_MILLIS_MAX { millis.max(end) } else { millis };
            let jump_secs = if self.0.iter().any(|span| span.source == source.id) { 0 } else { source.jump_secs };
            self.0.push(Span { source: source.id, after: revision, start, end: start, jump_secs, ..Span::default() });
        }
        self.0.iter_mut().for_each(|span| span.verdict = verdict_of(span, source));
        self.0.last_mut().into_iter().for_each(|last| last.doubt_secs = last.doubt_secs.max(source.doubt_secs));
    }

    /// Merges the oldest two spans that agree. Without such a pair, gives up the times of the first two.
    fn merge_oldest(&mut self) {
        let trust = self.trust();
        let agrees = |place: &usize| match (&trust[*place..], self.0[*place], self.0[place + 1]) {
            ([Trust::Trusted, Trust::Trusted, ..], first, second) => first.end <= second.start,
            (_, first, second) => first.verdict.max(second.verdict) == Verdict::Refuted,
        };
        let place = (0..self.0.len() - 2).find(agrees);
        let second = self.0.remove(place.unwrap_or(0) + 1);
        let first = &mut self.0[place.unwrap_or(0)];
        first.doubt_secs = first.doubt_secs.max(second.doubt_secs);
        (first.end, first.verdict) =
            (second.end, place.map_or(Verdict::Refuted, |_| first.verdict.max(second.verdict)));
    }

    fn trust(&self) -> Vec<Trust> {
        let spans = &self.0;
        let mut trust = vec![Trust::Wrong; spans.len()];
        let mut open = Vec::from_iter((0..spans.len()).filter(|place| spans[*place].verdict != Verdict::Refuted));
        open.iter().for_each(|place| trust[*place] = Trust::Trusted);
        for pair in open.windows(2) {
            let [away, back] = [pair[0], pair[1]].map(|place| i64::from(spans[place].jump_secs));
            let [jump, rest] = [away, away + back].map(|secs| secs.unsigned_abs() * 1_000);
            if jump > DOUBT_MILLIS_MAX && rest <= STEP_MILLIS_MAX {
                trust[pair[0]] = Trust::Doubted;
            }
        }
        let mut later = 1;
        loop {
            open.retain(|place| trust[*place] == Trust::Trusted);
            if later >= open.len() {
                return trust;
            }
            let (losers, loss) = self.judge(&open, later);
            later = if losers.is_empty() { later + 1 } else { losers.start.max(1) };
            open[losers].iter().for_each(|place| trust[*place] = loss);
        }
    }

    /// Compares the span at `open[later]` with the one before. Returns the part of `open` that loses.
    fn judge(&self, open: &[usize], later: usize) -> (std::ops::Range<usize>, Trust) {
        let span = |at: usize| self.0[open[at]];
        let (old, new) = (span(later - 1), span(later));
        let step = old.end.saturating_sub(new.start);
        if step <= DOUBT_MILLIS_MAX {
            return (0..0, Trust::Trusted);
        }
        // A clock that was ahead has skipped the step earlier, and one that is behind skips it later.
        let skips = |at: &usize| span(*at).start.saturating_sub(span(at - 1).end) >= step - STEP_MILLIS_MAX;
        let (first, end) = ((1..later).rfind(skips).unwrap_or(0), (later + 1..open.len()).find(skips));
        let old_millis = old.end.saturating_sub(span(first).start);
        let new_millis = end.map_or(u64::MAX, |end| span(end - 1).end.saturating_sub(new.start));
        let outlasts = |one: u64, other: u64| one / OUTLASTING_FACTOR > other && one > OUTLASTING_MILLIS_MIN;
        match end {
            Some(_) if old.verdict > new.verdict => (later..later + 1, Trust::Wrong),
            // The window limits the times of earlier releases, which have no known beginning.
            _ if old.source == 0 && (end.is_none() || new.verdict == Verdict::Confirmed) => (0..0, Trust::Trusted),
            _ if old.source != 0 && step < old_millis / DRIFT_PARTS => (0..0, Trust::Trusted),
            _ if old.verdict < new.verdict => (later - 1..later, Trust::Wrong),
            Some(end) if outlasts(old_millis, new_millis) => (later..end, Trust::Doubted),
            Some(end) if !outlasts(new_millis, old_millis) => (first..end, Trust::Doubted),
            _ => (first..later, Trust::Doubted),
        }
    }
}

fn verdict_of(span: &Span, source: TimeSource) -> Verdict {
    match span.verdict {
        _ if source.refuted != 0 && span.source == source.refuted => Verdict::Refuted,
        Verdict::Unchecked if span.source == source.id && source.is_confirmed => Verdict::Confirmed,
        verdict => verdict,
    }
}
