//! A drained hub beside a distant queue manager, which only passes messages on (ibm-mq.md#a-relay).

use integration_tests::delay::start_delay_proxy;
use integration_tests::remote;

use super::*;

const MESSAGES: usize = 100;

#[suite::long]
#[test]
fn drained_hub_relays_a_source_exactly_through_kills() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let hub_config = &format!("[[source]]\nname = 'hq'\nconnect = '{}'", hq.server("DEV.ADMIN.SVRCONN"));
    let mut shards = Shards::start(GATEWAY, Layout { members: 1, hub_config, ..Layout::default() });
    let distant = start_delay_proxy(shards.address(1).parse().unwrap(), Duration::from_millis(20)).unwrap();
    shards.members(&format!("add M1 --address {distant}")).assert_success();
    shards.members("drain GATE1").assert_success();
    let devices = add_devices(&shards, 4);

    let mut application = app(&hq);
    for number in 0..MESSAGES {
        for device in &devices {
            application.put_one(&format!("ORDERS%{device}"), "GATE1", number.to_string()).unwrap();
        }
        if number % 20 == 10 {
            let victim = usize::from(number % 40 == 10);
            shards[victim].kill();
            shards.restart(victim);
        }
    }
    // A repeat would come before this one.
    let expected = Vec::from_iter((0..MESSAGES).map(|number| number.to_string()).chain(["last".to_owned()]));
    for device in &devices {
        application.put_one(&format!("ORDERS%{device}"), "GATE1", "last").unwrap();
        assert_eq!(pull(&shards[1], device, expected.len()), expected, "{device}");
    }
}
