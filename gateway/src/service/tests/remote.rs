//! Tests of a gateway with a remote source. The gateway's store has injected failures, and the remote queue
//! manager's does not. Wherever a failure restarts the core, each message must be delivered exactly once in
//! both directions (exactly-once.md#device-to-mq).

use super::*;

const DEFINITIONS: &str = "DEFINE QLOCAL(GATE1) USAGE(XMITQ)\nDEFINE QLOCAL(MQE.SYNCQ) DEFPSIST(YES)\n";
const TEXTS: [&str; 3] = ["one", "two", "three"];

/// Starts the remote queue manager that the applications use.
pub(super) async fn queue_manager() -> TestService {
    TestService::start_with(|config, folder| {
        config.queue_manager.name = QMgrName::new("HQ").unwrap();
        config.gateway.name = QMgrName::new("GATEHQ").unwrap();
        let script = folder.join("definitions.mqsc");
        std::fs::write(&script, DEFINITIONS).unwrap();
        config.queue_manager.mqsc = vec![script];
    })
    .await
}

/// Returns a function that adds `hq` to a configuration as a remote source.
pub(super) fn add_source(hq: &TestService) -> impl FnOnce(&mut Config, &Path) {
    let (host, port) = hq.service.backend.listeners.mq.rsplit_once(':').unwrap();
    let connect = format!("DEV.ADMIN.SVRCONN/TCP/{host}({port})").parse().unwrap();
    move |config, _| {
        config.sources.push(SourceSection {
            name: "hq".to_owned(),
            connect,
            wait_seconds: 1,
            ..SourceSection::default()
        });
    }
}

pub(super) async fn wait_until_running(gateway: &TestService) {
    wait_until(async || {
        let status = gateway.status().await;
        let mut sources = status.sources.iter().filter(|source| source.name == "hq");
        sources.all(|source| source.state == "RUNNING")
    })
    .await;
}

/// Puts three messages for a device and one undeliverable message, in one unit of work.
async fn put_batch(hq: &TestService) {
    let mut connection = Connection::connect(&hq.mq()).await.unwrap();
    let addressed = TEXTS.map(|text| ("ORDERS%DEV1", text));
    for (queue, text) in addressed.into_iter().chain([("NOWHERE", "dead")]) {
        let (od, md, pmo) = put_args(queue, "GATE1", PutOptions::SYNCPOINT);
        connection.put1(od, md, pmo, Bytes::from_static(text.as_bytes())).await.unwrap();
    }
    connection.commit().await.unwrap();
    connection.disconnect().await.unwrap();
}

/// Connects as the device, receives all expected messages and replies to each.
async fn receive_and_reply(gateway: &TestService) -> Vec<String> {
    let options = DeviceOptions {
        pause_first: Duration::from_millis(5),
        ..DeviceOptions::new(gateway.service.backend.listeners.devices.clone(), "DEV1".parse().unwrap())
    };
    let mut device = Device::open(options).await.unwrap();
    let mut delivered = Vec::new();
    while delivered.len() < TEXTS.len() {
        let received = device.next(TIMEOUT).await.unwrap().expect("the message is delivered");
        let text = String::from_utf8(received.message.payload.to_vec()).unwrap();
        let queue = QName::new("DEV.QUEUE.1").unwrap();
        let message = sim::text_message(queue, format!("answer to {text}"));
        let put = NewPut { queue, queue_manager: QMgrName::BLANK, message };
        device.answer(&[received.uid], vec![put]).await.unwrap();
        delivered.push(text);
    }
    assert_eq!(device.flush(TIMEOUT).await.unwrap().open, 0);
    assert!(device.settle(TIMEOUT).await.unwrap());
    while let Some(received) = device.try_next() {
        delivered.push(String::from_utf8(received.message.payload.to_vec()).unwrap());
    }
    device.close(TIMEOUT).await.unwrap();
    delivered
}

pub(super) async fn depth(hq: &TestService, queue: &str) -> u64 {
    let status = hq.status().await;
    status.queues.iter().find(|report| report.name == queue).map_or(0, |report| report.depth)
}

/// Asserts that all messages and replies arrive exactly once and in order.
async fn assert_delivered_once(hq: &TestService, gateway: &TestService, label: &str) {
    assert_eq!(receive_and_reply(gateway).await, TEXTS, "{label}");
    wait_until(async || depth(hq, "DEV.QUEUE.1").await >= TEXTS.len() as u64).await;
    wait_until(async || {
        let report = gateway.status().await;
        report.area.messages == 0 && report.sources.iter().all(|source| source.waiting == 0)
    })
    .await;
    let replies = TEXTS.map(|text| format!("answer to {text}"));
    assert_eq!(browse_all(hq, "DEV.QUEUE.1").await, replies, "{label}");
    let letters = browse_all(hq, "DEV.DEAD.LETTER.QUEUE").await;
    assert!(letters.len() == 1 && letters[0].ends_with("dead"), "{label}: {letters:?}");
    assert_eq!(depth(hq, "GATE1").await, 0, "{label}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remote_batch_arrives_once_despite_failures() {
    let hq = queue_manager().await;
    let gateway = TestService::start_with(add_source(&hq)).await;
    wait_until_running(&gateway).await;
    let batches_before = gateway.disk.batches();
    put_batch(&hq).await;
    assert_delivered_once(&hq, &gateway, "no failure").await;
    let total = gateway.disk.batches();
    gateway.shut_down().await;
    hq.shut_down().await;
    // Under load, concurrent writes share batches.
    assert!(total > batches_before + 4, "{batches_before} {total}");
    let mut recovered = 0;
    for fail_at in batches_before + 1..=total {
        let hq = queue_manager().await;
        let gateway = TestService::start_with(add_source(&hq)).await;
        wait_until_running(&gateway).await;
        gateway.disk.fail_at([fail_at]);
        put_batch(&hq).await;
        assert_delivered_once(&hq, &gateway, &format!("failure at {fail_at}")).await;
        recovered += gateway.status().await.store.recoveries;
        gateway.shut_down().await;
        hq.shut_down().await;
    }
    // The number of batches depends on how writes are grouped, so the last failure points may not be reached.
    assert!(recovered >= (total - batches_before) * 2 / 3, "{recovered} of {}", total - batches_before);
}

/// Without a back-out, MQDISC would commit gets that are not in the journal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stop_backs_out_unsynced_batch() {
    for written in [true, false] {
        let hq = queue_manager().await;
        let gateway = TestService::start_with(add_source(&hq)).await;
        wait_until_running(&gateway).await;
        gateway.disk.set_sync_paused(true);
        put_batch(&hq).await;
        // Wait until only MQCMIT remains: the unit holds four gets, a dead letter, and the replacement of the
        // sync message.
        wait_until(async || {
            let status = hq.status().await;
            let report_for = |queue: &str| status.queues.iter().find(|report| report.name == queue);
            let uncommitted = ["GATE1", "DEV.DEAD.LETTER.QUEUE", "MQE.SYNCQ"]
                .map(|queue| report_for(queue).map(|report_for| report_for.uncommitted));
            uncommitted == [Some(4), Some(1), Some(2)]
        })
        .await;
        let TestService { service, core_task, disk, folder } = gateway;
        let shutdown = tokio::spawn(service.shut_down(Duration::ZERO));
        wait_until(async || depth(&hq, "GATE1").await == 4).await;
        if !written {
            disk.fail_next();
        }
        disk.set_sync_paused(false);
        shutdown.await.unwrap();
        assert_eq!(close_store(core_task).await.is_ok(), written);
        drop(folder);
        assert_eq!(backout_counts(&hq).await, [1; 4]);
        let gateway = TestService::restart(disk, add_source(&hq)).await;
        assert_delivered_once(&hq, &gateway, &format!("written: {written}")).await;
        gateway.shut_down().await;
        hq.shut_down().await;
    }
}

/// Returns the backout count of each message on the transmission queue.
async fn backout_counts(hq: &TestService) -> Vec<i32> {
    let mut connection = Connection::connect(&hq.mq()).await.unwrap();
    let od = Mqod { object_name: ObjectName(Chars::truncated("GATE1")), ..Mqod::default() };
    let opened = connection.open(od, Mqoo::BROWSE).await.unwrap();
    let gmo = Mqgmo { options: GetOptions::BROWSE_NEXT, ..Mqgmo::default() };
    let mut found = Vec::new();
    while let Some(message) =
        connection.get(opened.handle, Mqmd::default(), gmo.clone(), 10_000).await.unwrap()
    {
        found.push(message.md.backout_count);
    }
    connection.disconnect().await.unwrap();
    found
}
