//! Tests that a remote queue manager, a channel partner or another gateway observes only state that is
//! durable locally.

use mq_wire::ReportOptions;

use super::*;
use crate::core::SourceCommand;
use crate::schema::SourceAct;
use crate::service::tests::remote::{add_source, depth, queue_manager, wait_until_running};

fn source_operation(act: SourceAct, new_queue_manager: bool) -> Operation {
    Operation::Source { name: Some("hq".to_owned()), act, new_queue_manager, outbox: None }
}

/// Counts the source tasks that are of one of these kinds and in this state.
async fn count_in_state(gateway: &TestService, kinds: &[&str], state: &str) -> usize {
    let sources = gateway.status().await.sources;
    sources.iter().filter(|source| kinds.contains(&&*source.kind) && source.state == state).count()
}

#[tokio::test]
async fn source_connects_only_after_state_is_synced() {
    const BOTH: &[&str] = &["remote", "outbox"];
    let hq = queue_manager().await;
    let gateway = TestService::start_with(|config, folder| {
        add_source(&hq)(config, folder);
        config.sources[0].start = false;
    })
    .await;
    let (admin, core) = (&gateway.service.backend, &gateway.service.core);
    let start = async |kinds| {
        admin.operate(source_operation(SourceAct::Start, false)).await.unwrap();
        poll_until(async || count_in_state(&gateway, kinds, "RUNNING").await > 0).await;
    };
    let stop = async || {
        wait_until_running(&gateway).await;
        admin.operate(source_operation(SourceAct::Stop, false)).await.unwrap();
        poll_until(async || count_in_state(&gateway, BOTH, "STOPPED").await == 2).await;
    };
    assert_waits_for_sync(&gateway, "the first connection", start(BOTH)).await;

    stop().await;
    assert_waits_for_sync(&gateway, "a later connection", async {
        let source = || "hq".to_owned();
        let state = core
            .call(Lane::Control, |responder| {
                Command::Source(SourceCommand::RemoteState { source: source(), responder })
            })
            .await
            .unwrap();
        let (q_mgr_id, number) = (state.q_mgr_id, state.committed);
        core.call(Lane::Control, |responder| {
            Command::Source(SourceCommand::RemoteBegin { source: source(), q_mgr_id, number, responder })
        })
        .await
        .unwrap();
        start(&["remote"]).await;
    })
    .await;

    stop().await;
    assert_waits_for_sync(&gateway, "a reset", admin.operate(source_operation(SourceAct::Stop, true)))
        .await
        .unwrap();
    gateway.shut_down().await;
    hq.shut_down().await;
}

#[tokio::test]
async fn outbox_puts_only_durable_entries() {
    let hq = queue_manager().await;
    let gateway = TestService::start_with(add_source(&hq)).await;
    wait_until_running(&gateway).await;
    let device = open_device(&gateway).await;
    let state = |on_disk: Recovered| on_disk.keyed.into_iter().find(|(key, _)| key.starts_with(b"oT"));
    poll_until(async || !gateway.disk.has_pending()).await;
    let before = state(gateway.disk.recovered());
    let on_disk = disk_state_after(&gateway, async {
        start_put(&device).await;
        poll_until(async || depth(&hq, "DEV.QUEUE.1").await > 0).await;
    });
    assert_ne!(state(on_disk.await), before, "the batch was put before it was recorded");
    drop(device);
    gateway.shut_down().await;
    hq.shut_down().await;
}

#[tokio::test]
async fn paused_outbox_sends_no_duplicates_after_recovery() {
    let hq = queue_manager().await;
    let gateway = TestService::start_with(add_source(&hq)).await;
    wait_until_running(&gateway).await;
    let (admin, device) = (&gateway.service.backend, open_device(&gateway).await);
    disk_state_after(&gateway, async {
        start_put(&device).await;
        poll_until(async || depth(&hq, "DEV.QUEUE.1").await > 0).await;
    })
    .await;
    // The remote commit has completed. Now lose the local record of it.
    gateway.disk.set_sync_paused(true);
    admin.operate(source_operation(SourceAct::Pause, false)).await.unwrap();
    poll_until(async || {
        admin.sources.reports().iter().any(|task| task.kind == "outbox" && task.state == "PAUSED")
    })
    .await;
    gateway.disk.fail_next();
    gateway.disk.set_sync_paused(false);
    let waiting = async || gateway.status().await.sources.iter().map(|task| task.waiting).sum::<u64>();
    wait_until(async || waiting().await == 1).await;

    admin.operate(source_operation(SourceAct::Start, false)).await.unwrap();
    wait_until(async || waiting().await == 0).await;
    assert_eq!(depth(&hq, "DEV.QUEUE.1").await, 1);
    drop(device);
    gateway.shut_down().await;
    hq.shut_down().await;
}

#[tokio::test]
async fn dropped_report_is_counted_before_commit() {
    let hq = queue_manager().await;
    mqsc(&hq, "ALTER QLOCAL(DEV.DEAD.LETTER.QUEUE) MAXMSGL(0)").await;
    let gateway = TestService::start_with(add_source(&hq)).await;
    wait_until_running(&gateway).await;
    let mut connection = Connection::connect(&hq.mq()).await.unwrap();
    let on_disk = disk_state_after(&gateway, async {
        let (od, md, pmo) = put_args("ORDERS%DEV1", "GATE1", PutOptions::NO_SYNCPOINT);
        let md = Mqmd { report: ReportOptions::COA, reply_to_q: QName::new("UNKNOWN").unwrap(), ..md };
        connection.put1(od, md, pmo, Bytes::new()).await.unwrap();
        poll_until(async || gateway.status().await.area.messages > 0).await;
    });
    assert!(on_disk.await.keyed.iter().any(|(key, _)| key == b"gR"));
    drop(connection);
    gateway.shut_down().await;
    hq.shut_down().await;
}

#[tokio::test]
async fn sender_channel_confirms_and_resolves_durably() {
    let (sender, hq) = (TestService::start().await, queue_manager().await);
    let (_, port) = hq.service.backend.listeners.mq.rsplit_once(':').unwrap();
    mqsc(&hq, "DEFINE CHANNEL(LINK) CHLTYPE(RCVR)").await;
    mqsc(&sender, "DEFINE QLOCAL(HQ) USAGE(XMITQ)").await;
    mqsc(&sender, &format!("DEFINE CHANNEL(LINK) CHLTYPE(SDR) XMITQ(HQ) CONNAME('127.0.0.1({port})')")).await;
    mqsc(&sender, "START CHANNEL(LINK)").await;
    let wait_for_status = async |text| {
        wait_until(async || mqsc(&sender, "DISPLAY CHSTATUS(LINK) ALL").await.contains(text)).await;
    };
    wait_for_status(" STATUS(RUNNING)").await;

    let is_ours = |id| hq.disk.synced_body(id).is_some_and(|body| body.starts_with(b"DEV.QUEUE.1"));
    let has_arrived = async || hq.disk.messages().iter().any(|message| is_ours(message.id));
    let committed = assert_waits_for_sync(&sender, "a batch", poll_until(has_arrived));
    tokio::join!(biased; committed, put_when_syncs_suspended(&sender, "DEV.QUEUE.1", "HQ"));
    wait_until(async || depth(&sender, "HQ").await == 0).await;

    hq.disk.set_sync_paused(true);
    put(&sender, "DEV.QUEUE.1", "HQ", &mut 0).await;
    wait_for_status("INDOUBT(YES)").await;
    mqsc(&sender, "STOP CHANNEL(LINK) MODE(FORCE)").await;
    wait_for_status(" STATUS(STOPPED)").await;
    hq.disk.set_sync_paused(false);
    let resolve =
        Operation::ResolveChannel { channel: "LINK".to_owned(), commit: None, force: false, dry_run: false };
    assert_waits_for_sync(&sender, "a resolution", sender.service.backend.operate(resolve)).await.unwrap();
    sender.shut_down().await;
    hq.shut_down().await;
}

#[tokio::test]
async fn device_move_waits_for_both_disks() {
    let addresses = [reserve_address(), reserve_address()];
    let start = async |own: usize| {
        TestService::start_with(|config, folder| {
            let (secret, other) = (folder.join("secret"), 1 - own);
            std::fs::write(&secret, "s".repeat(32)).unwrap();
            let peer = format!(
                "[[peer]]\nname = 'GATE{other}'\naddress = '{}'\nsecret_file = {secret:?}",
                addresses[other].0
            );
            config.peers =
                Config::parse(Path::new("peer.toml"), &format!("[gateway]\nname = 'GATE{own}'\n{peer}"))
                    .0
                    .peers;
            (config.gateway.name, config.devices.listen) =
                (format!("GATE{own}").parse().unwrap(), addresses[own].0);
        })
        .await
    };
    let (old, new) = (start(0).await, start(1).await);
    let (old_admin, new_admin) = (&old.service.backend, &new.service.backend);
    for device in ["DEV1", "DEV2"] {
        old_admin.operate(Operation::AddDevice { device: device.to_owned() }).await.unwrap();
    }
    // Send the operation directly to the core, because the admin API would itself wait for the disk.
    let start_move = async |device: &str| {
        let operation = Operation::MoveDevice {
            device: device.to_owned(),
            to: crate::schema::MoveTarget::Peer("GATE1".to_owned()),
        };
        api::operations::apply(old_admin, operation).await.unwrap();
    };
    let state = async |device| Some(old_admin.device(device).await.ok()?.device.moving?.state);
    disk_state_after(&new, async {
        start_move("DEV1").await;
        poll_until(async || state("DEV1").await.as_deref() == Some("moved")).await;
        assert!(!new.disk.has_pending(), "the new gateway responded before its sync");
    })
    .await;
    // Suspend the new gateway's syncs, so that its response cannot cause further writes.
    new.disk.set_sync_paused(true);
    disk_state_after(&old, async {
        start_move("DEV2").await;
        poll_until(async || new_admin.device("DEV2").await.is_ok()).await;
        assert!(!old.disk.has_pending(), "the old gateway sent its request before its sync");
    })
    .await;
    new.disk.set_sync_paused(false);
    old.shut_down().await;
    new.shut_down().await;
}
