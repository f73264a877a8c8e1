//! Tests of the incoming memory budget, using paused time.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const MIB: usize = 1 << 20;

fn budget(mebibytes: u64) -> IncomingBudget {
    IncomingBudget::new(mebibytes << 20, Duration::from_secs(30), std::env::temp_dir())
}

/// Starts an upload that has received some bytes, and returns it with whether it may read more.
fn begin_upload(
    budget: &IncomingBudget,
    sender: SenderKind,
    received: usize,
    expected: usize,
) -> (Upload, bool) {
    let mut upload = budget.upload(sender);
    let may_read = upload.may_read(PartialMessage { received, expected }, true);
    (upload, may_read)
}

/// Returns the upload's result, and the simulated seconds that it took.
async fn outcome(upload: &mut Upload) -> (Result<(), UploadError>, u64) {
    let start = tokio::time::Instant::now();
    (upload.watch().await, start.elapsed().as_secs())
}

#[test]
fn idle_uploads_charge_only_received_bytes() {
    let budget = budget(8);
    let silent: Vec<_> = (0..1_000).map(|_| begin_upload(&budget, SenderKind::Device, 2, 4 * MIB)).collect();
    assert!(begin_upload(&budget, SenderKind::Device, 4 * MIB - 1, 4 * MIB).1);
    assert_eq!(budget.report().bytes, 2_000);
    drop(silent);
    assert_eq!(budget.report().bytes, 0);
}

#[test]
fn interleaved_uploads_finish_within_budget() {
    for seed in 0..200 {
        let (budget, mut random) = (budget(32), StdRng::seed_from_u64(seed));
        // Some seeds include messages that are longer than the whole budget.
        let longest = if seed % 4 == 0 { 50 * MIB } else { 24 * MIB };
        let mut uploads: Vec<_> = (0..20)
            .map(|_| PartialMessage { received: 1, expected: random.random_range(MIB..longest) })
            .map(|partial| (budget.upload(SenderKind::Server), partial))
            .collect();
        while !uploads.is_empty() {
            uploads.rotate_left(1);
            let mut has_moved = false;
            uploads.retain_mut(|(upload, partial)| {
                if upload.may_read(*partial, true) {
                    partial.received += random.random_range(1..MIB);
                    has_moved = true;
                }
                assert!(budget.report().bytes as usize <= (32 * MIB).max(longest + 4 * MIB), "seed {seed}");
                partial.received < partial.expected
            });
            assert!(has_moved, "seed {seed}: all uploads are blocked");
        }
        assert_eq!((budget.report().bytes, budget.report().waiting), (0, 0));
    }
}

#[test]
fn long_messages_leave_memory_for_shorter_ones() {
    let budget = budget(256);
    let long: Vec<_> =
        (0..9).map(|_| begin_upload(&budget, SenderKind::Server, 44 * MIB, 44 * MIB + 1)).collect();
    assert_eq!(long.iter().filter(|(_, may_read)| *may_read).count(), 3);
    assert!(begin_upload(&budget, SenderKind::Device, 4 * MIB - 1, 4 * MIB).1);
    let _rest = budget.reserve(124 * MIB);
    assert!(!begin_upload(&budget, SenderKind::Device, 1, MIB).1);
    assert!(begin_upload(&budget, SenderKind::Device, 1, SHORT_BYTES_MAX).1);
}

#[tokio::test(start_paused = true)]
async fn complete_message_is_charged_until_stored() {
    let budget = budget(8);
    let charge = begin_upload(&budget, SenderKind::Device, 3 * MIB, 5 * MIB).0.complete(5 * MIB);
    assert_eq!(budget.report().bytes, 5 << 20);
    for (sender, seconds) in [(SenderKind::Device, 5), (SenderKind::Server, 45)] {
        let (mut upload, _) = begin_upload(&budget, sender, 1, 4 * MIB);
        assert_eq!(outcome(&mut upload).await, (Err(UploadError::NoMemory), seconds));
    }
    let (mut upload, _) = begin_upload(&budget, SenderKind::Device, 1, 4 * MIB);
    let (granted, ()) = tokio::join!(biased; outcome(&mut upload), async { drop(charge) });
    assert_eq!(granted, (Ok(()), 0));
    assert_eq!((budget.report().refused, budget.report().waiting), (2, 0));
}

#[tokio::test(start_paused = true)]
async fn stalled_upload_aborts_sooner_under_contention() {
    let budget = budget(8);
    let stalled = || begin_upload(&budget, SenderKind::Device, 4 * MIB, 5 * MIB).0;
    assert_eq!(outcome(&mut stalled()).await, (Err(UploadError::Stalled(30)), 30));
    let (mut holder, _waiting) = (stalled(), stalled());
    assert_eq!(outcome(&mut holder).await, (Err(UploadError::Stalled(3)), 3));
    assert_eq!(budget.report().stalled, 2);
}

#[tokio::test(start_paused = true)]
async fn upload_below_minimum_rate_is_aborted() {
    for (bytes_per_second, expected) in [(50, Ok(())), (1, Err(UploadError::Stalled(30)))] {
        let mut upload = budget(8).upload(SenderKind::Device);
        let send = async {
            for second in 1..300 {
                let partial = PartialMessage { received: second * bytes_per_second, expected: MIB };
                let arrival = tokio::time::timeout(Duration::from_secs(1), std::future::pending::<()>());
                upload
                    .read(partial, async {
                        arrival.await.ok();
                    })
                    .await?;
            }
            Ok(())
        };
        assert_eq!(send.await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn joined_message_takes_its_turn_ahead_of_waiting_uploads() {
    let budget = budget(8);
    let started = tokio::time::Instant::now();
    let loaded = budget.reserve(4 * MIB);
    let upload = async {
        clock::sleep_until(Some(clock::instant() + Duration::from_secs(3))).await;
        drop(loaded);
        assert!(!begin_upload(&budget, SenderKind::Server, 4 * MIB, 4 * MIB).1);
    };
    let (_first, ()) = tokio::join!(budget.reserve_for_joining(4 * MIB), upload);
    assert_eq!(started.elapsed().as_secs(), 3);

    // Memory that is never released must not stop the source.
    let _second = budget.reserve_for_joining(4 * MIB).await;
    assert_eq!(started.elapsed().as_secs(), 13);
}
