//! The nodes of a highly available gateway, on a private PostgreSQL cluster.

use std::ops::{Deref, DerefMut, Index, IndexMut};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use toml::{Table, Value};

use crate::postgres::{self, Cluster};
use crate::process::{self, Process, ProcessOutput};
use crate::service::Service;
use crate::wait;

/// The lease duration, unless the test's configuration sets one.
pub const LEASE_MS: i64 = 3_000;
const TIMEOUT: Duration = Duration::from_secs(90);

/// Returns the path of a file in `gateway/examples/ha`.
pub fn example(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../gateway/examples/ha").join(name)
}

/// The role that a node last announced on standard output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The node is not running.
    Down,
    /// The node has not announced a role yet.
    Starting,
    /// The node follows the database.
    Standby,
    /// The node serves clients.
    Active,
}

/// A [`Service`] with an `[ha]` section. Start it with [`Node::start`], which does not expect it to become
/// ready.
#[derive(Debug)]
pub struct Node {
    service: Service,
    name: String,
    role: Role,
    is_frozen: bool,
}

impl Node {
    /// Prepares a node of the cluster's gateway. A cluster without replicas gets `replication = "external"`.
    ///
    /// `config` is the rest of the configuration. Keys in its `[ha]` section replace those set here.
    pub fn new(service: Service, cluster: &Cluster, name: &str, config: &str) -> Self {
        let replication = if cluster.size() == 1 { "external" } else { "synchronous" };
        Self::with_database(service, &cluster.connection(), replication, name, config)
    }

    /// Like `new`, but for any database, given its connection string and the value of `replication`.
    pub fn with_database(
        service: Service,
        connection: &str,
        replication: &str,
        name: &str,
        config: &str,
    ) -> Self {
        let password = service.folder().join("db.password");
        std::fs::write(&password, postgres::PASSWORD).unwrap();
        std::fs::set_permissions(&password, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
        let mut table: Table = config.parse().unwrap();
        let defaults: [(&str, &str, Value); 6] = [
            ("ha", "postgres", connection.into()),
            ("ha", "password_file", password.to_str().unwrap().into()),
            ("ha", "node", name.into()),
            ("ha", "lease_ms", LEASE_MS.into()),
            ("ha", "replication", replication.into()),
            ("store", "directory", service.data().to_str().unwrap().into()),
        ];
        for (section, key, value) in defaults {
            let section = table.entry(section).or_insert(Table::new().into());
            section.as_table_mut().unwrap().entry(key).or_insert(value);
        }
        Self::single(service.with_config(&table.to_string()), name)
    }

    /// Makes a node of a service that has its configuration, with or without an `[ha]` section.
    pub fn single(service: Service, name: &str) -> Self {
        Self { service, name: name.into(), role: Role::Down, is_frozen: false }
    }

    /// Returns the value of `[ha] node`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Starts the node on its previous ports, without waiting.
    #[track_caller]
    pub fn start(&mut self) {
        self.service.launch();
        (self.role, self.is_frozen) = (Role::Starting, false);
    }

    /// Returns the current role. A frozen node keeps its last role.
    pub fn role(&mut self) -> Role {
        if !self.service.is_running() {
            return Role::Down;
        }
        while let Some(line) = self.service.process().try_line() {
            match line.split(' ').next() {
                Some("standby") => self.role = Role::Standby,
                Some("ready") => self.role = Role::Active,
                _ => panic!("node {} printed {line:?}", self.name),
            }
        }
        self.role
    }

    /// Waits until the node has `role`.
    #[track_caller]
    pub fn wait_until(&mut self, role: Role) {
        wait::until(&format!("node {} is {role:?}", self.name), TIMEOUT, || {
            let now = self.role();
            assert!(now == role || now != Role::Down, "node {} has exited", self.name);
            (now == role).then_some(())
        });
    }

    /// Kills the node and deletes its data directory.
    #[track_caller]
    pub fn destroy(&mut self) {
        self.service.kill();
        if self.data().exists() {
            std::fs::remove_dir_all(self.data()).unwrap();
        }
    }

    /// Suspends the node with SIGSTOP. Its ports still accept connections.
    pub fn freeze(&mut self) {
        self.service.process().freeze();
        self.is_frozen = true;
    }

    /// Resumes a frozen node. It counts as active until it has noticed a takeover, so wait for
    /// [`Role::Standby`].
    pub fn resume(&mut self) {
        self.service.process().resume();
        self.is_frozen = false;
    }

    /// Builds the command `mqe-gateway ha ARGS` with this node's configuration.
    pub fn ha_command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(self.program());
        command.current_dir(self.folder()).arg("ha").args(args).arg("--config").arg(self.config_file());
        command
    }

    /// Runs `mqe-gateway ha ARGS` to completion.
    #[track_caller]
    pub fn ha(&self, args: &[&str]) -> ProcessOutput {
        Process::run("ha", self.ha_command(args), process::folder().path(), TIMEOUT)
    }
}

impl Deref for Node {
    type Target = Service;

    fn deref(&self) -> &Service {
        &self.service
    }
}

impl DerefMut for Node {
    fn deref_mut(&mut self) -> &mut Service {
        &mut self.service
    }
}

/// All nodes of one gateway, indexed from 0 and named `a`, `b` and so on.
#[derive(Debug)]
pub struct Nodes(pub Vec<Node>);

impl Nodes {
    /// Starts `count` nodes with MQTT and HTTP listeners. Node 0 is active and the others are standbys.
    #[track_caller]
    pub fn start(program: &str, cluster: &Cluster, count: usize, config: &str) -> Self {
        let node = |name: char| {
            Node::new(Service::prepare(program).with_protocols(), cluster, &name.to_string(), config)
        };
        Self::start_all(('a'..='z').take(count).map(node))
    }

    /// Starts prepared nodes, the first as the active one.
    #[track_caller]
    pub fn start_all(nodes: impl IntoIterator<Item = Node>) -> Self {
        let mut nodes: Vec<Node> = nodes.into_iter().collect();
        for (index, node) in nodes.iter_mut().enumerate() {
            node.start();
            node.wait_until(if index == 0 { Role::Active } else { Role::Standby });
        }
        Self(nodes)
    }

    /// Returns the index of an active node that is not frozen, if there is one.
    pub fn try_active(&mut self) -> Option<usize> {
        self.0.iter_mut().position(|node| node.role() == Role::Active && !node.is_frozen)
    }

    /// Waits for an active node that is not frozen, and returns its index.
    #[track_caller]
    pub fn active(&mut self) -> usize {
        wait::until("an active node", TIMEOUT, || self.try_active())
    }

    /// Returns the MQ listeners of all nodes as a CONNAME.
    pub fn conname(&self) -> String {
        self.list(|node| format!("127.0.0.1({})", node.mq().port()))
    }

    /// Returns one value for each node, separated by commas, as in `nodes.list(Service::devices)`.
    pub fn list<T: ToString>(&self, value: impl Fn(&Service) -> T) -> String {
        self.0.iter().map(|node| value(node).to_string()).collect::<Vec<_>>().join(",")
    }
}

impl Index<usize> for Nodes {
    type Output = Node;

    fn index(&self, node: usize) -> &Node {
        &self.0[node]
    }
}

impl IndexMut<usize> for Nodes {
    fn index_mut(&mut self, node: usize) -> &mut Node {
        &mut self.0[node]
    }
}
