//! Tests of connections with many handles: their limits, the warning at a limit, and DISPLAY.

use mq_wire::*;

use super::harness::*;
use crate::*;

/// Opens the queue ORDERS of `count` devices, as an application that keeps a producer for each does.
fn open_devices(qm: &mut Qm, conn: ConnId, count: usize) -> Result<(), Reason> {
    let gateway = qm.qm.settings.gateway.to_string();
    (0..count).try_for_each(|device| {
        qm.try_open(conn, &gateway, &format!("ORDERS%DEV{device:05}"), OpenOptions::OUTPUT).map(drop)
    })
}

#[test]
fn new_queue_manager_allows_handle_per_device() {
    let mut qm = Qm::new().restart();
    let conn = qm.connect();
    assert_eq!(open_devices(&mut qm, conn, 16_000), Ok(()));
    qm.close_socket(conn);
    assert_eq!(qm.qm.open_handles, 0);
}

#[test]
fn maxhands_refusal_is_logged_once_a_minute() {
    let mut qm = Qm::new();
    qm.script("ALTER QMGR MAXHANDS(2)");
    let conn = qm.connect();
    for (wait_ms, warnings) in [(0, 1), (59_000, 1), (1_000, 2)] {
        qm.advance(wait_ms);
        assert_eq!(open_devices(&mut qm, conn, 3), Err(Reason::HANDLE_NOT_AVAILABLE));
        assert_eq!(qm.warnings.len(), warnings);
    }
    for part in ["2017", "has 2 open handles", "spring.jms.cache.producers=false", "ALTER QMGR MAXHANDS"] {
        assert!(qm.warnings[0].contains(part), "{}", qm.warnings[0]);
    }
}

#[test]
fn total_limit_spares_connections_with_few_handles() {
    let mut qm = Qm::new();
    // Pretend that other connections hold almost all handles.
    qm.qm.open_handles = 1_000_000 - 300;
    let [first, second] = [(); 2].map(|()| qm.connect());
    for (conn, allowed) in [(first, 300), (second, 256)] {
        assert_eq!(open_devices(&mut qm, conn, allowed), Ok(()));
        assert_eq!(open_devices(&mut qm, conn, 1), Err(Reason::HANDLE_NOT_AVAILABLE));
    }
    assert!(qm.warnings[0].contains("all connections together"), "{:?}", qm.warnings);
    qm.close_socket(first);
    assert_eq!(open_devices(&mut qm, second, 44), Ok(()));
}

#[test]
fn handles_are_displayed_in_steps() {
    let mut qm = Qm::new();
    for count in [9, 0, 13] {
        let conn = qm.connect();
        open_devices(&mut qm, conn, count).unwrap();
    }
    for text in ["DISPLAY QSTATUS(*) TYPE(HANDLE)", "DISPLAY CONN(*) TYPE(HANDLE)"] {
        let Ok(mqsc::Command::Display(display)) = mqsc::read_command(text) else { panic!("{text}") };
        let (mut steps, mut next) = (Vec::new(), Some(None));
        while let Some(from) = next {
            let (objects, cursor) = qm.run_step(|qm, now, _, _| qm.display(now, &display, from));
            steps.push(objects.len());
            next = cursor.map(|cursor| Some(cursor.to_string().parse().unwrap()));
        }
        assert_eq!(steps, [4, 4, 4, 4, 4, 2], "{text}");
    }
}
