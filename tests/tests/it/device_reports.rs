//! Reports about a message for a device name that device as the reporting queue manager.

use std::time::Duration;

use integration_tests::linked::app;
use integration_tests::mq::persistent;
use integration_tests::service::Service;
use integration_tests::{remote, wait};
use mq_wire::{Feedback, Mqmd, OpenOptions, Reason, ReportOptions};
use mqe_device::{Device, DeviceOptions, NewPut, text_message};

use crate::written_bytes::pull;
use crate::{GATEWAY, run_tool};

const CONFIG: &str = "[devices]\nlisted = ['SHOP1', 'SHOP2']\nmessages_max = 1\n";
const FULL: Feedback = Feedback(Reason::Q_FULL.0);

fn edit_config(gateway: &Service, old: &str, new: &str) {
    let config = std::fs::read_to_string(gateway.config_file()).unwrap();
    std::fs::write(gateway.config_file(), config.replace(old, new)).unwrap();
}

/// Causes each kind of report. `sets_context` is whether PutApplName can name the device too.
fn check_reports(queue_manager: &Service, gateway: &Service, sets_context: bool) {
    use ReportOptions as R;
    let mut reader = app(queue_manager);
    let reports = reader.open("DEV.QUEUE.1", "", OpenOptions::INPUT_SHARED).unwrap();
    let mut next_reporter = |feedback| {
        let md = reader.get_one(reports, Duration::from_secs(90)).md;
        let reporter = md.reply_to_q_mgr.to_string();
        assert_eq!(md.feedback, feedback);
        assert_eq!(md.put_appl_name.to_string() == reporter, sets_context);
        reporter
    };
    let put = |address: &str, report| {
        let md = Mqmd { report, reply_to_q: "DEV.QUEUE.1".parse().unwrap(), ..persistent() };
        app(queue_manager).put_md(&format!("PRICES%{address}"), "GATE1", md, "prices").unwrap();
    };
    put("SHOP1", R::COA | R::COD);
    assert_eq!(next_reporter(Feedback::COA), "SHOP1");
    for (address, report) in [("SHOP1", R::empty()), ("SHOP1", R::DISCARD_MSG), ("/all", R::COD)] {
        put(address, report | R::EXCEPTION);
        assert_eq!(next_reporter(FULL), "SHOP1");
    }
    // An outbox puts these reports as one batch, which it does asynchronously.
    run_tool(gateway, &["sources", "stop"]);
    for device in ["SHOP2", "SHOP1"] {
        pull(gateway, device, 1);
        wait::until("the report", Duration::from_secs(60), || {
            (gateway.status()["area"]["owed"] == 0).then_some(())
        });
    }
    run_tool(gateway, &["sources", "start"]);
    assert_eq!([(); 2].map(|()| next_reporter(Feedback::COD)), ["SHOP2", "SHOP1"]);

    // The age limit applies only to the copies, so the original cannot expire on a slow machine.
    edit_config(gateway, CONFIG, &format!("{CONFIG}age_seconds_max = 1\n"));
    run_tool(gateway, &["reload"]);
    put("/all", R::EXPIRATION);
    wait::until("the copies", Duration::from_secs(60), || {
        (gateway.status()["area"]["ends"]["accepted"] == 5).then_some(())
    });
    wait::pause(Duration::from_millis(1_100));
    // A full queue drops its expired messages, unless the sweep has done so for both devices, in either order.
    put("SHOP1", R::empty());
    put("SHOP2", R::empty());
    let mut reporters = [(); 2].map(|()| next_reporter(Feedback::EXPIRATION));
    reporters.sort();
    assert_eq!(reporters, ["SHOP1", "SHOP2"]);
}

#[test]
fn local_reports_name_device() {
    let mut gateway = Service::prepare(GATEWAY).with_config(CONFIG);
    gateway.restart();
    check_reports(&gateway, &gateway, true);
}

#[test]
fn remote_reports_name_device() {
    for may_set_context in [true, false] {
        let mut hq = remote::queue_manager(GATEWAY);
        hq.restart();
        let mut gateway = remote::gateway(GATEWAY, &hq, "", CONFIG);
        if !may_set_context {
            edit_config(&gateway, "DEV.ADMIN.SVRCONN", "GATE");
            hq.mqsc("DEFINE CHANNEL(GATE) CHLTYPE(SVRCONN) MCAUSER('gate')");
            hq.mqsc("SET AUTHREC OBJTYPE(QMGR) PRINCIPAL('gate') AUTHADD(CONNECT, INQ)");
            hq.mqsc(
                "SET AUTHREC PROFILE('**') OBJTYPE(QUEUE) PRINCIPAL('gate') AUTHADD(GET, PUT, BROWSE, INQ)",
            );
        }
        gateway.restart();
        check_reports(&hq, &gateway, may_set_context);
    }
}

#[test]
fn put_between_devices_gets_an_arrival_report() {
    let gateway = crate::groups::start(&[CONFIG]);
    let options = DeviceOptions::new(gateway.devices().to_string(), "SHOP1".parse().unwrap());
    let queue = "STOCK".parse().unwrap();
    let mut message = text_message(queue, "spare tills?");
    message.descriptor.report = ReportOptions::COA;
    message.descriptor.reply_to_q = "RECEIPTS".parse().unwrap();
    let report = integration_tests::swarm::runtime().block_on(async {
        let mut device = Device::open(options).await.unwrap();
        device.put(NewPut { queue, queue_manager: "SHOP2".parse().unwrap(), message }).await.unwrap();
        device.next(Duration::from_secs(20)).await.unwrap().expect("a report").message
    });
    assert_eq!(report.descriptor.feedback, Feedback::COA);
    assert_eq!(report.descriptor.reply_to_q_mgr.to_string(), "SHOP2");
}
