//! Runs the service with almost no memory for the device message index. Every acknowledged message must reach
//! its device once and in order, even across a kill and restart.

use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use bytes::Bytes;
use device_sim::device::{Device, DeviceOptions};
use mq_client::{ConnectOptions, Connection};
use mq_wire::{Chars, Mqmd, Mqod, Mqpmo, ObjectName, Persistence, PutOptions, QMgrName};

use crate::running::ServiceProcess;

const PROGRAM: &str = env!("CARGO_BIN_EXE_mqe-gateway");
/// The timeout for expected events, which is deliberately generous.
const TIMEOUT: Duration = Duration::from_secs(120);
const DEVICES: u64 = 300;
/// A memory budget for the index that is enough for only a few devices.
const INDEX_BYTES_MAX: u64 = 2_000;

/// The service process and its listen addresses.
struct Service {
    _running: ServiceProcess,
    mq: ConnectOptions,
    devices: String,
}

impl Service {
    #[expect(clippy::unwrap_used, reason = "without the service there is nothing to test")]
    fn start(folder: &Path) -> Self {
        let mut command = Command::new(PROGRAM);
        let (running, ready_field) =
            ServiceProcess::start(command.current_dir(folder).env("RUST_LOG", "warn"), &[]);
        let mq = ready_field("mq");
        let (host, port) = mq.rsplit_once(':').unwrap();
        let mq = ConnectOptions::parse(&format!("DEV.APP.SVRCONN/TCP/{host}({port})")).unwrap();
        Self { _running: running, mq, devices: ready_field("devices") }
    }

    /// Puts one message for each device, with the round number as its body.
    #[expect(clippy::unwrap_used, reason = "without the messages there is nothing to test")]
    async fn put_for_all_devices(&self, round: u64) {
        let mut connection = Connection::connect(&self.mq).await.unwrap();
        for device in 0..DEVICES {
            let od = Mqod {
                object_name: ObjectName(Chars::truncated(&format!("ORDERS%{}", name(device)))),
                object_q_mgr_name: QMgrName(Chars::truncated("GATE1")),
                ..Mqod::default()
            };
            let md = Mqmd { persistence: Persistence::PERSISTENT, ..Mqmd::default() };
            let pmo = Mqpmo { options: PutOptions::SYNCPOINT, ..Mqpmo::default() };
            connection.put1(od, md, pmo, Bytes::from(round.to_string())).await.unwrap();
        }
        connection.commit().await.unwrap();
        connection.disconnect().await.unwrap();
    }

    /// Receives and confirms all of a device's messages, and returns their round numbers.
    #[expect(clippy::unwrap_used, reason = "without the messages there is nothing to test")]
    async fn receive_all(&self, device: u64) -> Vec<u64> {
        let options = DeviceOptions::new(self.devices.clone(), name(device).parse().unwrap());
        let mut device = Device::open(options).await.unwrap();
        let mut rounds = Vec::new();
        while let Some(received) =
            device.next(if rounds.len() < 4 { TIMEOUT } else { Duration::ZERO }).await.unwrap()
        {
            rounds.push(std::str::from_utf8(&received.message.payload).unwrap().parse().unwrap());
            device.used(&[received.uid]).await.unwrap();
        }
        assert!(device.close(TIMEOUT).await.unwrap());
        rounds
    }

    /// Polls `status` until the device store's statistics satisfy the predicate.
    #[expect(clippy::unwrap_used, reason = "without the statistics there is nothing to test")]
    async fn wait_for_stats(
        &self,
        folder: &Path,
        condition: impl Fn(&dyn Fn(&str) -> u64) -> bool,
    ) -> serde_json::Value {
        let mut report = serde_json::Value::Null;
        let polling = async {
            loop {
                let output = status(folder).await;
                assert!(output.status.success(), "{output:?}");
                report = serde_json::from_slice(&output.stdout).unwrap();
                if condition(&|name| report["area"][name].as_u64().unwrap()) {
                    return;
                }
            }
        };
        let result = tokio::time::timeout(TIMEOUT, polling).await;
        assert!(result.is_ok(), "timed out waiting for the statistics: {}", report["area"]);
        report
    }
}

fn name(device: u64) -> String {
    format!("DEV{device:05}")
}

#[expect(clippy::unwrap_used, reason = "without the statistics there is nothing to test")]
async fn status(folder: &Path) -> Output {
    let mut command = Command::new(PROGRAM);
    command
        .args(["status", "--json"])
        .current_dir(folder)
        .env_remove("MQE_DATA")
        .env_remove("MQE_ADMIN_TOKEN")
        .stdin(Stdio::null());
    tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offloaded_queues_survive_kill() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let config = format!("[store]\nindex_bytes_max = {INDEX_BYTES_MAX}\n");
    std::fs::write(folder.join("mqe-gateway.toml"), config).unwrap();
    let service = Service::start(folder);
    let offloaded = |messages: u64| {
        move |stat: &dyn Fn(&str) -> u64| {
            stat("messages") == messages
                && stat("index_bytes") <= INDEX_BYTES_MAX
                && stat("evicted_devices") > DEVICES - 20
        }
    };
    service.put_for_all_devices(0).await;
    service.put_for_all_devices(1).await;
    service.wait_for_stats(folder, offloaded(2 * DEVICES)).await;
    // Append to the offloaded queues, which must not load them.
    service.put_for_all_devices(2).await;
    let report = service.wait_for_stats(folder, offloaded(3 * DEVICES)).await;
    assert_eq!(report["area"]["loads"], 0);
    assert_eq!(report["problems"], serde_json::json!([]));
    drop(service);

    let service = Service::start(folder);
    service.wait_for_stats(folder, offloaded(3 * DEVICES)).await;
    service.put_for_all_devices(3).await;
    service.wait_for_stats(folder, offloaded(4 * DEVICES)).await;
    for device in 0..DEVICES {
        assert_eq!(service.receive_all(device).await, [0, 1, 2, 3], "{}", name(device));
    }
    let report = service.wait_for_stats(folder, |stat| stat("messages") == 0).await;
    assert_eq!((&report["area"]["evicted_devices"], &report["area"]["rebuilds"]), (&0.into(), &0.into()));
    assert!(report["area"]["loads"].as_u64().is_some_and(|loads| loads > DEVICES - 20));
}
