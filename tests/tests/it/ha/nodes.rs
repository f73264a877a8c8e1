//! Failures of gateway nodes while the database is healthy.

use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::sync::Arc;

use integration_tests::ha::Role;
use integration_tests::{process, remote, tools};
use store::mirror::Replica;

use super::*;
use crate::exits::set_aside::{repeat_closed_put, set_aside_closed_put};

#[suite::postgres]
#[test]
fn acknowledged_puts_survive_node_loss() {
    let crash_points = [
        ("INSERT ON extent", "true", 10),
        ("INSERT ON file_name", "NEW.path LIKE 'journal/%'", 400_000),
        ("UPDATE ON file_name", "NEW.path = 'checkpoint'", 400_000),
        ("UPDATE ON file_end", "NEW.length > 2000000", 3_000_000),
    ];
    let cluster = Cluster::start(0);
    let mut nodes = start(&cluster, 2, SMALL_SEGMENTS);
    for (number, (event, condition, bytes)) in crash_points.into_iter().enumerate() {
        for commits in
            [false, true].into_iter().filter(|commits| tools::is_full_run() || *commits == (number % 2 == 0))
        {
            let active = nodes.active();

            put(&nodes[active], "first");
            let breakpoint = Breakpoint::install(&cluster, event, condition);
            // Put and get messages continuously, so that the store starts new segments and takes checkpoints.
            let (mut churn, filler) = (app(&nodes[active]), padded("", bytes));
            let churn = std::thread::spawn(move || {
                let Ok(queue) = churn.open("DEV.QUEUE.2", "", mq_wire::OpenOptions::INPUT_SHARED) else {
                    return;
                };
                while churn.put_one("DEV.QUEUE.2", "", filler.clone()).is_ok()
                    && churn.get(queue, mq_wire::GetOptions::NO_SYNCPOINT, Duration::ZERO).is_ok()
                {
                }
            });
            wait::until("the step is blocked", TIMEOUT, || breakpoint.is_reached().then_some(()));
            nodes[active].destroy();
            breakpoint.finish(commits);
            churn.join().unwrap();
            nodes[active].start();
            let next = nodes.active();
            remove_breakpoint(&cluster);
            put(&nodes[next], "second");
            assert_eq!(drain(&nodes[next]), ["first", "second"], "{condition}, commits: {commits}");
        }
    }
    let active = nodes.active();
    assert_clean(&mut nodes[active]);
}

#[suite::postgres]
#[test]
fn next_standby_takes_over_after_failed_takeover() {
    let cluster = Cluster::start(0);
    let mut nodes = start(&cluster, 4, "");
    put(&nodes[0], "kept");
    let breakpoint = Breakpoint::install(&cluster, "INSERT ON file_name", "NEW.id >> 32 > 1");
    nodes[0].destroy();
    wait::until("the winner's first step is blocked", TIMEOUT, || breakpoint.is_reached().then_some(()));
    let winner = cluster.sql(0, "SELECT node FROM mqe_gate1.head");
    nodes.0.iter_mut().find(|node| node.name() == winner).unwrap().destroy();
    // The killed node's PostgreSQL backend still locks the `head` row, so the next standby has to terminate
    // it.
    let active = nodes.active();
    assert_eq!(drain(&nodes[active]), ["kept"]);
    let roles: Vec<Role> = nodes.0.iter_mut().map(Node::role).filter(|role| *role != Role::Down).collect();
    assert!(roles.len() == 2 && roles.contains(&Role::Standby), "{roles:?}");
}

#[suite::tools]
#[test]
fn lease_is_safe_under_clock_faults() {
    let cluster = Cluster::start(0);
    let faketime = tools::program("faketime");
    let library =
        Command::new(faketime).args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"]).output().unwrap().stdout;
    let shell = format!(
        "echo +0 > offset\nexport LD_PRELOAD='{}' FAKETIME_TIMESTAMP_FILE=$PWD/offset FAKETIME_NO_CACHE=1 \
         FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_FORCE_MONOTONIC_FIX=0",
        String::from_utf8(library).unwrap().trim()
    );
    let jumping = Node::new(Service::prepare(GATEWAY).with_shell_setup(&shell), &cluster, "b", LONG_LEASE);
    let mut nodes = Nodes::start_all([node(&cluster, "a", LONG_LEASE), jumping]);
    std::fs::write(nodes[1].folder().join("next"), "+400d\n").unwrap();
    std::fs::rename(nodes[1].folder().join("next"), nodes[1].folder().join("offset")).unwrap();
    put(&nodes[0], "before");
    wait_until_caught_up(&cluster, &nodes[1]);
    assert_eq!(ha_report(&nodes[1])["epoch"], 1);
    nodes[1].stop().assert_success();

    // A lease that is shorter than the active node's heartbeat interval simulates a clock that runs fast.
    let (mut short_lease, mut old) = (node(&cluster, "c", "[ha]\nlease_ms = 3000"), app(&nodes[0]));
    short_lease.start();
    short_lease.wait_until(Role::Active);
    assert!(old.put_one(QUEUE, "", "fenced").is_err());
    nodes[0].wait_until(Role::Standby);
    assert_eq!(drain(&short_lease), ["before"]);
}

#[suite::postgres]
#[test]
fn diverged_files_are_repaired_from_database() {
    let cluster = Cluster::start(0);
    let mut nodes = start(&cluster, 2, "");
    put(&nodes[0], "acknowledged");
    wait_until_caught_up(&cluster, &nodes[1]);
    let segment = std::fs::OpenOptions::new().write(true).open(nodes[1].data().join("journal/00000001.seg"));
    segment.unwrap().write_all_at(b"damage", 200).unwrap();
    let breakpoint =
        Breakpoint::install(&cluster, "INSERT ON extent", "position('only local' IN NEW.bytes) > 0");
    let pending = begin_put(&nodes[0], "only local");
    wait::until("the step is blocked", TIMEOUT, || breakpoint.is_reached().then_some(()));
    nodes[0].kill();
    breakpoint.finish(false);
    assert!(!pending.join().unwrap());
    nodes[1].wait_until(Role::Active);
    nodes[1].wait_until_logged("differs from the database");
    put(&nodes[1], "later");
    nodes[0].start();
    nodes[0].wait_until(Role::Standby);
    assert_clean(&mut nodes[1]);
    nodes[0].wait_until(Role::Active);
    assert_eq!(drain(&nodes[0]), ["acknowledged", "later"]);
    assert_clean(&mut nodes[0]);
}

#[suite::postgres]
#[test]
fn node_refetches_lost_data_directory() {
    let cluster = Cluster::start(0);
    let mut nodes = start(&cluster, 2, "");
    put(&nodes[0], "kept");
    std::fs::rename(nodes[0].data(), nodes[0].folder().join("gone")).unwrap();
    nodes[1].wait_until(Role::Active);
    nodes[0].wait_until(Role::Standby);
    nodes[1].stop().assert_success();
    nodes[0].wait_until(Role::Active);
    assert_eq!(drain(&nodes[0]), ["kept"]);
}

#[suite::postgres]
#[test]
fn file_deleted_during_fetch_is_dropped() {
    let cluster = Cluster::start(0);
    let nodes = start(&cluster, 1, SMALL_SEGMENTS);
    (0..3).for_each(|_| put(&nodes[0], &padded("large", 2_000_000)));
    let directory = process::folder();
    let mut replica = Replica::open(directory.path(), Arc::new(database(&cluster, "mqe_gate1"))).unwrap();
    let mut is_trimmed = false;
    let mut trim = |_| {
        if !std::mem::replace(&mut is_trimmed, true) {
            assert_eq!(drain(&nodes[0]).len(), 3);
            // A backup takes a checkpoint, after which the bodies are removed.
            run_tool(&nodes[0], &["store", "backup", nodes[0].folder().join("backup").to_str().unwrap()]);
            cluster.wait_until_sql(0, "SELECT count(*) FROM mqe_gate1.file WHERE path LIKE 'bodies/%'", "0");
            cluster.wait_until_sql(0, "SELECT sum(length(bytes)) < 1000000 FROM mqe_gate1.extent", "t");
        }
        ControlFlow::Continue(())
    };
    assert!(!replica.follow(&mut trim).unwrap().1);
    wait::until("a complete pass", TIMEOUT, || replica.follow(&mut trim).unwrap().1.then_some(()));
    drop(replica);
    assert_eq!(std::fs::read_dir(directory.path().join("bodies")).unwrap().count(), 0);
    assert!(!store::tools::check(directory.path()).unwrap().is_damaged());
}

#[suite::postgres]
#[test]
fn reconnected_source_waits_for_lease_renewal() {
    let cluster = Cluster::start(0);
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let connect = hq.server("DEV.ADMIN.SVRCONN");
    let config = format!("[ha]\nlease_ms = 600000\n[[source]]\nname = 'hq'\nconnect = '{connect}'");
    let nodes = start(&cluster, 1, &config);
    // The second connection has nothing to record in the store, so only the lease check can delay it.
    nodes[0].wait_until_source("remote", "RUNNING");
    hq.stop().assert_success();
    let breakpoint = Breakpoint::install(&cluster, "UPDATE ON history", "true");
    hq.restart();
    let readers = || hq.mqsc("DISPLAY QLOCAL(GATE1) IPPROCS");
    wait::until("a connection that waits for a step", TIMEOUT, || {
        assert!(readers().contains("IPPROCS(0)"));
        (nodes[0].source("remote")["state"] == "STARTING" && breakpoint.is_reached()).then_some(())
    });
    assert!(readers().contains("IPPROCS(0)"));
    breakpoint.finish(true);
    nodes[0].wait_until_source("remote", "RUNNING");
    assert!(readers().contains("IPPROCS(1)"));
}

#[suite::postgres]
#[test]
fn takeover_remembers_a_put_that_was_set_aside() {
    let cluster = Cluster::start(0);
    let mut nodes = start(&cluster, 2, "");
    let active = nodes.active();
    set_aside_closed_put(&nodes[active]);
    nodes[active].destroy();
    let active = nodes.active();
    repeat_closed_put(&nodes[active]);
}
