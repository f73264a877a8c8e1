//! Password hashing with Argon2 (RFC 9106), in the PHC string format.

use anyhow::Context;
use argon2::password_hash::phc::PasswordHash;
use argon2::{Argon2, Params, PasswordHasher, PasswordVerifier};

/// The maximum memory that verifying one hash may use, whichever program wrote the file. New hashes use 19
/// MiB and two passes, which is the `argon2` crate's default and the first recommendation of OWASP's password
/// storage cheat sheet.
pub(super) const MEMORY_KIB_MAX: u32 = 64 * 1024;
pub(super) const PASSES_MAX: u32 = 10;

/// A well-formed hash that matches no password.
pub(super) const DUMMY_HASH: &str =
    "$argon2id$v=19$m=19456,t=2,p=1$AAAAAAAAAAAAAAAAAAAAAA$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

/// Hashes a password with a random salt.
pub(crate) fn hash_password(password: &[u8]) -> anyhow::Result<String> {
    let mut salt = [0; 16];
    crate::system::random(&mut salt)?;
    let hash = Argon2::default().hash_password_with_salt(password, &salt);
    Ok(hash.map_err(|error| anyhow::anyhow!("argon2: {error}"))?.to_string())
}

/// Returns whether `password` matches `hash`. Takes tens of milliseconds.
pub(super) fn verify(hash: &str, password: &[u8]) -> bool {
    PasswordHash::new(hash).is_ok_and(|hash| Argon2::default().verify_password(password, &hash).is_ok())
}

/// Checks that a hash is valid and that its cost parameters are within the limits.
pub(super) fn check(hash: &str) -> anyhow::Result<()> {
    let hash = PasswordHash::new(hash).ok().context("not an argon2 hash")?;
    let params = Params::try_from(&hash).ok().context("not an argon2 hash")?;
    anyhow::ensure!(
        params.m_cost() <= MEMORY_KIB_MAX && params.t_cost() <= PASSES_MAX,
        "the hash requires more than {MEMORY_KIB_MAX} KiB or {PASSES_MAX} passes"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verifies_passwords_and_limits_hash_cost() {
        let hash = hash_password(b"secret").unwrap();
        assert!(verify(&hash, b"secret") && !verify(&hash, b"Secret") && !verify(DUMMY_HASH, b""));
        for good in [hash.as_str(), DUMMY_HASH] {
            check(good).unwrap();
        }
        for bad in ["secret", &hash.replace("m=19456", "m=4000000"), &hash.replace("t=2", "t=1000")] {
            assert!(check(bad).is_err(), "{bad}");
        }
    }
}
