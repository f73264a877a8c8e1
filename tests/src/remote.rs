//! A setup with a remote source. One service acts as the applications' queue manager, and the other is a
//! gateway that connects to it as an MQ client.

use std::net::SocketAddr;

use crate::service::Service;

/// The configuration of the applications' queue manager.
const QUEUE_MANAGER: &str = "[queue_manager]\nname = \"HQ\"\n[gateway]\nname = \"GATEHQ\"\n";

/// The objects that the queue manager's administrator defines for the gateway.
pub const DEFINITIONS: &str = "DEFINE QLOCAL(GATE1) USAGE(XMITQ) MAXDEPTH(999999999) MAXMSGL(104857600)\n\
                               DEFINE QLOCAL(MQE.SYNCQ) DEFPSIST(YES)\n";

/// Prepares a queue manager named HQ with the objects that a gateway needs, without starting it.
pub fn queue_manager(program: &str) -> Service {
    let service = Service::prepare(program).with_names("HQ", "GATEHQ").with_config(QUEUE_MANAGER);
    let script = service.folder().join("gateway.mqsc");
    std::fs::write(&script, DEFINITIONS).unwrap();
    service.with_args(&["--mqsc", &script.display().to_string()])
}

/// Prepares a gateway with `hq` as its source, without starting it. `source` holds extra keys for
/// `[[source]]`, and `extra_config` other configuration.
pub fn gateway(program: &str, hq: &Service, source: &str, extra_config: &str) -> Service {
    gateway_at(program, hq.mq(), source, extra_config)
}

/// Like `gateway`, but connects to the queue manager at `address`.
pub fn gateway_at(program: &str, address: SocketAddr, source: &str, extra_config: &str) -> Service {
    let connect = format!("DEV.ADMIN.SVRCONN/TCP/127.0.0.1({})", address.port());
    let config = format!("{extra_config}\n[[source]]\nname = \"hq\"\nconnect = \"{connect}\"\n{source}\n");
    Service::prepare(program).with_config(&config)
}
