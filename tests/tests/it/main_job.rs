//! The main use case from end to end, with a large fleet and a badly configured deployment.

use std::process::Command;
use std::time::Duration;

use integration_tests::service::Service;
use integration_tests::{swarm, tools, wait};
use mqe_device::{Device, DeviceOptions, MemoryDisk, PutOutcome, StateLocation};
use pretty_assertions::assert_eq;

use crate::ibm_mq::add_user;
use crate::interop::java;
use crate::{GATEWAY, mqsc};

const DEVICES: usize = 1500;
const TIMEOUT: Duration = Duration::from_secs(240);

/// Pulls a device's messages, echoes each one as a reply, and returns the numbers at the start of their
/// payloads.
async fn pull_and_reply(gateway: String, number: usize, count: usize) -> Vec<usize> {
    let options = DeviceOptions {
        place: StateLocation::Memory(MemoryDisk::default()),
        ..DeviceOptions::new(&gateway, format!("DEV{number:05}").parse().unwrap())
    };
    let mut device = Device::open(options).await.unwrap();
    let mut numbers = Vec::new();
    for _ in 0..count {
        let request = device.next(TIMEOUT).await.unwrap().expect("a message arrives");
        let text = String::from_utf8(request.message.payload.to_vec()).unwrap();
        numbers.push(text.split(':').next().unwrap().parse().unwrap());
        device.answer(&[request.uid], vec![request.reply(text).unwrap()]).await.unwrap();
    }
    let flushed = device.flush(TIMEOUT).await.unwrap();
    assert_eq!(flushed.open, 0);
    assert!(!flushed.outcomes.iter().any(|(_, outcome)| matches!(outcome, PutOutcome::Refused(_))));
    assert!(device.try_next().is_none(), "device {number} received a surplus message");
    assert!(device.close(TIMEOUT).await.unwrap());
    numbers
}

/// IBM's client puts to a queue manager that has the same name as the gateway's embedded one. The gateway
/// cannot write its log, and has fewer file descriptors than there are devices, all of which connect at the
/// same time.
#[suite::java]
#[test]
fn large_fleet_pulls_and_replies_exactly_once() {
    let java = java();
    let mut hq =
        Service::prepare(GATEWAY).with_names("QM1", "GATEHQ").with_config("[gateway]\nname = 'GATEHQ'\n");
    add_user(&hq, "mqegate", "secret", &[]);
    hq.restart();
    let password = hq.folder().join("password");
    std::fs::write(&password, "secret\n").unwrap();
    let config = format!(
        "[gateway]\nlocal = false\n[devices]\nmay_put = ['DEV.QUEUE.1']\n\
         [[source]]\nconnect = '{}'\nuser = 'mqegate'\npassword_file = '{}'\n",
        hq.server("MQE.GATEWAY"),
        password.display()
    );
    let mut gateway = Service::prepare(GATEWAY)
        .with_config(&config)
        .with_shell_setup("ulimit -n 1024; exec 2> >(true); wait $!");
    let config = gateway.folder().join("under-test.toml");
    let init = Command::new(GATEWAY).args(["init", "--ibm-mq", "--config"]).arg(config).output().unwrap();
    mqsc(&hq, &String::from_utf8(init.stdout).unwrap());
    gateway.restart();

    let fleet = |args: String| {
        let args: Vec<String> = args.split(' ').map(str::to_owned).collect();
        java.run("Fleet", &args, hq.folder(), TIMEOUT).assert_success().stdout
    };
    let messages = DEVICES * tools::count(2, 1);
    let port = hq.mq().port();
    fleet(format!("put {port} {DEVICES} {messages} 100 200"));

    let address = gateway.devices().to_string();
    let run_device = move |number| {
        let address = address.clone();
        async move {
            let expected: Vec<usize> = (number..messages).step_by(DEVICES).collect();
            assert_eq!(pull_and_reply(address, number, expected.len()).await, expected);
        }
    };
    assert_eq!(
        swarm::runtime().block_on(swarm::map_concurrent(0..DEVICES, DEVICES, run_device)).len(),
        DEVICES
    );

    let replies = fleet(format!("answers {port} DEV.QUEUE.1 {messages} 60000"));
    let mut numbers: Vec<usize> =
        replies.lines().map(|reply| reply.split(':').next().unwrap().parse().unwrap()).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..messages));
    wait::until("an empty device message store", TIMEOUT, || {
        (gateway.status()["area"]["messages"] == 0).then_some(())
    });
    for queue in ["GATE1", "DEV.QUEUE.1", "DEV.DEAD.LETTER.QUEUE", "SYSTEM.DEAD.LETTER.QUEUE"] {
        assert_eq!(hq.depth(queue), 0, "{queue}");
    }
    assert_eq!(gateway.depth("DEV.QUEUE.1"), 0, "a reply went to the embedded queue manager");
    assert!(gateway.stop().status.success());
}
