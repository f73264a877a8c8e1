//! Tests that `explain-trigger` finds each misconfiguration, and that its advice fixes it.

use super::*;

/// Applies the MQSC command `misconfiguration` and checks that a put does not trigger. The explanation must
/// name `condition` and advise `repair`, which must restore triggering.
fn check(misconfiguration: &str, condition: Condition, repair: &str) {
    let mut world = fixture("TRIGTYPE(EVERY)");
    let put = |world: &mut Fixture| {
        world.qm.put1(world.app, "", "Q", PutOptions::empty(), persistent()).unwrap();
    };
    world.mqsc(misconfiguration);
    put(&mut world);
    assert_eq!(world.take_trigger_count(), 0, "{misconfiguration}");
    let now = world.qm.now;
    let explained = world.qm.qm.explain_trigger(now, QName::new("Q").unwrap()).unwrap();
    assert_eq!(explained.unmet, Some(condition), "{misconfiguration}");
    let found = explained.conditions.iter().find(|found| !found.holds).unwrap();
    assert_eq!(found.condition, condition, "{misconfiguration}: {found:?}");
    assert!(found.advice.contains(repair), "{misconfiguration}: {found:?}");
    world.mqsc(repair);
    put(&mut world);
    assert!(world.take_trigger_count() > 0, "{repair} did not restore triggering");
}

#[test]
fn finds_each_misconfiguration_and_advises_fix() {
    check("ALTER QLOCAL(Q) NOTRIGGER", Condition::TriggerOn, "ALTER QLOCAL(Q) TRIGGER");
    check("ALTER QLOCAL(Q) TRIGTYPE(NONE)", Condition::TriggerType, "ALTER QLOCAL(Q) TRIGTYPE(FIRST)");
    check("ALTER QLOCAL(Q) TRIGMPRI(9)", Condition::Priority, "ALTER QLOCAL(Q) TRIGMPRI(0)");
    check("ALTER QLOCAL(Q) PROCESS(PP)", Condition::Process, "DEFINE PROCESS(PP)");
    check("ALTER QLOCAL(Q) PROCESS(' ') TRIGDATA('P')", Condition::Process, "ALTER QLOCAL(Q) PROCESS(P)");
    check("DELETE PROCESS(P)", Condition::Process, "DEFINE PROCESS(P)");
    check("ALTER QLOCAL(INIT) GET(DISABLED)", Condition::InitiationQueue, "ALTER QLOCAL(INIT) GET(ENABLED)");
    check("ALTER QLOCAL(INIT) PUT(DISABLED)", Condition::InitiationQueue, "ALTER QLOCAL(INIT) PUT(ENABLED)");
    check(
        "ALTER QLOCAL(Q) USAGE(XMITQ) GET(DISABLED) FORCE",
        Condition::GetEnabled,
        "ALTER QLOCAL(Q) GET(ENABLED)",
    );
    check("ALTER QLOCAL(Q) MSGDLVSQ(FIFO) TRIGMPRI(1)", Condition::Priority, "ALTER QLOCAL(Q) TRIGMPRI(0)");
}

#[test]
fn explains_conditions_that_depend_on_runtime_state() {
    let mut world = fixture("TRIGTYPE(FIRST)");
    let explain = |world: &mut Fixture, name: &str| {
        let now = world.qm.now;
        world.qm.qm.explain_trigger(now, QName::new(name).unwrap())
    };
    assert_eq!(explain(&mut world, "Q").unwrap().unmet, None);
    world.put(0);
    world.put(0);
    let explained = explain(&mut world, "Q").unwrap();
    assert_eq!((explained.unmet, explained.depth), (Some(Condition::Count), 2));
    let past: Vec<_> = explained.past.iter().map(|past| (past.times, past.cause, past.outcome)).collect();
    let expected = [
        (1, TriggerCause::Put, TriggerOutcome::Triggered),
        (1, TriggerCause::Put, TriggerOutcome::Unmet(Condition::Count)),
    ];
    assert_eq!(past, expected);
    let (server, _) = world.open_server();
    assert_eq!(explain(&mut world, "Q").unwrap().unmet, Some(Condition::NotOpen));
    world.qm.close_socket(server);
    world.qm.close_socket(world.monitor);
    assert_eq!(explain(&mut world, "Q").unwrap().unmet, Some(Condition::Count));
    let monitor = explain(&mut world, "Q").unwrap().conditions.remove(7);
    assert!(!monitor.holds && monitor.advice.contains("runmqtrm -m QM1 -q INIT"), "{monitor:?}");
    world.mqsc("DEFINE QALIAS(OTHER.NAME) TARGET(Q)");
    assert_eq!(explain(&mut world, "OTHER.NAME").unwrap().queue.to_string(), "Q");
    assert_eq!(explain(&mut world, "NOT.DEFINED").unwrap_err(), Reason::UNKNOWN_OBJECT_NAME);
}

#[test]
fn trigger_history_is_bounded() {
    let mut world = fixture("TRIGTYPE(EVERY)");
    for round in 0..40 {
        world.mqsc(if round % 2 == 0 {
            "ALTER QLOCAL(Q) TRIGMPRI(5)"
        } else {
            "ALTER QLOCAL(Q) TRIGMPRI(0)"
        });
        world.put(0);
    }
    let now = world.qm.now;
    let explained = world.qm.qm.explain_trigger(now, QName::new("Q").unwrap()).unwrap();
    assert_eq!(explained.past.len(), 10);
}
