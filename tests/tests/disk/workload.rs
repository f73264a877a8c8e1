//! A background workload of applications and devices that runs throughout a test, with a ledger that is
//! checked at the end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use integration_tests::ledger::{Ledger, PutStatus};
use integration_tests::service::Service;
use integration_tests::traffic::{Devices, Getter, Putter};
use integration_tests::wait;

use crate::checks::{TIMEOUT, is_drained};

const LOCAL: &str = "DEV.QUEUE.1";
const FROM_DEVICES: &str = "DEV.QUEUE.3";

/// Applications and devices that run until `finish` is called.
pub(crate) struct Workload {
    pub(crate) ledger: Arc<Ledger>,
    devices: Devices,
    stop_putters: Arc<AtomicBool>,
    stop_getters: Arc<AtomicBool>,
    putters: Vec<JoinHandle<()>>,
    getters: Vec<JoinHandle<Getter>>,
}

impl Workload {
    pub(crate) fn start(service: &Service) -> Self {
        let ledger = Arc::new(Ledger::default());
        let options = service.connect_options("DEV.APP.SVRCONN");
        let names: Vec<String> = (1..=3).map(|number| format!("DEV{number:05}")).collect();
        let units = vec![vec![300], vec![2_000; 10], vec![60_000; 3], vec![1_200_000]];
        let (stop_putters, stop_getters) = <(Arc<AtomicBool>, Arc<AtomicBool>)>::default();
        let putter = |(queue, manager): (&str, &str), name: &str| {
            Putter::new(&options, queue, manager, name, &ledger).run(&stop_putters, units.clone())
        };
        let mut putters: Vec<_> = names
            .iter()
            .map(|name| putter((&format!("ORDERS%{name}"), "GATE1"), &format!("to-{name}")))
            .collect();
        putters.push(putter((LOCAL, ""), "local"));
        let getter = |queue| Getter::new(&options, queue, &ledger).run(&stop_getters, 10);
        let getters = [LOCAL, FROM_DEVICES].map(getter).into_iter().collect();
        let mut devices = Devices::new(service.devices(), &names, &ledger);
        devices.start(FROM_DEVICES, 200, 1_000);
        Self { ledger, devices, stop_putters, stop_getters, putters, getters }
    }

    /// Waits until `messages` more messages have arrived.
    #[track_caller]
    pub(crate) fn wait_for_arrivals(&self, messages: usize) {
        let arrived = self.ledger.arrived_count();
        wait::until("messages", TIMEOUT, || {
            (self.ledger.arrived_count() >= arrived + messages).then_some(())
        });
    }

    /// Stops the putters, waits until all messages have arrived, and asserts that each arrived exactly once.
    #[track_caller]
    pub(crate) fn finish(mut self, name: &str, service: &Service) {
        self.stop_putters.store(true, Ordering::Relaxed);
        for putter in self.putters {
            putter.join().unwrap();
        }
        let ledger = &self.ledger;
        wait::until("all messages", TIMEOUT, || {
            (ledger.missing_count() == 0 && is_drained(service)).then_some(())
        });
        self.devices.stop();
        self.stop_getters.store(true, Ordering::Relaxed);
        for getter in self.getters {
            getter.join().unwrap();
        }
        let counts =
            [PutStatus::Acknowledged, PutStatus::Refused, PutStatus::InDoubt].map(|put| ledger.count(put));
        eprintln!("{name}: acknowledged/refused/in doubt {counts:?}");
        ledger.assert_exactly_once();
    }
}
