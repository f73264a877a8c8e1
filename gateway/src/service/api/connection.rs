//! Builds a device's connection details, with a client command for each listener.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use mqe::DeviceId;
use mqe_tls::Acceptor;

use super::backend::Backend;
use super::routes::Context;
use crate::admin::ApiBuilder;
use crate::admin::params::{DevicePath, NoParams};
use crate::command_line::quote;
use crate::core::{Core, Stopped};
use crate::schema::Problem;
use crate::schema::connection::{ConnectionReport, DeviceEndpoint, TOKEN_WORD};
use crate::settings::DeviceProtocol;
use crate::{device, system};

/// The file for the CA. It is not `ca.pem`, so that saving it does not overwrite another CA.
const CA_FILE: &str = "mqe-gateway-ca.pem";

pub(super) fn routes(api: &mut ApiBuilder<Backend>) {
    api.get(
        "/devices/{device}/connection",
        "device-connection",
        "Get a device's connection details",
        connection,
    )
    .for_own_device();
}

/// A device, as its client must be configured.
struct Client {
    report: ConnectionReport,
    qos: u8,
    needs_token: bool,
    last_protocol: Option<String>,
}

async fn connection(context: Context, path: DevicePath, _: NoParams) -> Result<ConnectionReport, Problem> {
    let client = context.backend.core.query(move |core| Client::find(core, &path.device)).await??;
    let backend = Arc::clone(&context.backend);
    Ok(system::blocking(move || client.into_report(&backend)).await.map_err(|_| Stopped)?)
}

impl Client {
    fn find(core: &Core, device: &str) -> Result<Self, Problem> {
        let identity = core.identity(device)?;
        let id = DeviceId::new(&identity.id).map_err(Problem::malformed)?;
        let rules = core.placement.topic_rules(&id.name(), &core.stores);
        Ok(Self {
            report: device::describe_mqtt(id, &rules, core.mqtt_session(&id.name()).unwrap_or_default()),
            qos: rules.qos_min.max(1),
            needs_token: core.needs_token(&id.name()),
            last_protocol: identity.protocol,
        })
    }

    fn into_report(self, backend: &Backend) -> ConnectionReport {
        let mut listeners = Vec::from_iter(backend.open_listeners.devices.get().into_iter().flatten());
        listeners.sort_by_key(|(listener, address)| {
            let is_unused = self.last_protocol != Some(listener.protocol.to_string());
            let obstacles = [!listener.proxies.is_empty(), address.ip().is_loopback(), !listener.tls];
            (is_unused, listener.protocol as u8, listener.needs_certificate(), obstacles)
        });
        let certificates = Vec::from_iter(listeners.iter().map(|(listener, _)| {
            backend.reloader.certificates.for_devices(listener).and_then(Acceptor::served_certificate)
        }));
        let (mut endpoints, mut roots, machine) = (Vec::new(), BTreeSet::new(), system::host_name());
        for ((listener, address), certificate) in listeners.into_iter().zip(&certificates) {
            // Another listener's certificate is the best source for the public name of a plain listener.
            let other = certificates.iter().flatten().next().filter(|_| address.ip().is_unspecified());
            let names = certificate.as_ref().or(other).map_or(&[][..], |certificate| &certificate.hosts);
            let root = certificate.as_ref().and_then(|certificate| certificate.root_pem.as_deref());
            roots.extend(root);
            // A member's own address would be wrong after the next move of slots.
            let proxy = listener.proxies.last().filter(|_| backend.shard.is_some());
            let mut endpoint = DeviceEndpoint {
                protocol: listener.protocol.to_string(),
                host: choose_host(proxy.map_or(address.ip(), ipnet::IpNet::addr), names, &machine),
                port: address.port(),
                tls: listener.tls,
                needs_ca_file: root.is_some(),
                needs_certificate: listener.needs_certificate(),
                command: String::new(),
            };
            endpoint.command = self.command(listener.protocol, &endpoint);
            endpoints.push(endpoint);
        }
        let ca_pem = (!roots.is_empty()).then(|| String::from_iter(roots));
        ConnectionReport { endpoints, ca_pem, ca_file: CA_FILE.to_owned(), ..self.report }
    }

    fn command(&self, protocol: DeviceProtocol, endpoint: &DeviceEndpoint) -> String {
        let (DeviceEndpoint { host, port, .. }, id) = (endpoint, quote(&self.report.client_id));
        let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let tls = tls_options(protocol, endpoint, &self.report.client_id);
        let login = |text| if self.needs_token && !endpoint.needs_certificate { text } else { String::new() };
        match protocol {
            DeviceProtocol::Mqtt => {
                let filters = String::from_iter(
                    self.report.subscribe.iter().map(|filter| [" -t ", &quote(filter)].concat()),
                );
                let (host, login, qos) = (quote(host), login(format!(" -P {TOKEN_WORD}")), self.qos);
                format!(
                    "mosquitto_sub -h {host} -p {port}{tls} -i {id} -u {id}{login} -c -q {qos}{filters} -v"
                )
            }
            DeviceProtocol::Http => {
                let scheme = if endpoint.tls { "https" } else { "http" };
                let id = self.report.client_id.replace('%', "%25");
                let url = quote(&format!("{scheme}://{address}/v1/devices/{id}/messages/next?wait=30"));
                format!("curl -i{tls}{} {url}", login(format!(" --oauth2-bearer {TOKEN_WORD}")))
            }
            DeviceProtocol::Native => {
                let (login, address) = (login(format!("MQE_DEVICE_TOKEN={TOKEN_WORD} ")), quote(&address));
                // With `=`, an id that starts with a hyphen is not taken for an option.
                format!("{login}device-sim pull --gateway {address}{tls} --device={id} --state={id}.state")
            }
        }
    }
}

/// Returns the client's TLS options, each with a leading space.
fn tls_options(protocol: DeviceProtocol, endpoint: &DeviceEndpoint, id: &str) -> String {
    let (ca_option, system_cas, stem) = match protocol {
        DeviceProtocol::Mqtt => ("--cafile", " --tls-use-os-certs", quote(id)),
        // curl reads a password after an unescaped colon.
        DeviceProtocol::Http => ("--cacert", "", quote(&id.replace(':', r"\:"))),
        DeviceProtocol::Native => ("--ca", " --tls", quote(id)),
    };
    let trust =
        if endpoint.needs_ca_file { format!(" {ca_option} {CA_FILE}") } else { system_cas.to_owned() };
    match (endpoint.tls, endpoint.needs_certificate) {
        (false, _) => String::new(),
        (true, false) => trust,
        (true, true) => format!("{trust} --cert ./{stem}.pem --key ./{}.key", quote(id)),
    }
}

/// Chooses the name by which clients reach a listener, preferably among the `names` in its certificate.
fn choose_host(listen: IpAddr, names: &[String], machine: &str) -> String {
    let usable = names.iter().filter_map(|name| {
        let ip = name.parse::<IpAddr>().ok();
        let is_local = ip.map_or(name == "localhost", |ip| ip.is_loopback());
        let rank = [ip != Some(listen), is_local != listen.is_loopback(), name.contains('*')];
        (!is_local || listen.is_loopback() || listen.is_unspecified()).then_some((rank, name))
    });
    match usable.min_by_key(|(rank, _)| *rank) {
        Some((_, name)) => name.replace('*', machine.split('.').next().unwrap_or(machine)),
        None if listen.is_unspecified() => machine.to_owned(),
        None => listen.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_suits_listener_and_certificate() {
        for (listen, names, expected) in [
            ("0.0.0.0", "localhost ::1 *.example.com gate.example.com", "gate.example.com"),
            ("0.0.0.0", "localhost 127.0.0.1", "localhost"),
            ("::", "*.example.com", "node1.example.com"),
            ("::", "", "node1.lan"),
            ("127.0.0.1", "gate.example.com localhost", "localhost"),
            ("192.0.2.1", "gate.example.com 192.0.2.1", "192.0.2.1"),
            ("192.0.2.1", "localhost gate.example.com", "gate.example.com"),
            ("192.0.2.1", "localhost", "192.0.2.1"),
        ] {
            let names = Vec::from_iter(names.split_whitespace().map(str::to_owned));
            assert_eq!(choose_host(listen.parse().unwrap(), &names, "node1.lan"), expected);
        }
    }
}
