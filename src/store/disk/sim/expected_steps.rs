//! The steps that an engine has confirmed, according to the marks in a recording.

use super::recording::{Mark, Op};

/// The steps that the engine may contain, in order, and the number of steps that it must contain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExpectedSteps {
    pub(crate) steps: Vec<u64>,
    pub(crate) confirmed: usize,
}

impl ExpectedSteps {
    pub(super) fn of(ops: &[Op]) -> ExpectedSteps {
        let mut expected_steps = ExpectedSteps::default();
        for op in ops {
            match op {
                Op::Mark(Mark::Begun(step)) => expected_steps.steps.push(*step),
                Op::Mark(Mark::Done(step)) => expected_steps.confirmed = expected_steps.count_through(*step).unwrap(),
                // Steps that are missing after a restart were never confirmed, and must not reappear.
                Op::Mark(Mark::Restarted(steps)) => {
                    expected_steps.steps.truncate(*steps);
                    expected_steps.confirmed = *steps;
                }
                _ => {}
            }
        }
        expected_steps
    }

    /// Returns the number of steps up to and including this one.
    pub(crate) fn count_through(&self, step: u64) -> Option<usize> {
        self.steps.iter().rposition(|requested| *requested == step).map(|at| at + 1)
    }

    /// Checks an engine that contains the first `held` steps. Returns an error if confirmed steps are missing, or if
    /// the engine contains more steps than were requested.
    pub(crate) fn check(&self, held: usize) -> Result<(), String> {
        if (self.confirmed..=self.steps.len()).contains(&held) {
            return Ok(());
        }
        Err(format!(
            "holds {held} steps, of which {} were confirmed and {} requested",
            self.confirmed,
            self.steps.len()
        ))
    }

    /// Returns an unused number for the next step.
    pub(crate) fn next_step(&self) -> u64 {
        self.steps.last().map_or(1, |step| step + 1)
    }
}
