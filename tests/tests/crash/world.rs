//! A test fixture with a gateway, its remote queue manager, and a fault-injecting proxy between them.

use std::process::Command;
use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::fault_proxy::{FaultProxy, HeldSegment};
use integration_tests::mq::{Mq, persistent};
use integration_tests::service::Service;
use integration_tests::{remote, wait};
use mq_wire::{Mqmd, OpenOptions, PutOptions};
use serde_json::Value;

use crate::{DEVICE_SIM, GATEWAY};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// The number of requests in a batch of two messages and a dead letter.
pub(crate) const BATCH_REQUESTS: u32 = 7;
pub(crate) const DEAD_LETTER_QUEUE: &str = "DEV.DEAD.LETTER.QUEUE";

pub(crate) struct RemoteFixture {
    pub(crate) queue_manager: Service,
    pub(crate) gateway: Service,
    pub(crate) proxy: FaultProxy,
    pub(crate) app: Mq,
}

impl RemoteFixture {
    /// Starts the queue manager and the gateway, and waits until the source and the outbox are running.
    pub(crate) fn new(source: &str) -> Self {
        let mut queue_manager = remote::queue_manager(GATEWAY);
        queue_manager.restart();
        let proxy = FaultProxy::start(queue_manager.mq()).unwrap();
        let mut gateway = remote::gateway_at(GATEWAY, proxy.address(), source, "");
        gateway.restart();
        let app = Mq::connect(&queue_manager.connect_options("DEV.APP.SVRCONN")).unwrap();
        let world = Self { queue_manager, gateway, proxy, app };
        world.wait_until_running();
        world
    }

    pub(crate) fn device(&self) -> Device {
        Device::new(DEVICE_SIM, self.gateway.devices(), "DEV00001", self.gateway.folder())
    }

    /// Puts messages for the device in one unit of work, so that they are in one batch.
    pub(crate) fn put(&mut self, texts: &[&str]) {
        self.put_with_md(&persistent(), texts);
    }

    pub(crate) fn put_with_md(&mut self, md: &Mqmd, texts: &[&str]) {
        let addressed: Vec<_> = texts.iter().map(|text| ("ORDERS%DEV00001", *text)).collect();
        self.put_to(md, &addressed);
    }

    /// Puts each pair of queue name and text through the gateway, in one unit of work.
    pub(crate) fn put_to(&mut self, md: &Mqmd, messages: &[(&str, &str)]) {
        for (queue, text) in messages {
            let handle = self.app.open(queue, "GATE1", OpenOptions::OUTPUT).unwrap();
            self.app.put(handle, md.clone(), PutOptions::SYNCPOINT, (*text).to_owned()).unwrap();
            self.app.close(handle).unwrap();
        }
        self.app.commit().unwrap();
    }

    /// Asserts that the device receives exactly `expected`, and that no messages remain on the queue manager
    /// or the gateway.
    #[track_caller]
    pub(crate) fn assert_delivers(&self, expected: &[&str], case: &str) {
        let texts = |messages: Vec<Value>| -> Vec<String> {
            messages.iter().filter_map(|message| message["payload"].as_str().map(str::to_owned)).collect()
        };
        assert_eq!(texts(self.device().pull_up_to(expected.len(), TIMEOUT)), expected, "{case}");
        let has_messages =
            |queue: &Value| queue["name"] == "GATE1" && (queue["depth"] != 0 || queue["uncommitted"] != 0);
        wait::until("an empty transmission queue", TIMEOUT, || {
            (!self.queue_manager.status()["queues"].as_array().unwrap().iter().any(has_messages))
                .then_some(())
        });
        let waiting = || (self.gateway.status()["area"]["messages"] == 0).then_some(());
        wait::until("an area without messages", TIMEOUT, waiting);
    }

    #[track_caller]
    pub(crate) fn wait_until_running(&self) {
        for kind in ["remote", "outbox"] {
            self.gateway.wait_until_source(kind, "RUNNING");
        }
    }

    /// Kills the gateway, and waits until its old connection is closed. If `finish` is set, the held request
    /// is still processed. Otherwise the unit of work is backed out.
    #[track_caller]
    pub(crate) fn kill(&mut self, held: HeldSegment, finish: bool) {
        self.gateway.kill();
        if finish {
            held.forward_after_disconnect();
        } else {
            drop(held);
        }
        let queue = wait::until("the old connection to close", TIMEOUT, || {
            self.app.open("GATE1", "", OpenOptions::INPUT_EXCLUSIVE).ok()
        });
        self.app.close(queue).unwrap();
    }

    /// Runs an operator command against the gateway, and returns its output.
    #[track_caller]
    pub(crate) fn run_cli(&self, args: &[&str]) -> String {
        let mut command = Command::new(GATEWAY);
        command.args(args).arg("--data").arg(self.gateway.data()).current_dir(self.gateway.folder());
        let output = command.output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success(), "{args:?}: {text}\n{}", String::from_utf8_lossy(&output.stderr));
        text
    }
}
