//! The reload tests that need a failing journal or a listener that is not on loopback.

use std::sync::Arc;

use super::{TestService, put};
use crate::schema::{Problem, RemoveMode};

pub(super) const FILE: &str = "reloaded.toml";

async fn reload(fixture: &TestService, text: &str) -> Result<Vec<String>, Problem> {
    std::fs::write(fixture.folder.path().join(FILE), text).unwrap();
    fixture.service.backend.reloader.reload(Some(RemoveMode::Refuse), false).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn journal_recovery_keeps_reloaded_configuration() {
    let fixture =
        TestService::start_with(|config, _| config.devices.listed = vec!["OLD".parse().unwrap()]).await;
    reload(&fixture, "[[class]]\nname = 'pumps'\npattern = 'PUMP*'").await.unwrap();
    fixture.disk.fail_at([fixture.disk.batches() + 1]);
    put(&fixture, "DEV.QUEUE.1", "", &mut 0).await;
    let status = fixture.status().await;
    assert_eq!((status.store.recoveries, status.area.devices, status.area.classes.len()), (1, 0, 1));
    fixture.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exposed_listener_keeps_requiring_tokens() {
    let fixture = TestService::start().await;
    let current = &fixture.service.backend.reloader.current;
    Arc::make_mut(&mut current.lock().await.config).devices.listen = "0.0.0.0:7414".parse().unwrap();
    reload(&fixture, "[devices]\nrequire_token = true").await.unwrap();
    // The file now specifies loopback, but the exposed socket stays open.
    assert!(reload(&fixture, "").await.unwrap_err().detail.contains("without a token"));
    fixture.shut_down().await;
}
