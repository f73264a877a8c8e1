//! Measures twenty simultaneous puts of 100 MB, by each route and by a mix, against the same mix one at a time.

use std::time::Instant;

use integration_tests::service::Service;
use integration_tests::swarm::Payload;
use integration_tests::uploads::{QUEUE, Route};

use crate::table::{Measure, Side, Table};
use crate::{program, scaled};

const BODY_BYTES: usize = 100_000_000;
const PUTS: usize = 20;
const CONFIG: &str =
    "[gateway]\nsegments = 'join'\n[devices]\nmessage_bytes_max = 104857600\nbytes_max = 4000000000\n";

pub(crate) async fn run(table: &mut Table) {
    let body = Payload::Binary(scaled(BODY_BYTES)).generate();
    let loads: [(_, &[Route], _); 8] = [
        ("mixed", &Route::ALL, PUTS),
        ("`send`", &[Route::Send], PUTS),
        ("MQ", &[Route::Mq], PUTS),
        ("segments", &[Route::Segments], PUTS),
        ("HTTP", &[Route::Http], PUTS),
        ("MQTT", &[Route::Mqtt], PUTS),
        ("native", &[Route::Native], PUTS),
        ("mixed, one at a time", &Route::ALL, 1),
    ];
    let mut sides = loads.map(|(name, routes, at_once)| Side { name, state: (routes, at_once) });
    let measure = async |&mut (routes, at_once): &mut (&[Route], usize)| {
        let mut service = Service::prepare(&program()).with_protocols().with_config(CONFIG);
        service.restart();
        for object in ["QMGR", "CHANNEL(DEV.APP.SVRCONN) CHLTYPE(SVRCONN)", &format!("QLOCAL({QUEUE})")] {
            service.mqsc(&format!("ALTER {object} MAXMSGL(104857600)"));
        }
        std::fs::write(service.folder().join("upload"), &body).unwrap();

        let started = Instant::now();
        for first in (0..PUTS).step_by(at_once) {
            std::thread::scope(|scope| {
                for number in first..first + at_once {
                    scope.spawn(routes[number % routes.len()].prepare(&service, number, body.clone()));
                }
            });
        }
        service.wait_until_transferred();
        vec![started.elapsed().as_secs_f64(), service.process().peak_kib() as f64 / 1_024.0]
    };
    let title = format!("{PUTS} puts of {} MB", body.len() / 1_000_000);
    table.once(&[Measure(&title, "s"), Measure("Peak memory for them", "MiB")], &mut sides, measure).await;
}
