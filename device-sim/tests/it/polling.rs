//! Tests of a device that connects at an interval or when triggered.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use device_sim::proxy::{DisconnectPoint, Proxy};
use mqe_device::{DeviceOptions, PollFailurePolicy, Poller};
use tokio::time;

use crate::gateway::Gateway;

#[tokio::test]
async fn device_waits_for_trigger_after_failure_or_with_zero_interval() {
    let (gateway, is_up) = (Gateway::start().await, Arc::new(AtomicBool::new(true)));
    let network = Arc::clone(&is_up);
    let plan = move |_| {
        if network.load(Ordering::Relaxed) { DisconnectPoint::Never } else { DisconnectPoint::Up(0) }
    };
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

    let mut poller = Poller::new(options.clone(), Duration::ZERO, PollFailurePolicy::Stop);
    assert_no_poll(&mut poller).await;
    poller.trigger().fire();
    poll(&mut poller, true).await;
    assert_no_poll(&mut poller).await;

    for after_failure in [PollFailurePolicy::Stop, PollFailurePolicy::GoOn] {
        let mut poller = Poller::new(options.clone(), Duration::from_millis(1), after_failure);
        poll(&mut poller, true).await;
        poll(&mut poller, false).await;
        if after_failure == PollFailurePolicy::Stop {
            assert_no_poll(&mut poller).await;
            poller.trigger().fire();
        }
        poll(&mut poller, true).await;
        poll(&mut poller, true).await;
    }
}
