//! The reload tests that need a failing journal or a listener that is not on loopback.

use std::sync::Arc;

use super::{TestService, put};
use crate::schema::{Problem, RemoveMode};

pub(super) const FILE: &str = "reloaded.toml";

async fn reload(running: &TestService, text: &str) -> Result<Vec<String>, Problem> {
    std::fs::write(running.folder.path().join(FILE), text).unwrap();
    running.service.backend.reloader.reload(Some(RemoveMode::Refuse), false).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn journal_recovery_keeps_reloaded_configuration() {
    let running =
        TestService::start_with(|config, _| config.devices.listed = vec!["OLD".parse().unwrap()]).await;
    reload(&running, "[[class]]\nname = 'pumps'\npattern = 'PUMP*'").await.unwrap();
    running.disk.fail_at([running.disk.batches() + 1]);
    put(&running, "DEV.QUEUE.1", "", &mut 0).await;
    let status = running.status().await;
    assert_eq!((status.store.recoveries, status.area.devices, status.area.classes.len()), (1, 0, 1));
    running.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exposed_listener_keeps_requiring_tokens() {
    let running = TestService::start().await;
    let current = &running.service.backend.reloader.current;
    Arc::make_mut(&mut current.lock().await.config).devices.listen = "0.0.0.0:7414".parse().unwrap();
    reload(&running, "[devices]\nrequire_token = true").await.unwrap();
    // The file now specifies loopback, but the exposed socket stays open.
    assert!(reload(&running, "").await.unwrap_err().detail.contains("without a token"));
    running.shut_down().await;
}
