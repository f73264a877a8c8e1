//! Applies each call to both the model and the queue manager, and reports any difference.

use std::collections::{BTreeSet, VecDeque};
use std::error::Error;
use std::fmt::Write;

use crate::adapter::Engine;
use crate::calls::value::*;
use crate::calls::{Call, Gmo, NO_ID, Outcome, Output, Retrieved, Step};
use crate::generate::{self, Features, Generator};
use crate::model::{Kind, Model};

/// Reads a number from an environment variable, or returns `default`.
pub(crate) fn env_number(name: &str, default: usize) -> usize {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// A hook that alters the actual result, to check that the comparison detects it.
pub(crate) type Fault<'a> = &'a mut dyn FnMut(&Call, &mut Step);

pub(crate) struct DifferentialRunner {
    seed: u64,
    step: usize,
    history_max: usize,
    features: Features,
    model: Model,
    engine: Engine,
    history: VecDeque<(usize, Call, Step)>,
}

impl DifferentialRunner {
    pub(crate) fn new(seed: u64, features: Features) -> Self {
        let (settings, definitions) = (generate::settings(), generate::definitions());
        let engine = Engine::new(&settings, &definitions);
        Self {
            seed,
            features,
            step: 0,
            history_max: env_number("MQI_MODEL_SHOWN", 20),
            model: Model::new(settings, definitions),
            engine,
            history: VecDeque::new(),
        }
    }

    /// Runs `calls` generated calls, then checks every message left on the queues.
    pub(crate) fn run(&mut self, calls: usize, fault: Fault<'_>) -> Result<(), Box<dyn Error>> {
        let mut generator = Generator::new(self.seed, self.features);
        let audit_every = env_number("MQI_MODEL_AUDIT", 1000);
        for number in 1..=calls {
            if number % audit_every == 0 {
                self.audit(fault)?;
            }
            if self.features.moves && number % 97 == 0 {
                self.engine.compact();
            }
            let call = generator.next(&self.model);
            if !self.engine.can_translate(&call) {
                continue;
            }
            self.step(&call, fault)?;
            if call == Call::Crash {
                self.audit(fault)?;
            }
        }
        self.audit(fault)
    }

    pub(crate) fn step(&mut self, call: &Call, fault: Fault<'_>) -> Result<Outcome, Box<dyn Error>> {
        self.step += 1;
        let expected = self.model.apply(call);
        let mut actual = self.engine.apply(call, &expected);
        fault(call, &mut actual);
        if self.history.len() >= self.history_max {
            self.history.pop_front();
        }
        self.history.push_back((self.step, call.clone(), expected.clone()));
        let (a, mut b) = (normalize(expected.clone()), normalize(actual));
        if b.outcome.cc == 2 && a.possible_reasons.contains(&b.outcome.reason) {
            b.outcome.reason = a.outcome.reason;
        }
        b.possible_reasons.clone_from(&a.possible_reasons);
        let (expected_depths, actual_depths) = (self.model.depths(), self.engine.depths());
        if a == b && expected_depths == actual_depths {
            return Ok(expected.outcome);
        }
        let mut text = format!("seed {} step {}\n", self.seed, self.step);
        for (number, call, step) in &self.history {
            let _ = writeln!(text, "{number:>6} {call:?}\n         -> {:?}", StepSummary(step));
        }
        let _ = write!(text, "expected {a:?}\ncame     {b:?}");
        for name in expected_depths.keys().chain(actual_depths.keys()).collect::<BTreeSet<_>>() {
            let (expected_depths, actual_depths) =
                (expected_depths.get(name).unwrap_or(&0), actual_depths.get(name).unwrap_or(&0));
            if expected_depths != actual_depths {
                let _ = write!(text, "\ndepth of {name}: expected {expected_depths}, came {actual_depths}");
            }
        }
        Err(text.into())
    }

    /// Browses all local queues on a dedicated connection.
    fn audit(&mut self, fault: Fault<'_>) -> Result<(), Box<dyn Error>> {
        let conn = 99;
        self.step(&Call::Connect { conn }, fault)?;
        let local = |o: &&crate::model::Object| !o.deleted && o.def.kind == Kind::Local;
        let names: Vec<String> =
            self.model.objects.iter().filter(local).map(|o| o.def.name.clone()).collect();
        for name in names {
            let options = OO_BROWSE | OO_INQUIRE;
            let open = Call::Open { conn, name, qm: String::new(), dynamic: String::new(), options };
            let Output::Opened { hobj, .. } = self.step(&open, fault)?.output else { continue };
            let selectors = vec![SEL_DEPTH, SEL_OPEN_INPUT, SEL_OPEN_OUTPUT];
            self.step(&Call::Inquire { conn, hobj, selectors }, fault)?;
            let gmo = Gmo {
                options: GMO_BROWSE_NEXT,
                wait_ms: 0,
                matches: 0,
                msg_id: NO_ID,
                correl_id: NO_ID,
                group_id: NO_ID,
                seq: 1,
                offset: 0,
                token: 0,
            };
            while self.step(&Call::Get { conn, hobj, gmo: gmo.clone(), buffer: 10_000 }, fault)?.cc == 0 {}
            self.step(&Call::Close { conn, hobj, options: CO_NONE }, fault)?;
        }
        self.step(&Call::Disconnect { conn }, fault)?;
        Ok(())
    }
}

/// Normalizes a step for comparison: sorts the woken calls by connection, and truncates data to the returned
/// length.
fn normalize(mut step: Step) -> Step {
    step.woken.sort_by_key(|(conn, _)| *conn);
    for outcome in step.woken.iter_mut().map(|(_, outcome)| outcome).chain([&mut step.outcome]) {
        match &mut outcome.output {
            Output::Retrieved(got) => normalize_retrieved(got),
            // For an ungrouped message, these fields only echo the input.
            Output::Put { group_id, seq, offset, .. } if *group_id == NO_ID => (*seq, *offset) = (1, 0),
            _ => {}
        }
    }
    step
}

fn normalize_retrieved(got: &mut Retrieved) {
    let header = got.data.header_length();
    if got.returned < header {
        got.data.header = None;
    }
    got.data.bytes.0.truncate(got.returned.saturating_sub(header));
    if let Some(crate::calls::Header::Transmission { md, .. }) = &mut got.data.header {
        // The MQXQH holds a version 1 descriptor, which has no group fields. The put date is not modelled.
        (md.group_id, md.seq, md.offset, md.flags, md.original_length) = (NO_ID, 1, 0, 0, -1);
    }
    if got.assembled {
        (got.md.flags, got.md.original_length) = (0, -1);
    }
}

/// Formats a step on one line.
struct StepSummary<'a>(&'a Step);

impl std::fmt::Debug for StepSummary<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        fmt_outcome(f, &self.0.outcome)?;
        self.0.woken.iter().try_for_each(|(conn, outcome)| {
            write!(f, ", wakes {conn}: ")?;
            fmt_outcome(f, outcome)
        })
    }
}

fn fmt_outcome(f: &mut std::fmt::Formatter<'_>, outcome: &Outcome) -> std::fmt::Result {
    write!(f, "{}/{} ", outcome.cc, outcome.reason)?;
    match &outcome.output {
        Output::Retrieved(got) => {
            write!(f, "{:?} of {} {:?} token {}", got.data.bytes, got.length, got.md, got.token)
        }
        Output::Put { msg_id, group_id, seq, offset, .. } => {
            let (msg_id, group_id) = (crate::calls::ShortId(msg_id), crate::calls::ShortId(group_id));
            write!(f, "msg {msg_id:?} group {group_id:?} {seq} {offset}")
        }
        other => write!(f, "{other:?}"),
    }
}
