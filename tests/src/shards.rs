//! A sharded gateway: the hub GATE1, the members M1, M2 and so on, and HAProxy in front of them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::{Index, IndexMut};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use toml::Table;

use crate::ha::{Node, Role};
use crate::peers::LinkProxy;
use crate::postgres::Cluster;
use crate::process::{self, Process, ProcessOutput};
use crate::service::{Service, free_address};
use crate::{tools, wait};

const TIMEOUT: Duration = Duration::from_secs(120);

/// How to configure the gateways.
#[derive(Debug, Default, Clone, Copy)]
pub struct Layout<'a> {
    /// The number of members besides the hub.
    pub members: usize,
    /// The configuration of every gateway.
    pub config: &'a str,
    /// Further configuration of the hub.
    pub hub_config: &'a str,
    /// The database that mirrors them all.
    pub database: Option<&'a Cluster>,
    /// Whether each has a second node in [`Shards::standbys`], which needs the database.
    pub has_standbys: bool,
    /// Whether their links pass through [`Shards::links`].
    pub has_link_proxy: bool,
}

/// The hub, at index 0, and the members.
#[derive(Debug)]
pub struct Shards {
    /// The gateways.
    pub gateways: Vec<Node>,
    /// The second node of each gateway, which the test starts.
    pub standbys: Vec<Node>,
    /// The proxy for the links between them.
    pub links: LinkProxy,
    /// The addresses at which the others reach the nodes of each gateway, separated by commas.
    addresses: Vec<String>,
}

/// A running HAProxy.
#[derive(Debug)]
pub struct Haproxy {
    _process: Process,
    listeners: BTreeMap<String, SocketAddr>,
}

impl Shards {
    /// Starts the gateways, without adding the members to the hub.
    #[track_caller]
    pub fn start(program: &str, layout: Layout<'_>) -> Self {
        let mut shards = Self::prepare(program, layout);
        shards.gateways.iter_mut().for_each(Node::start);
        shards.gateways.iter_mut().for_each(|gateway| gateway.wait_until(Role::Active));
        shards
    }

    /// Writes the configurations.
    pub fn prepare(program: &str, layout: Layout<'_>) -> Self {
        let links = LinkProxy::default();
        let nodes: &[&str] = if layout.has_standbys { &["a", "b"] } else { &["a"] };
        let listeners = Vec::from_iter(
            (0..=layout.members).map(|_| Vec::from_iter(nodes.iter().map(|_| free_address()))),
        );
        let reach = |own: &SocketAddr| if layout.has_link_proxy { links.forward_to(*own) } else { *own };
        let join =
            |own: &Vec<SocketAddr>| Vec::from_iter(own.iter().map(|it| reach(it).to_string())).join(",");
        let addresses = Vec::from_iter(listeners.iter().map(join));
        let prepare = |index: usize, node: usize| {
            let listen = listeners[index][node];
            let service = Service::prepare(program).with_protocols();
            std::fs::write(service.folder().join("sharding.secret"), "s".repeat(32)).unwrap();
            let member = if index == 0 { String::new() } else { name(index) };
            let own = format!(
                "devices.listen = '{}'\nmqtt.listen = '{}'\nhttp.listen = '{}'\nadmin.monitoring_listen = '{}'\n\
                 [sharding]\nlisten = '{listen}'\nsecret_file = 'sharding.secret'\nhub = '{}'\nmember = '{member}'",
                service.devices(),
                service.mqtt(),
                service.http(),
                free_address(),
                addresses[0],
            );
            let config = merge(&[&own, layout.config, if index == 0 { layout.hub_config } else { "" }]);
            match layout.database {
                Some(cluster) => Node::new(service, cluster, nodes[node], &config),
                None => Node::single(service.with_config(&config), &name(index)),
            }
        };
        let gateways = (0..=layout.members).map(|index| prepare(index, 0)).collect();
        let standbys =
            (0..=layout.members).filter(|_| layout.has_standbys).map(|index| prepare(index, 1)).collect();
        Self { gateways, standbys, links, addresses }
    }

    /// Returns the address to pass to `members add`.
    pub fn address(&self, index: usize) -> &str {
        &self.addresses[index]
    }

    /// Runs `members` at the hub, with space-separated arguments.
    #[track_caller]
    pub fn members(&self, args: &str) -> ProcessOutput {
        let mut command = Command::new(self[0].program());
        command.arg("members").args(args.split(' ')).arg("--data").arg(self[0].data());
        Process::run("members", command, process::folder().path(), TIMEOUT)
    }

    /// Adds a member, and waits until it has its slots.
    #[track_caller]
    pub fn add(&self, index: usize) {
        self.members(&format!("add {} --address {}", name(index), self.address(index))).assert_success();
    }

    /// Returns the hub's report on the members.
    #[track_caller]
    pub fn report(&self) -> Value {
        serde_json::from_str(&self[0].get("/members").1).unwrap()
    }

    /// Returns `true` if no slot has yet to move.
    #[track_caller]
    pub fn is_settled(&self) -> bool {
        let report = self.report();
        report["slots_to_move"] == 0 && report["step"].is_null()
    }

    /// Returns the index of the gateway that has a device, which must exist.
    #[track_caller]
    pub fn owner(&self, device: &str) -> usize {
        (1..self.gateways.len()).find(|index| self[*index].device(device).is_some()).unwrap_or(0)
    }

    /// Starts a gateway that is not running, and waits until it serves.
    #[track_caller]
    pub fn restart(&mut self, index: usize) {
        self[index].start();
        self[index].wait_until(Role::Active);
    }

    /// Starts HAProxy with the configuration that the hub prints. Its files must be in the hub's folder.
    #[track_caller]
    pub fn haproxy(&self) -> Haproxy {
        let hub = &self[0];
        let mut haproxy = Command::new(tools::program("haproxy"));
        let config: Table = std::fs::read_to_string(hub.config_file()).unwrap().parse().unwrap();
        let report = self.report();
        let names = report["members"][0]["listeners"].as_object().unwrap().keys();
        let listeners = BTreeMap::from_iter(names.map(|name| (name.clone(), free_address())));
        let ports = listeners.iter().map(|(name, address)| format!(" --port {name}={}", address.port()));
        let options = format!(
            "--config under-test.toml --bind 127.0.0.1 --folder . --hub {}{}",
            config["admin"]["monitoring_listen"].as_str().unwrap(),
            String::from_iter(ports)
        );
        for (file, options) in [("mqe-gateway.lua", "--script"), ("haproxy.cfg", &options)] {
            let mut print = Command::new(hub.program());
            print.args(["members", "haproxy"]).args(options.split(' ')).current_dir(hub.folder());
            let text = Process::run("members", print, hub.folder(), TIMEOUT).assert_success().stdout;
            std::fs::write(hub.folder().join(file), text).unwrap();
        }
        haproxy.args(["-db", "-f", "haproxy.cfg"]).current_dir(hub.folder());
        let process = Process::start("haproxy", haproxy, hub.folder());
        let proxy = Haproxy { _process: process, listeners };
        wait::until("HAProxy's first table", TIMEOUT, || proxy.responds().then_some(()));
        proxy
    }
}

impl Haproxy {
    /// Returns its address for a listener.
    pub fn address(&self, listener: &str) -> SocketAddr {
        self.listeners[listener]
    }

    fn responds(&self) -> bool {
        use std::io::{Read, Write};
        std::net::TcpStream::connect(self.address("http")).is_ok_and(|mut stream| {
            stream.write_all(b"GET / HTTP/1.0\r\n\r\n").is_ok() && stream.read_exact(&mut [0]).is_ok()
        })
    }
}

impl Index<usize> for Shards {
    type Output = Node;

    fn index(&self, index: usize) -> &Node {
        &self.gateways[index]
    }
}

impl IndexMut<usize> for Shards {
    fn index_mut(&mut self, index: usize) -> &mut Node {
        &mut self.gateways[index]
    }
}

/// Returns the name of the member with this index.
pub fn name(index: usize) -> String {
    if index == 0 { "GATE1".to_owned() } else { format!("M{index}") }
}

/// Joins configurations, whose sections may repeat.
fn merge(configs: &[&str]) -> String {
    let mut merged = Table::new();
    for (name, section) in configs.iter().flat_map(|config| config.parse::<Table>().unwrap()) {
        match (merged.get_mut(&name), section) {
            (Some(toml::Value::Table(known)), toml::Value::Table(keys)) => known.extend(keys),
            (_, section) => _ = merged.insert(name, section),
        }
    }
    merged.to_string()
}
