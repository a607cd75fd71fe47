//! Hashes whose results are stored: in keys of objects, in names of saved states, and in users' checkpoints.
//!
//! So no release may change a result.

/// A hash of 64 bits that is the same in every version of the program.
pub fn short_hash(parts: &[&[u8]]) -> u64 {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher.update(part);
    }
    u64::from_le_bytes(
        *hasher
            .finalize()
            .as_bytes()
            .first_chunk()
            .expect("a hash has 32 bytes"),
    )
}

/// A collision-resistant hash of 64 hexadecimal digits, for texts that clients choose.
pub fn long_hash(text: &[u8]) -> String {
    blake3::hash(text).to_hex().to_string()
}

/// Like [`long_hash`], for content that need not fit into memory.
pub(crate) fn long_hash_of(content: impl std::io::Read) -> std::io::Result<String> {
    let hash = blake3::Hasher::new().update_reader(content)?.finalize();
    Ok(hash.to_hex().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The BLAKE3 hash of `abc`.
    const ABC: &str = "6437b3ac38465133ffb63b75273a8db548c558465d79db03fd359c6cd5bd9d85";

    #[test]
    fn the_results_stay_the_same() {
        assert_eq!(short_hash(&[b"a", b"bc"]), 0x3351_4638_acb3_3764);
        assert_eq!(long_hash(b"abc"), ABC);
        assert_eq!(long_hash_of(&b"abc"[..]).unwrap(), ABC);
    }
}
