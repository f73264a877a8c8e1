//! Tests that a message larger than 1 MiB is stored in a single body file, wherever it is routed.

use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use device_sim::device::{Device, DeviceOptions, NewPut};
use mq_wire::{QMgrName, QName};
use mqe::DeviceMessage;

use crate::running::ServiceProcess;

const PROGRAM: &str = env!("CARGO_BIN_EXE_mqe-gateway");
/// The timeout for expected events, which is deliberately generous.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The service process and its listen addresses.
struct Service {
    _running: ServiceProcess,
    mq: String,
    devices: String,
}

impl Service {
    #[expect(clippy::unwrap_used, reason = "without the service there is nothing to test")]
    fn start(folder: &Path) -> Self {
        let (running, ready_field) = ServiceProcess::start(Command::new(PROGRAM).current_dir(folder), &[]);
        let mq = ready_field("mq");
        let (host, port) = mq.rsplit_once(':').unwrap();
        let mq = format!("DEV.APP.SVRCONN/TCP/{host}({port})");
        Self { _running: running, mq, devices: ready_field("devices") }
    }

    #[expect(clippy::unwrap_used, reason = "without the tool there is nothing to test")]
    async fn run_tool(&self, folder: &Path, args: &[&str]) -> Output {
        let mut command = Command::new(PROGRAM);
        command
            .args(args)
            .current_dir(folder)
            .env_remove("MQE_DATA")
            .env_remove("MQE_ADMIN_TOKEN")
            .env("MQSERVER", &self.mq)
            .stdin(Stdio::null());
        let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
        assert!(output.status.success(), "{args:?}: {output:?}");
        output
    }

    /// Returns one of the store's statistics.
    #[expect(clippy::unwrap_used, reason = "without the statistic there is nothing to test")]
    async fn store_stat(&self, folder: &Path, name: &str) -> u64 {
        let output = self.run_tool(folder, &["status", "--json"]).await;
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        report["store"][name].as_u64().unwrap()
    }

    async fn wait_for_queued_message(&self, folder: &Path, device: &str) {
        let waiting = async {
            loop {
                let output = self.run_tool(folder, &["devices", "list"]).await;
                let text = String::from_utf8_lossy(&output.stdout).into_owned();
                if text.lines().any(|line| line.starts_with(device)) {
                    return;
                }
            }
        };
        assert!(
            tokio::time::timeout(TIMEOUT, waiting).await.is_ok(),
            "timed out waiting for the device's message"
        );
    }
}

fn bytes(length: usize) -> Vec<u8> {
    (0..length as u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_message_uses_one_body_file() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let service = Service::start(folder);
    let to_device = bytes(3_000_000);
    std::fs::write(folder.join("down"), &to_device).unwrap();
    let put = ["amqsput", "ORDERS%DEV1", "GATE1", "--persistent", "--file", "down"];
    service.run_tool(folder, &put).await;
    service.wait_for_queued_message(folder, "DEV1").await;
    assert_eq!(service.store_stat(folder, "body_files").await, 1, "the device's record names the same file");
    assert_eq!(service.store_stat(folder, "body_bytes").await, 3_000_000);
    assert!(
        service.store_stat(folder, "written_bytes").await < 500_000,
        "the body is not copied into a journal record"
    );

    // The gateway has no such queue, so the message becomes a dead letter. That adds a header but keeps the
    // same body file.
    service.run_tool(folder, &["amqsput", "NOWHERE", "GATE1", "--persistent", "--file", "down"]).await;

    drop(service);
    let service = Service::start(folder);
    let options = DeviceOptions::new(service.devices.clone(), "DEV1".parse().unwrap());
    let mut device = Device::open(options).await.unwrap();
    let received = device.next(TIMEOUT).await.unwrap().expect("the message is delivered");
    assert!(received.message.payload == to_device, "{} bytes", received.message.payload.len());

    let from_device = bytes(2_000_000);
    let queue = QName::new("DEV.QUEUE.1").unwrap();
    let message = DeviceMessage::new(queue, from_device.clone().into());
    let put = NewPut { queue, queue_manager: QMgrName::BLANK, message };
    device.answer(&[received.uid], vec![put]).await.unwrap();
    assert_eq!(device.flush(TIMEOUT).await.unwrap().open, 0);
    assert!(device.close(TIMEOUT).await.unwrap());
    assert!(service.store_stat(folder, "body_files").await >= 2);
    assert!(service.store_stat(folder, "written_bytes").await < 500_000);

    let output = service.run_tool(folder, &["amqsget", "DEV.QUEUE.1", "--wait", "0"]).await;
    assert!(output.stdout[..2_000_000] == from_device[..], "{} bytes", output.stdout.len());
    let output = service.run_tool(folder, &["amqsget", "DEV.DEAD.LETTER.QUEUE", "--wait", "0"]).await;
    assert!(output.stdout.ends_with(&[&to_device[..], b"\n"].concat()), "{} bytes", output.stdout.len());
}
