//! Commands run on the gateway's own host: how they find and connect to the service, and which user owns the
//! files that they create.

use std::fs;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use integration_tests::service::{Service, free_address};
use integration_tests::{process, tools};
use pretty_assertions::assert_eq;
use serde_json::{Value, json};

use crate::production::shell;
use crate::{GATEWAY, configure, expect_refusal, run_tool};

const ADMIN_TLS: &str =
    "[tls]\ncert_file = 'own/server.pem'\nkey_file = 'own/server.key'\n[admin]\ntls = true\n";

/// Runs a script that must succeed, and returns its combined stdout and stderr.
#[track_caller]
fn run(folder: &Path, script: &str) -> String {
    shell(folder, &format!("exec 2>&1; {script}")).assert_success().stdout
}

#[test]
fn local_commands_work_with_broken_certificate() {
    let service = Service::prepare(GATEWAY).with_config(ADMIN_TLS);
    // A path that is too long for a Unix socket address.
    let data = service.folder().join("long".repeat(40));
    let mut service = service.with_data(&data);
    run(service.folder(), "$G gen-certs own; $G gen-certs other");
    service.restart();
    // The kill leaves a stale socket, which the next start replaces.
    service.kill();
    assert!(expect_refusal(&service, &["status"]).contains("no response"));
    service.restart();
    assert_eq!(fs::metadata(data.join("admin.sock")).unwrap().mode() & 0o777, 0o600);
    let commands = format!(
        "export MQE_DATA={}; c='--config under-test.toml'
         for damage in 'cp other/server.pem own' 'truncate -s 0 own/server.pem' 'rm -r own'; do
           $damage; $G status $c; $G store backup backup --incremental $c; $G amqsbcg DEV.QUEUE.1 $c
         done
         $G devices enrol PUMP7 $c; $G devices revoke PUMP7 $c; echo 'DEFINE QLOCAL(NEW)' | $G runmqsc $c
         reader=$($G operators add helpdesk --role read-only)
         MQE_ADMIN_TOKEN=$reader $G status
         MQE_ADMIN_TOKEN=$reader $G devices add PUMP8 || echo refused
         MQE_ADMIN_TOKEN=wrong $G status || echo refused",
        data.display()
    );
    let output = run(service.folder(), &commands);
    for part in ["needs the admin role, or for some actions the support role\nrefused", "invalid token"] {
        assert!(output.contains(part), "{part}: {output}");
    }
    assert!(!output.contains("did not create"), "{output}");
    let trail = fs::read_to_string(data.join("audit.jsonl")).unwrap();
    assert!(
        trail.lines().any(|line| line.contains("revoke-device") && line.contains("unix:uid=")),
        "{trail}"
    );

    // A second service must not take over the socket of the first.
    assert!(!service.spawn().wait(integration_tests::service::STOP_TIMEOUT).status.success());
    run_tool(&service, &["status"]);
    service.stop();
    assert!(!data.join("admin.sock").exists());
}

#[test]
fn falls_back_to_tcp_without_socket() {
    let mut service = Service::prepare(GATEWAY).with_config(ADMIN_TLS);
    run(service.folder(), "$G gen-certs own; mkdir -p data/admin.sock");
    service.restart();
    let status = run_tool(&service, &["status", "--config", "under-test.toml"]);
    assert!(
        status.contains("PROBLEM: cannot create the socket") && !status.contains("admin-socket"),
        "{status}"
    );
}

#[test]
fn early_connection_close_fails_command() {
    let service = Service::prepare(GATEWAY);
    run(service.folder(), "mkdir data; (umask 077; echo token > data/admin.token)");
    let listener = std::os::unix::net::UnixListener::bind(service.data().join("admin.sock")).unwrap();
    for (response, expected) in
        [("HTTP/1.1 403 Forbidden\r\ncontent-length: 2\r\n\r\nno", "mqe-gateway: no\n"), ("", "no response")]
    {
        let error = std::thread::scope(|scope| {
            scope.spawn(|| listener.accept().unwrap().0.write_all(response.as_bytes()).unwrap());
            expect_refusal(&service, &["accept-clock"])
        });
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn status_lists_listeners_and_pending_restart() {
    let (monitoring, object) = (free_address(), free_address());
    let config = format!(
        "[tls]\ncert_file = 'own/server.pem'\nkey_file = 'own/server.key'\n[queue_manager]\ntls = true\n\
         [mqtt]\ntls = true\n[admin]\nmonitoring_listen = '{monitoring}'\n"
    );
    let mut service = Service::prepare(GATEWAY).with_config(&config).with_protocols();
    run(service.folder(), "$G gen-certs own");
    service.restart();
    service.mqsc(&format!("DEFINE LISTENER(MORE) TRPTYPE(TCP) IPADDR('127.0.0.1') PORT({})", object.port()));
    service.mqsc("START LISTENER(MORE)");
    let wait_for_listeners = |count: usize| {
        integration_tests::wait::until("the listeners", integration_tests::service::STOP_TIMEOUT, || {
            Some(service.status()["listening"].take()).filter(|all| all.as_array().unwrap().len() == count)
        })
    };
    let expected = [
        ("mq", service.mq().to_string(), "optional"),
        ("devices", service.devices().to_string(), "off"),
        ("mqtt", service.mqtt().to_string(), "required"),
        ("http", service.http().to_string(), "off"),
        ("admin", service.admin().to_string(), "off"),
        ("admin-socket", service.data().join("admin.sock").display().to_string(), "off"),
        ("monitoring", monitoring.to_string(), "off"),
        ("LISTENER(MORE)", object.to_string(), "optional"),
    ];
    let entry = |(name, address, tls)| json!({ "name": name, "address": address, "tls": tls });
    assert_eq!(wait_for_listeners(8), Value::from_iter(expected.map(entry)));
    assert!(run_tool(&service, &["status"]).contains(&format!("mqtt {}, TLS required\n", service.mqtt())));
    service.mqsc("STOP LISTENER(MORE)");
    wait_for_listeners(7);

    configure(&service, &format!("{config}[http]\ntls = true\n"));
    run_tool(&service, &["reload", "--dry-run"]);
    assert_eq!(service.problems(), "");
    run_tool(&service, &["reload"]);
    assert_eq!(service.problems(), "changes to [http] tls are not in force: restart the service");
    configure(&service, &config);
    run_tool(&service, &["reload"]);
    assert_eq!(service.problems(), "");
}

#[test]
fn system_configuration_applies_unless_overridden() {
    let mut service = Service::prepare(GATEWAY).with_config("[store]\ndirectory = 'data'\n");
    service.restart();
    let elsewhere = process::folder();
    let system = format!("export MQE_SYSTEM_CONFIG={}", service.config_file().display());
    let run_elsewhere = |script: &str| run(elsewhere.path(), &format!("{system}; {script}"));
    let output =
        run_elsewhere("MQE_ADMIN_TOKEN=$($G operators add helpdesk --role read-only) $G status; $G check");
    assert!(output.contains("under-test.toml: no problems") && !output.contains("warning"), "{output}");
    assert_eq!(run_elsewhere("ls -A"), "shell.log\n");

    let output = run_elsewhere(&format!("$G status --admin {} || true", service.admin()));
    assert!(output.contains("no admin token in mqe-data"), "{output}");
    let output = run_elsewhere(
        "$G run --mqsc missing --listen-mq 127.0.0.1:0 --listen-devices 127.0.0.1:0 --listen-admin 127.0.0.1:0 || true",
    );
    assert!(output.contains("starting a new gateway in ./mqe-data"), "{output}");
    for script in [
        "$G operators list",
        "rm -r mqe-data; $G operators list --data .",
        "touch mqe-gateway.toml; $G operators list",
    ] {
        assert!(!run_elsewhere(script).contains("helpdesk"), "{script}");
    }
}

#[test]
fn data_directory_is_never_created_silently() {
    let folder = process::folder();
    let check =
        |script: &str| run(folder.path(), &format!("export MQE_SYSTEM_CONFIG= MQ_PASSWORD=secret; {script}"));
    check(
        "for args in 'users remove ann' 'users groups ann apps' 'users passwd ann' 'operators remove ann' \\
           'store backup backup' 'store restore backup' 'dmpmqcfg' 'route Q' 'status'; do
           if $G $args; then exit 1; fi; test ! -e mqe-data
         done",
    );
    assert!(check("$G operators add ann --role admin").contains("mqe-data did not exist"));
    assert!(check("$G users add ann").contains("mqe-data has no store"));
    assert!(check("$G users add ann --data misspelt").contains("misspelt did not exist"));
    assert!(!check("$G users add bob --data misspelt").contains("warning"));
}

#[suite::root]
#[test]
fn root_creates_files_as_service_user() {
    tools::require(rustix::process::geteuid().is_root(), "permission to create files for another user");
    let mut service = Service::prepare(GATEWAY);
    let folder = service.folder().to_owned();
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o755)).unwrap();
    run(
        &folder,
        "install -d -o 4242 -g 4242 -m 700 data etc; (umask 077; echo secret > password); $G init --production etc --data data",
    );
    run(&folder, "$G users add ann --data data --password-file password; $G gen-certs etc/more");
    let check = "$G check --config etc/mqe-gateway.toml --data data";
    assert!(!run(&folder, check).contains("as user 4242"));
    let notes =
        run(&folder, &format!("chown 0:0 etc/tls/server.key; {check}; chown 4242:4242 etc/tls/server.key"));
    assert!(notes.contains("will not start as user 4242") && notes.contains("server.key"), "{notes}");
    service.restart();
    run_tool(&service, &["operators", "add", "bob", "--role", "admin"]);
    run_tool(&service, &["store", "backup", "online", "--keep", "1"]);
    service.stop();
    let wrongly_owned = run(
        &folder,
        "{ echo 'DEFINE QLOCAL(NEW)' | $G runmqsc --data data; $G users remove ann --data data
           $G store backup offline --keep 1 --data data; $G store salvage data saved
           mkdir volume; $G store restore online --data volume --replay data; $G store restore offline --data new
         } > output 2>&1
         find data etc online offline saved volume new ! -user 4242 -o ! -group 4242",
    );
    assert_eq!(wrongly_owned, "");

    tools::require_programs(&["setpriv"]);
    let refusal = run(&folder, "setpriv --bounding-set -setuid $G operators remove bob --data data || true");
    assert!(refusal.contains("run the command as user 4242"), "{refusal}");
}
