//! IBM's classes for JMS against the service: poison messages and selectors. The checks are in `interop/java/Jms.java`.

use std::time::Duration;

use integration_tests::service::Service;

use crate::interop::java;
use crate::{GATEWAY, mqsc, user};

fn play(service: &Service, login: &[&str]) {
    let Some(java) = java() else { return };
    mqsc(
        service,
        "ALTER QLOCAL(DEV.QUEUE.1) BOTHRESH(2) BOQNAME(DEV.QUEUE.3)\nALTER QLOCAL(DEV.QUEUE.2) BOTHRESH(2)",
    );
    let mut args = vec![service.mq().port().to_string()];
    args.extend(login.iter().map(ToString::to_string));
    let ended = java.run("Jms", &args, service.folder(), Duration::from_secs(120)).succeeded();
    assert!(ended.stdout.contains("all checks passed"), "{}", ended.stdout);
}

/// The client runs in normal mode and leaves selectors to the queue manager.
#[test]
fn poison_messages_are_moved_and_selectors_refused() {
    play(&Service::start(GATEWAY), &[]);
}

/// The client runs in migration mode and evaluates selectors itself.
#[test]
fn with_a_user_poison_messages_are_moved_and_selectors_work() {
    let service = Service::start(GATEWAY);
    // Migration mode sends at most twelve characters of a password.
    user(&service, "add", "app", "twelve-chars");
    play(&service, &["app", "twelve-chars"]);
}
