//! Tests a failover of the database under Patroni, with the settings of `gateway/examples/ha/patroni.yml`.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use integration_tests::postgres::{self, DATABASE, PASSWORD, USER, private_folder, unprivileged_command};
use integration_tests::process::Process;
use integration_tests::seed::Seed;
use integration_tests::service::free_address;
use integration_tests::{ha, tools, wait};
use rustix::process::{Pid, Signal};

use super::TIMEOUT;
use super::load::BackgroundLoad;

const SUPERUSER_PASSWORD: &str = "superuser-password";

/// Patroni and its PostgreSQL server. Dropping it stops both immediately, as the loss of their host would.
struct Member {
    patroni: Process,
    directory: PathBuf,
    database: SocketAddr,
    api: SocketAddr,
}

impl Member {
    fn start(name: &str, patroni: &Path, programs: &Path, etcd: SocketAddr, folder: &Path) -> Self {
        let (directory, database, api) = (folder.join(name), free_address(), free_address());
        // If the test process exits, SIGTERM makes Patroni stop its server too.
        let mut command = unprivileged_command("setpriv", folder);
        command.arg("--pdeathsig=TERM").arg(patroni);
        command.arg("patroni.yml").env("PATRONI_NAME", name).env("PATRONI_ETCD3_HOSTS", etcd.to_string());
        for (listener, address) in [("RESTAPI", api), ("POSTGRESQL", database)] {
            command.envs(
                ["LISTEN", "CONNECT_ADDRESS"]
                    .map(|key| (format!("PATRONI_{listener}_{key}"), address.to_string())),
            );
        }
        command.env("PATRONI_POSTGRESQL_DATA_DIR", &directory).env("PATRONI_POSTGRESQL_BIN_DIR", programs);
        command.env("PATRONI_POSTGRESQL_PGPASS", folder.join(format!("{name}.pgpass")));
        command
            .env("PATRONI_SUPERUSER_PASSWORD", SUPERUSER_PASSWORD)
            .env("PATRONI_REPLICATION_PASSWORD", "replication");
        Self { patroni: Process::start_on_parked_thread(name, command, folder), directory, database, api }
    }

    /// Returns `true` if Patroni's health check for `role` passes.
    fn has_role(&self, role: &str) -> bool {
        let request = || {
            let (mut stream, mut response) = (TcpStream::connect(self.api)?, String::new());
            write!(stream, "GET /{role} HTTP/1.0\r\n\r\n")?;
            stream.read_to_string(&mut response).map(|_| response)
        };
        request().is_ok_and(|response| response.split(' ').nth(1) == Some("200"))
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.patroni.kill();
        let lock = std::fs::read_to_string(self.directory.join("postmaster.pid")).unwrap_or_default();
        if let Some(server) = lock.lines().next().and_then(|line| Pid::from_raw(line.parse().ok()?))
            && rustix::process::kill_process(server, Signal::QUIT).is_ok()
        {
            wait::until("PostgreSQL to exit", TIMEOUT, || {
                (!self.directory.join("postmaster.pid").exists()).then_some(())
            });
        }
    }
}

#[track_caller]
fn wait_for_role(members: &[Member], role: &str) -> usize {
    wait::until(&format!("a {role} member"), TIMEOUT, || {
        wait::pause(Duration::from_millis(200));
        members.iter().position(|member| member.has_role(role))
    })
}

#[suite::patroni]
#[test]
fn fleet_survives_database_failover() {
    let programs = postgres::bin_dir();
    let patroni = tools::program("patroni");
    let etcd = tools::program("etcd");
    let (seed, folder) = (Seed::new("takeovers_patroni"), private_folder());
    let (folder, clients, peers) = (folder.path(), free_address(), free_address());
    let mut command = unprivileged_command(etcd, folder);
    let line = format!(
        "--name one --data-dir etcd --listen-client-urls http://{clients} --advertise-client-urls http://{clients} \
         --listen-peer-urls http://{peers} --initial-advertise-peer-urls http://{peers} --initial-cluster one=http://{peers}"
    );
    command.args(line.split(' '));
    let _etcd = Process::start_on_parked_thread("etcd", command, folder);
    // The leader would otherwise arm the host's watchdog device, and the test kills the leader.
    let settings =
        std::fs::read_to_string(ha::example("patroni.yml")).unwrap() + "watchdog:\n  mode: 'off'\n";
    std::fs::write(folder.join("patroni.yml"), settings).unwrap();
    let mut members = Vec::from(
        ["db1", "db2", "db3"].map(|name| Member::start(name, &patroni, &programs, clients, folder)),
    );
    for role in ["synchronous", "asynchronous"] {
        wait_for_role(&members, role);
    }
    let primary = wait_for_role(&members, "primary");
    let mut psql = Command::new(programs.join("psql"));
    psql.arg(format!("postgresql://postgres@{}/postgres", members[primary].database))
        .env("PGPASSWORD", SUPERUSER_PASSWORD);
    psql.args(["-X", "-c", &format!("CREATE ROLE {USER} LOGIN PASSWORD '{PASSWORD}'")]);
    psql.args(["-c", &format!("CREATE DATABASE {DATABASE} OWNER {USER}")]);
    Process::run("psql", psql, folder, TIMEOUT).assert_success();

    let ports: Vec<u16> = members.iter().map(|member| member.database.port()).collect();
    let (mut load, mut nodes) =
        BackgroundLoad::start(&postgres::connection(&ports, false), 10_000, seed.number);
    for _ in 0..10 {
        load.wait_for_progress(&mut nodes);
    }
    drop(members.remove(primary));
    let lost = Instant::now();
    wait_for_role(&members, "primary");
    let promoted = lost.elapsed();
    load.wait_for_progress(&mut nodes);
    eprintln!("takeovers_patroni: promoted after {promoted:.1?}, traffic after {:.1?}", lost.elapsed());
    eprintln!("takeovers_patroni: {} messages", load.finish(&mut nodes));
}
