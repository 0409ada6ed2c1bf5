//! What a proof reports, and how two states are compared for it.

use std::fmt;

/// The result of a [`Proof`](super::Proof). Its `Display` is meant for people: it lists each step with a different
/// result, and what to do about it.
#[derive(Debug, Clone, Default)]
#[must_use = "a report that nobody reads proves nothing: call `assert()`"]
pub struct Evidence {
    pub(crate) steps: Vec<String>,
    pub(crate) findings: Vec<Violation>,
    uncertain: Vec<String>,
}

/// A step in which the handler did not do the same as in its first delivery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    step: String,
    what: String,
    advice: &'static str,
}

impl Evidence {
    /// Fails the test if there is a finding.
    ///
    /// # Panics
    ///
    /// Panics with the report as its message if there is a finding.
    #[track_caller]
    pub fn assert(&self) {
        assert!(self.is_ok(), "{self}");
    }

    /// Whether there are no findings.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        self.findings.is_empty()
    }

    /// The findings, in the order of the steps.
    #[must_use]
    pub fn findings(&self) -> &[Violation] {
        &self.findings
    }

    /// The steps that were taken, in order.
    #[must_use]
    pub fn steps(&self) -> &[String] {
        &self.steps
    }

    /// The steps that left an effect uncertain, so their state was not compared. That is no finding: it is what happens
    /// when a worker dies during its call to a provider that knows no keys.
    #[must_use]
    pub fn uncertain_steps(&self) -> &[String] {
        &self.uncertain
    }

    pub(crate) fn leaves_uncertain(&mut self) {
        self.uncertain.extend(self.steps.last().cloned());
    }

    pub(crate) fn found(&mut self, what: impl Into<String>, advice: &'static str) {
        self.findings.push(Violation {
            step: self.steps.last().cloned().unwrap_or_default(),
            what: what.into(),
            advice,
        });
    }
}

impl fmt::Display for Evidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let steps = self.steps.len();
        let findings = self.findings.len();
        if self.is_ok() {
            return match self.uncertain.len() {
                0 => write!(f, "the handler takes effect exactly once, in {steps} steps"),
                uncertain => write!(
                    f,
                    "the handler takes effect at most once, in {steps} steps; after {uncertain} of them, an operator \
                     has to settle an effect"
                ),
            };
        }
        let plural = if findings == 1 { "" } else { "s" };
        writeln!(
            f,
            "the handler is not safe to redeliver: {findings} finding{plural} in {steps} steps"
        )?;
        // Each piece of advice is printed only once, with the first finding that it applies to.
        let mut advised = Vec::new();
        for finding in &self.findings {
            writeln!(f, "\n- {finding}")?;
            if !advised.contains(&finding.advice) {
                writeln!(f, "  {}", finding.advice)?;
                advised.push(finding.advice);
            }
        }
        Ok(())
    }
}

impl Violation {
    /// Returns the step's name, which says what was done to the delivery.
    #[must_use]
    pub fn step(&self) -> &str {
        &self.step
    }

    /// Returns what went wrong in the step.
    #[must_use]
    pub fn what(&self) -> &str {
        &self.what
    }

    /// Returns the usual cause, and what to do about it.
    #[must_use]
    pub fn advice(&self) -> &str {
        self.advice
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.step, self.what)
    }
}

/// Describes how two states differ, from their `Debug` output, as in `credits: 10 -> 20`.
pub(crate) fn difference(before: &impl fmt::Debug, after: &impl fmt::Debug) -> String {
    // Pretty-printing puts each field on its own line. A tuple is split into its elements, which are compared apart.
    let old_text = format!("{before:#?}");
    let new_text = format!("{after:#?}");
    let old = elements(&old_text);
    let new = elements(&new_text);

    let mut changes = Vec::new();
    for (index, (old_lines, new_lines)) in old.iter().zip(&new).enumerate() {
        let element = if old.len() > 1 {
            format!("element {index}: ")
        } else {
            String::new()
        };

        // The lines cannot be paired, so show both states in full.
        if old_lines.len() != new_lines.len() {
            changes.push(format!("{element}{before:?} -> {after:?}"));
            continue;
        }
        for (old, new) in old_lines.iter().zip(new_lines).filter(|(old, new)| old != new) {
            changes.push(match (old.split_once(": "), new.split_once(": ")) {
                (Some((field, old)), Some((same, new))) if field == same => format!("{element}{field}: {old} -> {new}"),
                _ => format!("{element}{old} -> {new}"),
            });
        }
    }
    changes.join(", ")
}

/// Splits a pretty-printed tuple into the lines of each element. Any other state counts as a single element.
fn elements(state: &str) -> Vec<Vec<&str>> {
    let tuple = state.strip_prefix("(\n").and_then(|rest| rest.strip_suffix("\n)"));
    let lines: Vec<&str> = tuple.unwrap_or(state).lines().collect();
    let is_last = |line: &&str| tuple.is_some() && line.ends_with(',') && !line.starts_with("     ");
    let elements = lines.split_inclusive(is_last);
    elements
        .map(|lines| lines.iter().map(|line| line.trim().trim_end_matches(',')).collect())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_difference_between_two_states_names_the_field_or_element_that_changed() {
        #[derive(Debug)]
        #[allow(dead_code, reason = "they are printed")]
        struct State {
            credits: i64,
            mails: Vec<&'static str>,
        }
        let state = |credits, mails: &[&'static str]| State {
            credits,
            mails: mails.to_vec(),
        };
        assert_eq!(difference(&10, &20), "10 -> 20");
        assert_eq!(difference(&(1, "a"), &(2, "a")), "element 0: 1 -> 2");
        assert_eq!(
            difference(&(state(1, &["x"]), 1), &(state(1, &["x"]), 2)),
            "element 1: 1 -> 2"
        );
        assert_eq!(
            difference(&state(10, &["x"]), &state(20, &["y"])),
            "credits: 10 -> 20, \"x\" -> \"y\""
        );
        assert_eq!(
            difference(&state(10, &[]), &state(10, &["y"])),
            "State { credits: 10, mails: [] } -> State { credits: 10, mails: [\"y\"] }"
        );
    }
}
