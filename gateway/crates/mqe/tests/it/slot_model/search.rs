//! Explores the model's states breadth first.

use std::collections::{HashMap, VecDeque};

use super::{MEMBERS, Model, Violation, Visitor, World};

/// A transition into a state: the source state, the event's name, and its member, or `None` for the hub.
type Edge = (usize, &'static str, Option<usize>);

/// Searches for the expected violation, or for any if none is expected, and prints the shortest trace to it.
pub(super) fn check(model: Model, expected: Option<Violation>) {
    let mut edges = vec![Vec::new()];
    let found = explore(&model, expected, &mut edges);
    let mut state = found.map_or(0, |(_, state)| state);
    let mut trace = String::new();
    while state != 0 {
        let (from, name, at) = edges[state][0];
        trace = format!("\n  {}: {name}{trace}", at.map_or("hub", |member| ["A", "B", "C"][member]));
        state = from;
    }
    println!("{model:?}: {} states{trace}", edges.len());
    assert_eq!(found.map(|(violation, _)| violation), expected, "{model:?}");
}

fn explore(model: &Model, goal: Option<Violation>, edges: &mut Vec<Vec<Edge>>) -> Option<(Violation, usize)> {
    let mut seen = HashMap::from([(World::default(), 0)]);
    let mut open = VecDeque::from([(World::default(), 0)]);
    let mut final_states = Vec::new();
    while let Some((world, from)) = open.pop_front() {
        let mut is_final = true;
        let event: &mut Visitor = &mut |name, at, is_enabled, change| {
            if !is_enabled || world.violation.is_some() {
                return;
            }
            is_final = false;
            let mut next = world.clone();
            change(&mut next);
            model.settle(&mut next);
            let to = *seen.entry(next).or_insert_with_key(|next| {
                open.push_back((next.clone(), edges.len()));
                edges.push(Vec::new());
                edges.len() - 1
            });
            edges[to].push((from, name, at));
        };
        model.hub_events(&world, event);
        for member in 0..MEMBERS {
            model.member_events(member, &world, event);
        }
        for index in (0..world.records.len()).filter(|index| world.records[*index].is_open()) {
            model.copy_events(index, &world, event);
        }
        if is_final {
            match world.violation.or_else(|| model.final_violation(&world)) {
                Some(found) if goal.is_none_or(|goal| goal == found) => return Some((found, from)),
                _ => final_states.push(from),
            }
        }
    }
    // An entry that keeps returning to the hub is a cycle, so a stuck state may still have events.
    let mut can_finish = vec![false; edges.len()];
    while let Some(state) = final_states.pop() {
        if !std::mem::replace(&mut can_finish[state], true) {
            final_states.extend(edges[state].iter().map(|(from, ..)| from));
        }
    }
    can_finish.iter().position(|can_finish| !can_finish).map(|state| (Violation::Stuck, state))
}
