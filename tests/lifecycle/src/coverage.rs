//! Tracks which pairs of events and settings have been tested, and generates scripts that cover
//! more of them.
//!
//! A passing run covers the pair `(a, b)` if the event `b` happens after the event `a`, or under
//! the setting `a`. It covers a pair of settings if it uses both.

use std::collections::BTreeSet;

use fastrand::Rng;

use crate::events::{EVENTS, Event, WRITE, find};
use crate::generator::Generator;
use crate::script::{Script, Step};
use crate::settings::{Configuration, SETTINGS, is_satisfiable};

type Pair = (String, String);

const KINDS: [&str; 3] = ["event, then event", "setting and event", "setting and setting"];

#[derive(Clone)]
pub struct Coverage {
    possible: BTreeSet<Pair>,
    impossible: BTreeSet<Pair>,
    missing: BTreeSet<Pair>,
}

/// The constraints that the command line places on each generated script.
pub struct ScriptConstraints {
    pub events: Vec<&'static Event>,
    /// The required settings, each in the form `setting=choice`.
    pub settings: Vec<String>,
    pub length: usize,
}

impl Coverage {
    pub fn new() -> Coverage {
        let mut items: Vec<(String, Vec<String>)> = Vec::new();
        for row in SETTINGS {
            let names = row.choices.iter().map(|choice| format!("{}={}", row.name, choice.0));
            items.extend(names.map(|name| (name.clone(), vec![name])));
        }
        let settings = items.len();
        let needs = |event: &Event| event.needs.iter().map(|it| it.to_string()).collect();
        items.extend(EVENTS.iter().map(|event| (event.name.to_owned(), needs(event))));
        let mut possible = BTreeSet::new();
        let mut impossible = BTreeSet::new();
        for (at, first) in items.iter().enumerate() {
            for second in &items[settings.min(at + 1)..] {
                let conditions: Vec<&str> =
                    first.1.iter().chain(&second.1).map(|it| &it[..]).collect();
                let pair = (first.0.clone(), second.0.clone());
                if is_satisfiable(&conditions) {
                    possible.insert(pair);
                } else if kind(&pair) != 2 {
                    impossible.insert(pair);
                }
            }
        }
        Coverage { missing: possible.clone(), possible, impossible }
    }

    pub fn add(&mut self, script: &Script) {
        let events: Vec<&Event> = script.steps.iter().map(|step| step.event).collect();
        for pair in pairs(&script.configuration, &events) {
            self.missing.remove(&pair);
        }
    }

    /// Returns the number of possible pairs that are not covered yet.
    pub fn missing_pair_count(&self) -> usize {
        self.missing.len()
    }

    pub fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    pub fn summary(&self) -> String {
        let line = |(at, name)| {
            let count = |set: &BTreeSet<Pair>| set.iter().filter(|pair| kind(pair) == at).count();
            let possible = count(&self.possible);
            let impossible = count(&self.impossible);
            let covered = possible - count(&self.missing);
            format!(
                "{name:<20} {covered} of {possible} pairs covered; {impossible} more are impossible\n"
            )
        };
        KINDS.into_iter().enumerate().map(line).collect()
    }

    /// Formats a report of which pairs of events and settings are covered, missing or impossible.
    /// The pairs are grouped by their first element.
    pub fn detailed_report(&self) -> String {
        let covered = &self.possible - &self.missing;
        let sets =
            [("covered", &covered), ("missing", &self.missing), ("impossible", &self.impossible)];
        let mut text = String::new();
        for first in self.possible.iter().map(|pair| &pair.0).collect::<BTreeSet<_>>() {
            text += &format!("{first}\n");
            for (name, set) in sets {
                let seconds = set.iter().filter(|pair| pair.0 == *first).map(|pair| &pair.1[..]);
                let seconds = seconds.collect::<Vec<_>>().join(" ");
                if !seconds.is_empty() {
                    text += &format!("    {name}: {seconds}\n");
                }
            }
        }
        text
    }

    /// Generates a test script, choosing from `candidates` random plans the one that covers the
    /// most untested pairs of events and settings.
    ///
    /// With a single candidate, the script depends only on `seed` and `demands`. Returns `None` if
    /// the constraints contradict each other.
    pub fn generate_script(
        &self,
        seed: u64,
        demands: &ScriptConstraints,
        candidates: usize,
    ) -> Option<Script> {
        let mut random = Rng::with_seed(seed);
        let outlines =
            (0..candidates).filter_map(|_| self.outline(&mut random, demands, candidates));
        let (configuration, mut events) = outlines.max_by_key(|it| self.gain(&it.0, &it.1))?;
        if candidates > 1 {
            // Drop events that cover no new pair, because they only make the run longer.
            let gain = self.gain(&configuration, &events);
            for at in (0..events.len()).rev() {
                let shorter = [&events[..at], &events[at + 1..]].concat();
                if !shorter.is_empty() && self.gain(&configuration, &shorter) == gain {
                    events = shorter;
                }
            }
        }
        let mut generator = Generator::new(&mut random, &configuration);
        let mut steps = vec![Step { event: &WRITE, lines: generator.initial_pipeline() }];
        steps.extend(events.into_iter().map(|event| Step { event, lines: generator.pipeline() }));
        Some(Script { configuration, steps })
    }

    fn outline(
        &self,
        random: &mut Rng,
        demands: &ScriptConstraints,
        candidates: usize,
    ) -> Option<(Configuration, Vec<&'static Event>)> {
        // When optimizing for coverage, build the script around one untested pair. Purely random
        // scripts would take many runs to hit the last few pairs.
        let goal = (candidates > 1).then(|| random.choice(&self.missing)).flatten();
        let goal: Vec<&str> = goal.into_iter().flat_map(|it| [&it.0[..], &it.1]).collect();
        let first: Vec<&'static Event> = goal.iter().filter_map(|it| find(it).ok()).collect();
        let (configuration, allowed) = (0..1000).find_map(|_| {
            let mut configuration = Configuration::random(random);
            let mut settings = goal.iter().filter(|it| it.contains('='));
            settings.try_for_each(|it| configuration.set(it)).ok()?;
            first.iter().all(|event| event.is_compatible_with(&configuration)).then_some(())?;
            demands.settings.iter().try_for_each(|it| configuration.set(it)).ok()?;
            let mut allowed = demands.events.clone();
            allowed.retain(|event| event.is_compatible_with(&configuration));
            (!allowed.is_empty()).then_some((configuration, allowed))
        })?;
        let settings: Vec<String> = configuration.assignments().collect();
        let mut events = first;
        for _ in events.len()..demands.length {
            let earlier = settings.iter().map(|it| &it[..]).chain(events.iter().map(|it| it.name));
            let earlier: BTreeSet<&str> = earlier.collect();
            let covered = pairs(&configuration, &events);
            let gain = |event: &&Event| {
                let is_missing =
                    |first: &&&str| self.missing.contains(&(first.to_string(), event.name.into()));
                let is_new = events.iter().all(|it| it.name != event.name);
                // Favor an event that is the first half of an untested pair, because a later event
                // can then complete the pair.
                let start = (event.name.to_owned(), String::new());
                let opens = self.missing.range(start..).next().is_some_and(|it| it.0 == event.name);
                let covers = |first: &&&str| {
                    is_missing(first) && !covered.contains(&(first.to_string(), event.name.into()))
                };
                2 * earlier.iter().filter(covers).count() + usize::from(opens && is_new)
            };
            let drawn = (0..candidates).map(|_| allowed[random.usize(..allowed.len())]);
            let best = drawn.max_by_key(gain);
            events.extend(best);
        }
        Some((configuration, events))
    }

    fn gain(&self, configuration: &Configuration, events: &[&Event]) -> usize {
        pairs(configuration, events).intersection(&self.missing).count()
    }
}

/// Returns the index of the pair's category in `KINDS`.
fn kind(pair: &Pair) -> usize {
    usize::from(pair.0.contains('=')) + usize::from(pair.1.contains('='))
}

fn pairs(configuration: &Configuration, events: &[&Event]) -> BTreeSet<Pair> {
    let names = events.iter().map(|event| event.name.to_owned());
    let items: Vec<String> = configuration.assignments().chain(names).collect();
    let after = |at: usize| items[at + 1..].iter().map(move |second| (at, second));
    (0..items.len())
        .flat_map(after)
        .map(|(at, second)| (items[at].clone(), second.clone()))
        .collect()
}

#[cfg(test)]
mod tests {
    use aryavarth_testkit::sample;

    use super::*;

    #[test]
    fn steered_scripts_cover_all_possible_pairs() {
        let demands =
            ScriptConstraints { events: EVENTS.iter().collect(), settings: Vec::new(), length: 12 };
        let mut coverage = Coverage::new();
        assert!(coverage.impossible.contains(&("topology=single".into(), "failover".into())));
        coverage.missing = sample(coverage.missing, 32).collect();
        let mut events = 0;
        for seed in 0..100 {
            let script = coverage.generate_script(seed, &demands, 12).unwrap();
            assert!(script.is_valid());
            coverage.add(&script);
            events += script.steps.len() - 1;
            if coverage.is_complete() {
                println!("{} runs with {events} events", seed + 1);
                return;
            }
        }
        panic!("{:?}", coverage.missing);
    }
}
