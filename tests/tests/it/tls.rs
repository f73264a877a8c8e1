//! TLS on the MQ and device listeners, on outgoing connections, and against other TLS implementations.

mod channels;
pub(crate) mod devices;
mod files;
mod foreign;
mod rotation;

use std::time::Duration;

use integration_tests::service::Service;
use integration_tests::tls::Pki;

use crate::GATEWAY;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Starts a service with TLS on the MQ and device listeners. `extra_config` is appended to its `[devices]`
/// section.
fn start_with_tls(pki: &Pki, extra_config: &str) -> Service {
    let config = format!(
        "{}[queue_manager]\ntls = true\n[devices]\ntls = true\n{extra_config}\n",
        pki.config_section()
    );
    let mut service = Service::prepare(GATEWAY).with_config(&config);
    service.restart();
    service
}

fn alter_app_channel(service: &Service, attributes: &str) {
    service.mqsc(&format!("ALTER CHANNEL(DEV.APP.SVRCONN) CHLTYPE(SVRCONN) {attributes}"));
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is missing in:\n{text}");
}
