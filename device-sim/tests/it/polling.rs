//! Tests of a device that connects at an interval or when triggered.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use device_sim::proxy::{Cut, Proxy};
use mqe_device::{AfterFailure, DeviceOptions, Poller};
use tokio::time;

use crate::gateway::Gateway;

#[tokio::test]
async fn zero_interval_or_failure_waits_for_trigger() {
    let (gateway, is_up) = (Gateway::start().await, Arc::new(AtomicBool::new(true)));
    let network = Arc::clone(&is_up);
    let plan = move |_| if network.load(Ordering::Relaxed) { Cut::Never } else { Cut::Up(0) };
    let proxy = Proxy::start(gateway.address.to_string(), plan).await.unwrap();
    let options = DeviceOptions::new(proxy.address().to_string(), "DEV1".parse().unwrap());
    let poll = async |poller: &mut Poller, network| {
        is_up.store(network, Ordering::Relaxed);
        let device = time::timeout(Duration::from_secs(60), poller.poll()).await.unwrap().unwrap();
        assert_eq!(device.status().ready, network);
        device.crash().await;
    };
    let assert_no_poll = async |poller: &mut Poller| {
        time::pause();
        assert!(time::timeout(Duration::from_secs(24 * 3600), poller.poll()).await.is_err());
        time::resume();
    };

    let mut poller = Poller::new(options.clone(), Duration::ZERO, AfterFailure::Stop);
    assert_no_poll(&mut poller).await;
    poller.trigger().fire();
    poll(&mut poller, true).await;
    assert_no_poll(&mut poller).await;

    for after_failure in [AfterFailure::Stop, AfterFailure::GoOn] {
        let mut poller = Poller::new(options.clone(), Duration::from_millis(1), after_failure);
        poll(&mut poller, true).await;
        poll(&mut poller, false).await;
        if after_failure == AfterFailure::Stop {
            assert_no_poll(&mut poller).await;
            poller.trigger().fire();
        }
        poll(&mut poller, true).await;
        poll(&mut poller, true).await;
    }
}
