//! Prints the client command with which a device that has just got its token receives messages.

use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use crate::cli::http::{ServiceArgs, percent_encode};
use crate::cli::response;
use crate::command_line::quote;
use crate::schema::connection::{ConnectionReport, TOKEN_WORD};

/// Prints the command on standard error if `secrets` is a single `NAME TOKEN` line. `file` is the file that
/// has that line, and `is_printed` is set if standard output has it.
pub(super) fn print(service: &ServiceArgs, secrets: &[String], file: Option<&Path>, is_printed: bool) {
    let [line] = secrets else { return };
    let Some((device, token)) = line.trim_end().split_once(' ') else { return };
    let token = match file.and_then(|file| std::path::absolute(file).ok()) {
        Some(file) => format!("\"$(cut -d' ' -f2 {})\"", quote(&file.to_string_lossy())),
        // A script that captures the token may send standard error to a log.
        None if is_printed && outputs_are_merged() => quote(token),
        None => TOKEN_WORD.to_owned(),
    };
    // The token is in effect, so the command must succeed even if the service is too old to have this route.
    let response = service.get_json(&format!("/devices/{}/connection", percent_encode(device)));
    let report = response.and_then(|json| response::parse(&json)).unwrap_or_default();
    eprint!("{}", user_input::escape_lines(&instructions(&report, &token).unwrap_or_default()));
}

/// Includes the CA, so that the command also works on a machine that cannot read the gateway's files.
fn instructions(report: &ConnectionReport, token: &str) -> Option<String> {
    let (endpoint, id) = (report.endpoints.first()?, &report.client_id);
    let command = endpoint.command.replacen(TOKEN_WORD, token, 1);
    let preparation = if endpoint.needs_certificate {
        format!("put its certificate into {id}.pem and {id}.key, and ")
    } else if token == TOKEN_WORD {
        "set TOKEN to its token and ".to_owned()
    } else {
        String::new()
    };
    let ca = report.ca_pem.as_ref().filter(|_| endpoint.needs_ca_file);
    let save_ca = ca.map(|pem| format!("echo {} > {} &&\n", quote(pem.trim_end()), quote(&report.ca_file)));
    Some(format!(
        "\nTo receive messages as {id}, {preparation}run:\n\n{}{command}\n",
        save_ca.unwrap_or_default()
    ))
}

/// Returns `true` if standard output and standard error are the same terminal, pipe or file.
fn outputs_are_merged() -> bool {
    let [out, errors] = [io::stdout().as_fd(), io::stderr().as_fd()]
        .map(|file| rustix::fs::fstat(file).ok().map(|file| (file.st_dev, file.st_ino)));
    out.is_some() && out == errors
}
