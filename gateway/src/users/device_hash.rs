//! The password hashes that devices can have: those of a mosquitto password file.

use std::str::FromStr;

use argon2::{Algorithm, Argon2, Params, Version};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use sha2::{Digest, Sha512};
use subtle::ConstantTimeEq;

use super::hash::{MEMORY_KIB_MAX, PASSES_MAX};

const ITERATIONS_MAX: u32 = 1_000_000;
const TEXT_BYTES_MAX: usize = 256;

/// The reason why text is not a [`DeviceHash`]. It omits the text, which may be a password.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HashError {
    #[error("expected a hash that starts with $6$, $7$ or $argon2id$")]
    UnknownKind,
    #[error("the hash is damaged or incomplete, or is not mosquitto's")]
    Damaged,
    #[error(
        "the hash needs more than {ITERATIONS_MAX} iterations, {MEMORY_KIB_MAX} KiB or {PASSES_MAX} passes"
    )]
    TooCostly,
}

enum Function {
    Sha512,
    Pbkdf2 { iterations: u32 },
    Argon2(Params),
}

pub(crate) struct DeviceHash {
    function: Function,
    salt: Vec<u8>,
    output: Vec<u8>,
}

impl DeviceHash {
    /// Returns whether `password` matches. This can take a second.
    pub(crate) fn verify(&self, password: &[u8]) -> bool {
        let mut output = vec![0; self.output.len()];
        match &self.function {
            Function::Sha512 => output = Sha512::digest([password, &self.salt].concat()).to_vec(),
            Function::Pbkdf2 { iterations } => {
                pbkdf2::pbkdf2_hmac::<Sha512>(password, &self.salt, *iterations, &mut output);
            }
            Function::Argon2(params) => {
                let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params.clone());
                if argon2.hash_password_into(password, &self.salt, &mut output).is_err() {
                    return false;
                }
            }
        }
        output.ct_eq(&self.output).into()
    }
}

impl FromStr for DeviceHash {
    type Err = HashError;

    // The PHC parser of the argon2 crate refuses mosquitto's long salts.
    fn from_str(text: &str) -> Result<Self, HashError> {
        let (function, salt, output) = match text.splitn(7, '$').collect::<Vec<_>>()[..] {
            ["", "6", salt, output] => (Function::Sha512, salt, output),
            ["", "7", count, salt, output] => {
                (Function::Pbkdf2 { iterations: cost(Some(count), ITERATIONS_MAX)? }, salt, output)
            }
            ["", "argon2id", "v=19", costs, salt, output] => {
                let mut costs = costs.splitn(3, ',');
                let mut next = |name, max| cost(costs.next().and_then(|cost| cost.strip_prefix(name)), max);
                let params =
                    Params::new(next("m=", MEMORY_KIB_MAX)?, next("t=", PASSES_MAX)?, next("p=", 64)?, None);
                (Function::Argon2(params.map_err(|_| HashError::Damaged)?), salt, output)
            }
            ["", "6" | "7" | "argon2id", _, ..] => return Err(HashError::Damaged),
            _ => return Err(HashError::UnknownKind),
        };
        let decode = |text: &str| STANDARD_NO_PAD.decode(text.trim_end_matches('=')).unwrap_or_default();
        let (salt, output) = (decode(salt), decode(output));
        let is_whole = match function {
            Function::Argon2(_) => salt.len() >= argon2::MIN_SALT_LEN && [32, 64].contains(&output.len()),
            _ => [12, 64].contains(&salt.len()) && output.len() == 64,
        };
        (is_whole && text.len() <= TEXT_BYTES_MAX)
            .then_some(Self { function, salt, output })
            .ok_or(HashError::Damaged)
    }
}

fn cost(text: Option<&str>, max: u32) -> Result<u32, HashError> {
    match text.and_then(|text| text.parse().ok()) {
        None | Some(0) => Err(HashError::Damaged),
        Some(cost) if cost > max => Err(HashError::TooCostly),
        Some(cost) => Ok(cost),
    }
}
