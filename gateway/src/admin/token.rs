//! The admin token, which every route except health checks, metrics and the OpenAPI document requires. It is
//! stored in a file that only the service's user can read.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use user_input::ReadError;

/// The name of the admin token file in the data directory.
pub const TOKEN_FILE: &str = "admin.token";

/// The number of random bytes in a token.
const TOKEN_BYTES: usize = 32;

/// Returns the data directory's admin token, generating one if the file is missing or damaged.
pub fn ensure_token(data: &Path) -> io::Result<String> {
    let file = data.join(TOKEN_FILE);
    match read_token(data) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            tracing::warn!(file = %file.display(), "the admin token is empty or damaged; generating a new one");
        }
        found => return found,
    }
    create_token_file(data)
        .map_err(|error| io::Error::new(error.kind(), format!("cannot write {}: {error}", file.display())))
}

/// Reads the data directory's admin token.
pub fn read_token(data: &Path) -> io::Result<String> {
    let file = data.join(TOKEN_FILE);
    let text = match user_input::read(&file, user_input::Kind::SECRET) {
        Err(ReadError::Io(error)) if error.kind() == io::ErrorKind::NotFound => return Err(error),
        Err(ReadError::Io(error)) => {
            let advice = "make the file readable by this user, or remove it and restart the service";
            return Err(io::Error::new(
                error.kind(),
                format!("cannot read {}: {error}; {advice}", file.display()),
            ));
        }
        text => text,
    };
    let cause = text.as_ref().err().map(|error| format!(" ({error})")).unwrap_or_default();
    let metadata = fs::metadata(&file)?;
    if metadata.permissions().mode() & 0o077 != 0 {
        tracing::warn!(file = %file.display(), "the admin token is readable by other users; chmod 600 it, or remove it and restart the \
             service");
    }
    match text.unwrap_or_default().trim() {
        token if !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic()) => {
            Ok(token.to_owned())
        }
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!(
                "{} is empty or damaged{cause}; restart the service to generate a new token",
                file.display()
            ),
        )),
    }
}

pub(super) fn new_token() -> io::Result<String> {
    let mut bytes = [0; TOKEN_BYTES];
    crate::system::random(&mut bytes)?;
    Ok(hex::encode(bytes))
}

fn create_token_file(data: &Path) -> io::Result<String> {
    let token = new_token()?;
    // Write to a temporary file first, so that a crash never leaves an empty token file.
    let temp_path = data.join("admin.token.new");
    match fs::remove_file(&temp_path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temp_path)?;
    writeln!(file, "{token}")?;
    file.sync_all()?;
    fs::rename(temp_path, data.join(TOKEN_FILE))?;
    Ok(token)
}

/// Compares tokens in constant time, so that timing does not reveal how much of the guess is correct.
pub(super) fn same_token(guess: &[u8], token: &[u8]) -> bool {
    subtle::ConstantTimeEq::ct_eq(guess, token).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_created_once_and_private() {
        let folder = tempfile::tempdir().unwrap();
        let token = ensure_token(folder.path()).unwrap();
        assert_eq!(token.len(), 2 * TOKEN_BYTES);
        assert_eq!(ensure_token(folder.path()).unwrap(), token);
        let mode = fs::metadata(folder.path().join(TOKEN_FILE)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn damaged_token_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        for damaged in [&b" \n"[..], &[0; 65], &[0xff; 65]] {
            fs::write(folder.path().join(TOKEN_FILE), damaged).unwrap();
            assert!(read_token(folder.path()).unwrap_err().to_string().contains(TOKEN_FILE));
            let token = ensure_token(folder.path()).unwrap();
            assert_eq!((token.len(), read_token(folder.path()).unwrap()), (2 * TOKEN_BYTES, token));
        }
    }

    #[test]
    fn read_error_names_token_file() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join(TOKEN_FILE)).unwrap();
        assert!(ensure_token(folder.path()).unwrap_err().to_string().contains(TOKEN_FILE));
    }

    #[test]
    fn only_identical_tokens_match() {
        let check = |guess: &[u8], expected| assert_eq!(same_token(guess, b"abc"), expected);
        check(b"abc", true);
        check(b"ab", false);
        check(b"abcd", false);
        check(b"", false);
        check(b"abd", false);
    }
}
