//! Makes sure that what the operator has confirmed is still true when the command acts on it, which may be hours later.

use super::exit::Failure;
use super::print;
use super::prompt_time::time_at_prompts;
use std::collections::BTreeMap;
use std::fmt::Debug;

pub(crate) const HAS_CHANGED: &str =
    "This has changed while the question was open, so the answer is not used.";

/// What the operator reads before a question, and the facts that the answer covers.
#[derive(Debug, Default)]
pub(crate) struct Terms {
    text: String,
    /// Each with what to say if it is new. That is empty if the plan shows it.
    facts: BTreeMap<String, &'static str>,
}

impl Terms {
    /// Adds lines that need a new answer if they change.
    pub(crate) fn state(&mut self, lines: &str) {
        self.explain(lines);
        self.pin(lines);
    }

    /// Adds lines that may change without a new answer, such as sizes and ages.
    pub(crate) fn explain(&mut self, lines: &str) {
        self.text.extend(lines.lines().flat_map(|line| [line, "\n"]));
    }

    /// Adds a fact that is not printed.
    pub(crate) fn pin(&mut self, fact: impl Debug) {
        self.pin_with_note(fact, "");
    }

    /// The same for a fact whose change the operator could not see in the plan.
    pub(crate) fn pin_with_note(&mut self, fact: impl Debug, if_new: &'static str) {
        self.facts.insert(format!("{fact:?}"), if_new);
    }

    pub(crate) fn append(&mut self, other: Self) {
        self.text += &other.text;
        self.facts.extend(other.facts);
    }

    pub(crate) fn print(&self) {
        print::notes(&self.text);
    }

    /// A warning or a loss that has gone needs no new answer.
    pub(crate) fn covers(&self, current: &Self) -> bool {
        self.list_news(current).next().is_none()
    }

    fn list_news(&self, current: &Self) -> impl Iterator<Item = &'static str> {
        current.facts.iter().filter(|(fact, _)| !self.facts.contains_key(*fact)).map(|(_, note)| *note)
    }
}

/// Returns a plan that was gathered after the last answer, and that this answer covers.
///
/// `gather` changes nothing in the cluster. `ask` shows the plan, and fails if the operator declines. If it needs no
/// answer, as with `--yes`, the plan is gathered only once.
pub(crate) fn confirm_current<P>(
    mut gather: impl FnMut() -> Result<(P, Terms), Failure>,
    mut ask: impl FnMut(&P, &Terms) -> Result<(), Failure>,
) -> Result<P, Failure> {
    let (mut plan, mut terms) = gather()?;
    loop {
        let before = time_at_prompts();
        ask(&plan, &terms)?;
        if time_at_prompts() == before {
            return Ok(plan);
        }
        let confirmed = terms;
        (plan, terms) = gather()?;
        if confirmed.covers(&terms) {
            return Ok(plan);
        }
        print::note(HAS_CHANGED);
        confirmed.list_news(&terms).for_each(print::notes);
    }
}

#[cfg(test)]
mod tests {
    use super::super::prompt_time::wait_for_operator;
    use super::*;

    /// Each word of a plan is a fact. Returns the plans that were shown, and the one to act on.
    fn confirm_plans(plans: &[&'static str], is_asked: bool) -> (Vec<&'static str>, &'static str) {
        let mut plans = plans.iter().enumerate();
        let gather = || {
            let (age, plan) = plans.next().unwrap();
            let mut terms = Terms::default();
            terms.explain(&format!("{age} s ago"));
            plan.split(' ').for_each(|fact| terms.state(fact));
            Ok((*plan, terms))
        };
        let mut shown = Vec::new();
        let last = confirm_current(gather, |plan, _| {
            shown.push(*plan);
            if is_asked { wait_for_operator(|| Ok(())) } else { Ok(()) }
        });
        (shown, last.unwrap())
    }

    #[test]
    fn only_a_new_fact_repeats_the_question() {
        assert_eq!(confirm_plans(&["sda volume", "sda"], true), (vec!["sda volume"], "sda"));
        let plans = ["sda", "sdb", "sdb volume", "sdb volume"];
        assert_eq!(confirm_plans(&plans, true), (plans[..3].to_vec(), "sdb volume"));
    }

    #[test]
    fn a_script_gathers_its_plan_once() {
        assert_eq!(confirm_plans(&["sda", "sdb"], false), (vec!["sda"], "sda"));
    }
}
