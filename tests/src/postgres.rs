//! A private PostgreSQL cluster on loopback ports: a primary and its streaming replicas.
//!
//! The servers are numbered, and 0 is the first primary. The superuser and replication use Unix sockets in
//! the cluster's directory; over TCP there is only [`USER`], with a password.

use std::io::{self, Write};
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::process::{self, Process};
use crate::service::free_address;
use crate::tls::Pki;
use crate::{tools, wait};

/// An ordinary role, which owns [`DATABASE`].
pub const USER: &str = "gate";
/// The SCRAM password of [`USER`].
pub const PASSWORD: &str = "database-password";
/// The database for gateways.
pub const DATABASE: &str = "mqe";

/// The value of `synchronous_standby_names`. Server N replicates under the name `dbN`.
pub const STANDBY_NAMES: &str = "ANY 1 (db0, db1, db2, db3)";

/// PostgreSQL refuses to run as root, so root runs it as `nobody`.
const NOBODY: u32 = 65_534;
const TMPFS: &str = "/dev/shm";
const TMPFS_BYTES_MIN: u64 = 4 << 30;
const TIMEOUT: Duration = Duration::from_secs(90);

const SETTINGS: &str = "listen_addresses = '127.0.0.1'\nshared_buffers = 32MB\n\
    wal_keep_size = 256MB\nwal_retrieve_retry_interval = 200ms\ndynamic_shared_memory_type = mmap\n";
const ACCESS: &str =
    "local all all trust\nlocal replication all trust\nhost all gate 127.0.0.1/32 scram-sha-256\n";

/// Returns the `bin` directory of the newest PostgreSQL server installed by Debian.
#[track_caller]
pub fn bin_dir() -> PathBuf {
    let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let folders = versions.map(|version| version.path().join("bin"));
    let found = folders.filter(|folder| folder.join("initdb").is_file()).max();
    tools::require(found.is_some(), "PostgreSQL in /usr/lib/postgresql");
    found.unwrap()
}

/// Returns a directory in which [`unprivileged_command`] commands can write.
pub fn private_folder() -> TempDir {
    let folder = process::folder();
    chown_to_nobody(folder.path());
    folder
}

/// Returns a private directory on tmpfs, if this is a short run and there is enough space.
///
/// On a disk, the syncs of clusters that start together stall each other for longer than a lease. The tests
/// only kill processes, so they do not need durable syncs.
fn memory_folder() -> Option<TempDir> {
    let space = rustix::fs::statvfs(TMPFS).ok()?;
    let has_space = !tools::is_full_run() && space.f_bavail * space.f_frsize >= TMPFS_BYTES_MIN;
    has_space.then(|| tempfile::tempdir_in(TMPFS).ok())?.inspect(|folder| chown_to_nobody(folder.path()))
}

/// Returns a command that does not run as root, and that receives SIGQUIT when the thread that started it
/// exits.
pub fn unprivileged_command(program: impl AsRef<Path>, folder: &Path) -> Command {
    // With a bare name and another PATH, the standard library would fork this large process.
    let mut command = Command::new(tools::program("setpriv"));
    if rustix::process::geteuid().is_root() {
        command.args([&format!("--reuid={NOBODY}"), &format!("--regid={NOBODY}"), "--clear-groups"]);
    }
    command.arg("--pdeathsig=QUIT").arg(program.as_ref()).current_dir(folder);
    command.env_clear().env("PATH", "/usr/bin:/bin").env("HOME", folder).stdin(Stdio::null());
    command
}

fn chown_to_nobody(path: &Path) {
    if rustix::process::geteuid().is_root() {
        chown(path, Some(NOBODY), Some(NOBODY)).unwrap();
    }
}

/// Runs a command with `input` on standard input. Returns its standard output, or its standard error if it
/// fails.
fn try_run(command: &mut Command, input: &[u8]) -> io::Result<Vec<u8>> {
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // Ignore write errors, because a command that exits early reports the cause itself.
    let _ = child.stdin.take().unwrap().write_all(input);
    let output = child.wait_with_output().unwrap();
    if output.status.success() {
        Ok(output.stdout)
    } else {
        Err(io::Error::other(String::from_utf8_lossy(&output.stderr)))
    }
}

#[track_caller]
fn run(command: &mut Command, input: &[u8]) -> Vec<u8> {
    try_run(command, input).unwrap_or_else(|error| panic!("{command:?}: {error}"))
}

/// A copy of a server's directory.
#[derive(Clone)]
pub struct Backup(Vec<u8>);

impl std::fmt::Debug for Backup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Backup({} bytes)", self.0.len())
    }
}

impl Backup {
    fn from_directory(directory: &Path) -> Self {
        Self(run(unprivileged_command("tar", directory).args(["-c", "."]), b""))
    }

    /// Returns the data directory that every server starts from. `initdb` runs once per test binary.
    fn initial(bin_dir: &Path) -> &'static Self {
        static INITIAL: OnceLock<Backup> = OnceLock::new();
        INITIAL.get_or_init(|| {
            let folder = private_folder();
            let command = |name| unprivileged_command(bin_dir.join(name), folder.path());
            run(
                command("initdb").args([
                    "-D",
                    "data",
                    "-U",
                    "postgres",
                    "-E",
                    "UTF8",
                    "--no-locale",
                    "--no-sync",
                ]),
                b"",
            );
            let script = format!(
                "CREATE ROLE {USER} LOGIN PASSWORD '{PASSWORD}'\nCREATE DATABASE {DATABASE} OWNER {USER}\n"
            );
            run(command("postgres").args(["--single", "-F", "-D", "data", "postgres"]), script.as_bytes());
            let data = folder.path().join("data");
            std::fs::write(data.join("postgresql.conf"), SETTINGS).unwrap();
            std::fs::write(data.join("pg_hba.conf"), ACCESS).unwrap();
            Self::from_directory(&data)
        })
    }
}

#[derive(Debug)]
struct Server {
    port: u16,
    process: Option<Process>,
}

/// A primary and its replicas.
#[derive(Debug)]
pub struct Cluster {
    servers: Vec<Server>,
    primary: usize,
    bin_dir: PathBuf,
    uses_tls: bool,
    folder: TempDir,
}

impl Cluster {
    /// Starts a primary and its replicas. Each commit must reach at least one replica.
    #[track_caller]
    pub fn start(replicas: usize) -> Self {
        Self::start_in(replicas, memory_folder().unwrap_or_else(private_folder))
    }

    /// Starts a cluster in `folder`. Benchmarks use this to run on a physical disk.
    #[track_caller]
    pub fn start_in(replicas: usize, folder: TempDir) -> Self {
        let servers = (0..=replicas).map(|_| Server { port: free_address().port(), process: None }).collect();
        let mut cluster = Self { servers, primary: 0, bin_dir: bin_dir(), uses_tls: false, folder };
        for server in 0..=replicas {
            cluster.restore(server, Backup::initial(&cluster.bin_dir));
            if replicas > 0 {
                cluster.append_setting(server, &format!("synchronous_standby_names = '{STANDBY_NAMES}'"));
            }
            if server > 0 {
                cluster.make_replica(server);
            }
            cluster.start_server(server);
        }
        cluster.wait_until_replicas(replicas);
        cluster
    }

    /// Makes all servers offer TLS with the server certificate of `pki`, and [`Self::connection`] require it.
    #[track_caller]
    pub fn use_tls(&mut self, pki: &Pki) {
        for server in 0..self.servers.len() {
            for (from, to) in [("server.pem", "server.crt"), ("server.key", "server.key")] {
                let file = self.directory(server).join(to);
                std::fs::copy(pki.file(from), &file).unwrap();
                chown_to_nobody(&file);
            }
            self.set(server, "ssl", "on");
        }
        self.uses_tls = true;
    }

    /// Returns the number of servers.
    pub fn size(&self) -> usize {
        self.servers.len()
    }

    /// Returns the index of the current primary.
    pub fn primary(&self) -> usize {
        self.primary
    }

    /// Returns a server's port on 127.0.0.1.
    pub fn port(&self, server: usize) -> u16 {
        self.servers[server].port
    }

    /// Returns the process ids of the running servers.
    pub fn process_ids(&self) -> Vec<u32> {
        self.servers.iter().filter_map(|server| server.process.as_ref().map(Process::id)).collect()
    }

    /// Returns a server's data directory.
    pub fn directory(&self, server: usize) -> PathBuf {
        self.folder.path().join(server.to_string())
    }

    /// Returns a connection string that lists all servers. It contains no password.
    pub fn connection(&self) -> String {
        connection(&self.servers.iter().map(|server| server.port).collect::<Vec<_>>(), self.uses_tls)
    }

    /// Runs statements in [`DATABASE`] as the superuser. Returns the rows, with `|` between columns.
    #[track_caller]
    pub fn sql(&self, server: usize, statements: &str) -> String {
        self.try_sql(server, statements).unwrap_or_else(|error| panic!("{statements}: {error}"))
    }

    /// Like `sql`, but returns the error message if a statement fails.
    pub fn try_sql(&self, server: usize, statements: &str) -> io::Result<String> {
        let mut psql = self.client("psql", server);
        psql.args(["-XAtq", "-v", "ON_ERROR_STOP=1", DATABASE]);
        try_run(&mut psql, statements.as_bytes())
            .map(|rows| String::from_utf8_lossy(&rows).trim_end().to_owned())
    }

    /// Starts statements as [`USER`], without waiting for them.
    pub fn spawn_sql(&self, server: usize, statements: &str) -> Process {
        let mut psql = self.client("psql", server);
        psql.args(["-X", "-U", USER, "-c", statements, DATABASE]);
        Process::start("psql", psql, self.folder.path())
    }

    /// Starts one of PostgreSQL's client programs as the superuser, without waiting for it.
    pub fn spawn_client(&self, server: usize, name: &str, args: &[&str]) -> Process {
        let mut client = self.client(name, server);
        client.args(args);
        Process::start(name, client, self.folder.path())
    }

    /// Waits until `query` returns `expected`.
    #[track_caller]
    pub fn wait_until_sql(&self, server: usize, query: &str, expected: &str) {
        wait::until(&format!("{query} = {expected}"), TIMEOUT, || {
            let matches = self.try_sql(server, query).is_ok_and(|rows| rows == expected);
            matches.then_some(()).or_else(|| {
                wait::pause(Duration::from_millis(30));
                None
            })
        });
    }

    /// Waits until `count` replicas are streaming from the primary.
    #[track_caller]
    pub fn wait_until_replicas(&self, count: usize) {
        let query = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'";
        self.wait_until_sql(self.primary, query, &count.to_string());
    }

    /// Waits until a replica has replayed everything that the primary has committed so far.
    #[track_caller]
    pub fn wait_until_replayed(&self, replica: usize) {
        let position = self.sql(self.primary, "SELECT pg_current_wal_flush_lsn()");
        self.wait_until_sql(replica, &format!("SELECT pg_last_wal_replay_lsn() >= '{position}'"), "t");
    }

    /// Changes a setting of a running server persistently, and waits until the server has reloaded its
    /// configuration.
    #[track_caller]
    pub fn set(&self, server: usize, name: &str, value: &str) {
        let loaded = self.sql(server, "SELECT pg_conf_load_time()");
        self.sql(server, &format!("ALTER SYSTEM SET {name} = $${value}$$; SELECT pg_reload_conf();"));
        self.wait_until_sql(server, &format!("SELECT pg_conf_load_time() > '{loaded}'"), "t");
    }

    /// Starts a stopped server, and waits until it accepts queries.
    #[track_caller]
    pub fn start_server(&mut self, server: usize) {
        assert!(self.servers[server].process.is_none(), "server {server} is running");
        let mut command = unprivileged_command(self.bin_dir.join("postgres"), self.folder.path());
        command.arg("-D").arg(self.directory(server)).arg("-k").arg(self.folder.path());
        command.args(["-p", &self.port(server).to_string()]);
        self.servers[server].process =
            Some(Process::start_on_parked_thread(&format!("postgres-{server}"), command, self.folder.path()));
        wait::until("the server to accept queries", TIMEOUT, || {
            let is_running = self.servers[server].process.as_mut().is_some_and(Process::is_running);
            assert!(is_running, "server {server} has exited");
            self.try_sql(server, "SELECT 1").ok()
        });
    }

    /// Shuts a server down cleanly.
    #[track_caller]
    pub fn stop_server(&mut self, server: usize) {
        self.stop_with(server, Signal::INT);
    }

    /// Stops a server and its backends immediately, so that its next start is a crash recovery.
    #[track_caller]
    pub fn kill_server(&mut self, server: usize) {
        self.stop_with(server, Signal::QUIT);
    }

    /// Promotes a replica, and points the other running replicas at it. The old primary is left as it is.
    #[track_caller]
    pub fn promote(&mut self, replica: usize) {
        assert_eq!(self.sql(replica, "SELECT pg_promote()"), "t");
        self.primary = replica;
        for server in 0..self.servers.len() {
            if self.try_sql(server, "SELECT pg_is_in_recovery()").is_ok_and(|rows| rows == "t") {
                self.set(server, "primary_conninfo", &self.upstream(server));
            }
        }
    }

    /// Returns the running replica that has received the most WAL, which is the one that a failover must
    /// choose.
    #[track_caller]
    pub fn best_replica(&self) -> usize {
        let query = "SELECT greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) - '0/0' WHERE pg_is_in_recovery()";
        let received = |server| Some((self.try_sql(server, query).ok()?.parse::<u64>().ok()?, server));
        (0..self.servers.len()).filter_map(received).max().expect("a replica is running").1
    }

    /// Replaces a stopped server with a new replica of the primary, and starts it.
    #[track_caller]
    pub fn rejoin(&mut self, server: usize) {
        let directory = self.empty_directory(server);
        run(
            self.client("pg_basebackup", self.primary).args(["--no-sync", "-c", "fast", "-D"]).arg(directory),
            b"",
        );
        self.make_replica(server);
        self.start_server(server);
    }

    /// Copies a stopped server's directory.
    #[track_caller]
    pub fn backup(&self, server: usize) -> Backup {
        assert!(self.servers[server].process.is_none(), "server {server} is running");
        Backup::from_directory(&self.directory(server))
    }

    /// Replaces a stopped server's directory with `backup`.
    #[track_caller]
    pub fn restore(&self, server: usize, backup: &Backup) {
        run(unprivileged_command("tar", &self.empty_directory(server)).arg("-xp"), &backup.0);
    }

    /// Returns a server's whole log.
    pub fn log(&self, server: usize) -> String {
        std::fs::read_to_string(self.folder.path().join(format!("postgres-{server}.log"))).unwrap_or_default()
    }

    #[track_caller]
    fn empty_directory(&self, server: usize) -> PathBuf {
        assert!(self.servers[server].process.is_none(), "server {server} is running");
        let directory = self.directory(server);
        if directory.exists() {
            std::fs::remove_dir_all(&directory).unwrap();
        }
        run(unprivileged_command("mkdir", self.folder.path()).arg("-m700").arg(&directory), b"");
        directory
    }

    fn client(&self, name: &str, server: usize) -> Command {
        let mut command = unprivileged_command(self.bin_dir.join(name), self.folder.path());
        command.arg("-h").arg(self.folder.path()).args([
            "-U",
            "postgres",
            "-p",
            &self.port(server).to_string(),
        ]);
        command
    }

    fn upstream(&self, replica: usize) -> String {
        format!(
            "host={} port={} user=postgres application_name=db{replica}",
            self.folder.path().display(),
            self.port(self.primary)
        )
    }

    fn make_replica(&self, server: usize) {
        run(unprivileged_command("touch", &self.directory(server)).arg("standby.signal"), b"");
        self.append_setting(server, &format!("primary_conninfo = '{}'", self.upstream(server)));
    }

    fn append_setting(&self, server: usize, line: &str) {
        let file =
            std::fs::File::options().append(true).open(self.directory(server).join("postgresql.auto.conf"));
        writeln!(file.unwrap(), "{line}").unwrap();
    }

    #[track_caller]
    fn stop_with(&mut self, server: usize, signal: Signal) {
        let process = self.servers[server].process.take().expect("the server is running");
        process.signal(signal);
        process.wait(TIMEOUT);
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // SIGKILL would leak the backends and the shared memory.
        for process in self.servers.iter_mut().filter_map(|server| server.process.as_mut()) {
            process.stop_with(Signal::QUIT);
        }
    }
}

/// Returns the connection string of [`USER`] for servers on these loopback ports.
pub fn connection(ports: &[u16], uses_tls: bool) -> String {
    let hosts = vec!["127.0.0.1"; ports.len()].join(",");
    let ports = ports.iter().map(u16::to_string).collect::<Vec<_>>().join(",");
    let mode = if uses_tls { "require" } else { "disable" };
    format!("host={hosts} port={ports} user={USER} dbname={DATABASE} sslmode={mode}")
}
