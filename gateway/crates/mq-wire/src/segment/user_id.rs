//! UID, the user identity that a client asserts. The server sends no reply.

use crate::{Chars, Secret, UserId};

sized_struct! {
    /// The client's user identification: 28 bytes before FAP 5, and 132 bytes at FAP 5 and later.
    pub struct UserIdData, "UID", id b"UID ", least 28, whole 132 {
        /// The first 12 characters of the user id.
        user_id: UserId = Chars::BLANK,
        /// Blank, or the cleartext password in compatibility mode.
        password: Secret<Chars<12>> = Secret(Chars::BLANK),
        /// The full user id.
        long_user_id: Chars<64> = Chars::BLANK,
        /// Length of `sid`.
        sid_length: u8 = 0,
        /// The type of `sid`: 0 for none, 1 for Windows, 2 for WebSphere.
        sid_type: u8 = 0,
        /// Security identifier.
        sid: [u8; 38] = [0; 38],
    }
}
