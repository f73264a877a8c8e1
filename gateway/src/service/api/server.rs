//! The routes that show the audit trail and the configuration in effect.

use serde_json::Value;

use super::backend::Backend;
use super::routes::Context;
use crate::admin::ApiBuilder;
use crate::admin::params::NoParams;
use crate::schema::server::AuditQuery;
use crate::schema::{Page, Problem, Role};
use crate::settings::ConfigSection;
use crate::{audit, system};

pub(super) fn routes(api: &mut ApiBuilder<Backend>) {
    api.get("/audit", "audit", "Read this node's audit trail, newest first", read_audit).needs(Role::Admin);
    api.get("/config", "config", "Get the configuration in effect, without secrets", config)
        .needs(Role::Admin);
}

async fn read_audit(context: Context, _: NoParams, query: AuditQuery) -> Result<Page<Value>, Problem> {
    let directory = context.backend.directory.clone();
    system::blocking(move || audit::reader::read(&directory, &query)).await.map_err(Problem::unavailable)?
}

async fn config(context: Context, _: NoParams, _: NoParams) -> Result<Vec<ConfigSection>, Problem> {
    Ok(context.backend.config().await.describe())
}
