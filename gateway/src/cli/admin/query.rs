//! `query`: prints the response to any GET route of the admin API.

use std::io::{self, Write};

use clap::Args;

use crate::cli::http::ServiceArgs;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway query health\n  mqe-gateway query 'devices?limit=5'")]
pub(in crate::cli) struct QueryArgs {
    /// URL-encoded route relative to /v1; /openapi.json lists the routes
    #[arg(value_name = "ROUTE")]
    route: String,
    #[command(flatten)]
    service: ServiceArgs,
}

pub(in crate::cli) fn run(args: &QueryArgs) -> anyhow::Result<()> {
    let route = args.route.trim_start_matches('/').trim_start_matches("v1/");
    anyhow::ensure!(
        route.bytes().all(|byte| byte.is_ascii_graphic()),
        "the route must be URL-encoded: write a space as %20"
    );
    Ok(writeln!(io::stdout(), "{}", user_input::escape_lines(&args.service.get_json(&format!("/{route}"))?))?)
}
