//! CAUT, the structure that carries a user id and password. The peer acknowledges it with an empty STATUS.

use bytes::Bytes;

use crate::{DecodeError, Reader, Secret, Writer};

const TITLE: &str = "CAUT";

/// A user id and password, both in the segment's character set.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConnAuth {
    /// The authentication type; 1 is user id and password.
    pub auth_type: u32,
    /// The maximum user id length that the sender supports.
    pub user_id_length_max: u32,
    /// The maximum password length that the sender supports.
    pub password_length_max: u32,
    /// Two additional 32-bit fields, present at FAP 17 and later.
    pub extension: Option<[u32; 2]>,
    pub user_id: Bytes,
    /// The length of the cleartext password, even if the password is sent in its longer protected form.
    pub password_length: u32,
    /// The rest of the segment: the cleartext or protected password, followed by padding.
    pub password: Secret<Bytes>,
}

impl ConnAuth {
    /// The structure identifier.
    pub const ID: [u8; 4] = *b"CAUT";
    /// The first FAP level at which the header has 32 bytes instead of 24.
    pub const LONG_HEADER_FAP_LEVEL: u8 = 17;

    /// Creates credentials with a cleartext password, in the format for `fap_level`.
    pub fn new(user_id: Bytes, password: Bytes, fap_level: u8) -> Self {
        Self {
            auth_type: 1,
            user_id_length_max: user_id.len() as u32,
            password_length_max: password.len() as u32,
            extension: (fap_level >= Self::LONG_HEADER_FAP_LEVEL).then_some([0; 2]),
            user_id,
            password_length: password.len() as u32,
            password: Secret(password),
        }
    }

    /// Decodes the rest of a segment. The negotiated `fap_level` determines the length of the header.
    pub fn decode(reader: &mut Reader<'_>, fap_level: u8) -> Result<Self, DecodeError> {
        reader.struc_id(TITLE, Self::ID)?;
        let auth_type = reader.field(TITLE, "AuthType")?;
        let user_id_length_max = reader.field(TITLE, "UserIdMaxLength")?;
        let password_length_max = reader.field(TITLE, "PasswordMaxLength")?;
        let user_id_length: u32 = reader.field(TITLE, "UserIdLength")?;
        let password_length: u32 = reader.field(TITLE, "PasswordLength")?;
        let extension = if fap_level >= Self::LONG_HEADER_FAP_LEVEL {
            Some([reader.field(TITLE, "Extension1")?, reader.field(TITLE, "Extension2")?])
        } else {
            None
        };
        let user_id = Bytes::copy_from_slice(reader.take(TITLE, "UserId", user_id_length as usize)?);
        let at_password = reader.clone();
        reader.take(TITLE, "Password", password_length as usize)?;
        Ok(Self {
            auth_type,
            user_id_length_max,
            password_length_max,
            extension,
            user_id,
            password_length,
            password: Secret(Bytes::copy_from_slice(at_password.rest())),
        })
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        writer.struc_id(Self::ID);
        writer.field(&self.auth_type);
        writer.field(&self.user_id_length_max);
        writer.field(&self.password_length_max);
        writer.field(&(self.user_id.len() as u32));
        writer.field(&self.password_length);
        if let Some([first, second]) = &self.extension {
            writer.field(first);
            writer.field(second);
        }
        writer.raw(&self.user_id);
        writer.raw(&self.password.0);
    }

    /// Returns the password without padding. The result is meaningful only if the password was sent in
    /// cleartext.
    pub fn cleartext_password(&self) -> &[u8] {
        &self.password.0[..self.password.0.len().min(self.password_length as usize)]
    }
}
