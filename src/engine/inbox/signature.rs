//! The signature by which the writers of a stream recognise each other (*pure*).
//!
//! A manifest lists the ids of its recent commits and submissions. A writer that has competed with another process puts
//! its [`Signature`] into the last three bytes of such ids, so every process can tell from the manifest who writes the
//! stream. The other bytes stay random and keep the ids unique: 72 bits of a commit id, and 104 of a submission id.
//!
//! A signature can be wrong: two writers may draw the same number, and one random id in 128 looks signed. So only
//! waiting times may depend on it.

/// Last byte of an id whose writer asks for turns.
const WANTS_TURNS: u8 = 0xb1;
/// Last byte of any other signed id.
const WANTS_NO_TURNS: u8 = 0xb0;

/// A random number that names the writer of one stream in one process. Turns go by ascending number.
pub(super) type WriterId = u16;

/// What the id of a commit or submission says about its writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Signature {
    pub(super) writer: WriterId,
    /// Whether the writer asks the others to leave it a turn.
    pub(super) wants_turns: bool,
}

impl Signature {
    /// Reads the signature of an id. Lone writers and the sweeper do not sign theirs, and a mark of
    /// congestion takes the place of a signature (`congestion.rs`).
    pub(super) fn of(id: &[u8]) -> Option<Self> {
        let [high, low, state] = *id.last_chunk()?;
        matches!(state, WANTS_TURNS | WANTS_NO_TURNS).then_some(Self {
            writer: WriterId::from_be_bytes([high, low]),
            wants_turns: state == WANTS_TURNS,
        })
    }

    /// Overwrites the end of a random id. The inbox is listed in the order of ids, so their start must stay random.
    pub(super) fn sign<const BYTES: usize>(self, mut id: [u8; BYTES]) -> [u8; BYTES] {
        let [high, low] = self.writer.to_be_bytes();
        let state = if self.wants_turns {
            WANTS_TURNS
        } else {
            WANTS_NO_TURNS
        };
        if let Some(end) = id.last_chunk_mut() {
            *end = [high, low, state];
        }
        id
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_is_read_back_and_leaves_the_rest_of_an_id() {
        assert_eq!(Signature::of(&[7; 12]), None);
        for wants_turns in [false, true] {
            let signature = Signature {
                writer: 0x1234,
                wants_turns,
            };
            let id = signature.sign([7; 12]);
            assert_eq!(Signature::of(&id), Some(signature));
            assert_eq!(id[..9], [7; 9]);
        }
    }
}
