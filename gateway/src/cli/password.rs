//! Reads a password from a file, the environment or the terminal, but never from the command line, which
//! other users can see.

use std::io::IsTerminal;
use std::path::Path;

use anyhow::Context;
use mq_channel::Password;

/// The environment variable that holds the password.
const VARIABLE: &str = "MQ_PASSWORD";

/// The maximum password length in bytes that MQ clients can send in an MQCSP (MQ_CSP_PASSWORD_LENGTH).
const LENGTH_MAX: usize = 256;

/// Reads a password from the first line of `file` (`-` is standard input), or else from the environment
/// variable, or else from a prompt. A new password (`is_new`) is prompted for twice.
pub(super) fn read_password(user: &str, file: Option<&Path>, is_new: bool) -> anyhow::Result<Password> {
    let password = if file == Some(Path::new("-")) {
        user_input::first_line_of_stdin().context("cannot read the password from standard input")?
    } else if let Some(file) = file {
        user_input::first_line(file)
            .with_context(|| format!("cannot read the password file {}", file.display()))?
    } else if let Ok(password) = std::env::var(VARIABLE) {
        password
    } else {
        let prompt = |text: &str| {
            rpassword::prompt_password(text).with_context(|| {
                format!("user {user} needs a password: set {VARIABLE}, or give --password-file FILE")
            })
        };
        let typed = prompt(&format!("Password for {user}: "))?;
        if is_new && prompt("Repeat the password: ")? != typed {
            anyhow::bail!("passwords do not match; nothing was changed");
        }
        typed
    };
    validate(user, password)
}

/// Like [`read_password`], but takes the first line of redirected standard input instead of prompting, as IBM
/// MQ's `-u` does.
pub(super) fn read_password_or_stdin(user: &str, file: Option<&Path>) -> anyhow::Result<Password> {
    if file.is_some() || std::env::var_os(VARIABLE).is_some() || std::io::stdin().is_terminal() {
        return read_password(user, file, false);
    }
    validate(user, user_input::first_line_of_stdin().context("cannot read the password from standard input")?)
}

fn validate(user: &str, password: String) -> anyhow::Result<Password> {
    if password.ends_with(char::is_whitespace) {
        // In cmd.exe, `echo secret > file` adds a trailing space.
        eprintln!(
            "{}: warning: the password of {user} ends with a blank, which counts as part of it",
            super::PROGRAM
        );
    }
    anyhow::ensure!(!password.is_empty(), "the password of {user} is empty");
    anyhow::ensure!(password.len() <= LENGTH_MAX, "a password has at most {LENGTH_MAX} bytes");
    Ok(Password::new(password))
}
