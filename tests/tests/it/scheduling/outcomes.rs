//! Checks the record, summary and trace of a scheduled message that never enters a queue.

use integration_tests::mq::persistent;
use mq_wire::Mqmd;

use super::*;
use crate::discarding::put_described;

fn expiring(seconds: i32) -> Mqmd {
    Mqmd { expiry: 10 * seconds, ..persistent() }
}

#[test]
fn trace_shows_how_a_scheduled_message_has_ended() {
    let gateway = start(&[LISTED]);
    succeeds(&gateway, "devices add SHOP1", "");
    let [cancelled, returned] =
        ["1", "2"].map(|text| put(&gateway, "Q%SHOP1", text, &at(now_ms() + 3_600_000)));
    gateway.wait_until_transferred();
    succeeds(
        &gateway,
        &format!("deliveries cancel {cancelled} && gw devices remove SHOP1 --mode return --yes"),
        "",
    );
    wait_for_output(&gateway, &format!("trace {cancelled} --json"), r#""cancelled""#);
    wait_for_output(&gateway, &format!("trace {returned} --json"), r#""dead_lettered""#);
}

#[suite::long]
#[test]
fn copy_that_expires_behind_a_due_message_counts_as_expired() {
    let gateway = start_with_stalled_shop();
    let id = put_described(&gateway, "/all", expiring(5), &[]);
    wait_for_output(&gateway, "devices show SHOP1", "2 messages are scheduled");
    wait::pause(Duration::from_secs(5));
    succeeds(&gateway, "devices enable SHOP1", "");
    wait_for_output(&gateway, &format!("deliveries show {id} --state expired"), "SHOP1");
}

#[suite::long]
#[test]
fn message_that_expires_during_an_outage_counts_as_expired() {
    let mut single = start(&[LISTED]);
    let mut shards = Shards::start(GATEWAY, Layout { config: LISTED, ..Layout::default() });
    put(&shards[0], "Q%SHOP2", "first", "");
    shards[0].wait_until_transferred();
    for gateway in [&mut single, &mut shards[0]] {
        succeeds(gateway, "devices add SHOP1", "");
        let due_ms = (now_ms() + 5_000).to_string();
        for to in ["SHOP1", "/all"] {
            put_described(gateway, to, expiring(6), &[("mqe_not_before", &due_ms), ("mqe_summary", "true")]);
        }
        gateway.wait_until_transferred();
        // The status can be ahead of the disk, and a message that expires on the transmission queue gets no summary.
        succeeds(gateway, "devices pause SHOP1", "");
        gateway.kill();
    }
    wait::pause(Duration::from_secs(6));
    single.restart();
    shards.restart(0);

    for summary in [&single, &shards[0]].into_iter().flat_map(|gateway| crate::delivery::replies(gateway, 2))
    {
        assert!(summary["copies"] != 0 && summary["copies"] == summary["counts"]["expired"], "{summary}");
    }
}

#[test]
fn purged_held_copy_is_not_a_failure_in_its_wave() {
    let gateway = start_with_stalled_shop();
    let id = put(&gateway, "Q%/all", "wave", "--property mqe_waves=100%");
    wait_for_output(&gateway, "devices show SHOP1", "2 messages are scheduled");
    succeeds(&gateway, "devices purge SHOP1 --yes", "");
    let report = crate::delivery::report(&gateway, &id);
    assert_eq!([&report["counts"]["discarded"], &report["waves"][0]["failed"]], [1, 0], "{report}");
}
