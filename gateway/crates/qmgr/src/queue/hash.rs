//! Keyed 64-bit hashes of ids, for the index. They are stored on disk, so the algorithm must remain
//! SipHash-2-4.

use siphasher::sip::SipHasher24;

/// Hashes `bytes` with `key`.
pub(crate) fn hash(key: [u64; 2], bytes: &[u8]) -> u64 {
    SipHasher24::new_with_keys(key[0], key[1]).hash(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the vector in the appendix of the SipHash paper (key 00..0f, message 00..0e), and the first of
    /// the authors' reference vectors.
    #[test]
    fn matches_published_vectors() {
        let key = [0x0706_0504_0302_0100, 0x0f0e_0d0c_0b0a_0908];
        let message: Vec<u8> = (0..15).collect();
        assert_eq!(hash(key, &message), 0xa129_ca61_49be_45e5);
        assert_eq!(hash(key, &[]), 0x726f_db47_dd0e_0e31);
    }
}
