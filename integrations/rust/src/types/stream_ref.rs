//! The stream that a call names.

use crate::types::config::StreamConfigLayer;
use crate::types::encryption::EncryptionKey;
use crate::types::name::{BasinName, StreamName};

/// A stream of a basin, and its configuration if the call creates it.
#[derive(Clone, Debug)]
pub struct StreamRef {
    /// The name of the basin.
    pub basin: BasinName,
    /// The name of the stream.
    pub name: StreamName,
    /// Configuration of a stream that is created automatically.
    pub config: StreamConfigLayer,
    /// Key for the records. A stream without a cipher refuses an append that has a key, and ignores the key of a read.
    pub key: Option<EncryptionKey>,
}

impl StreamRef {
    /// A stream without a key, and with the defaults of its basin.
    #[must_use]
    pub fn new(basin: BasinName, name: StreamName) -> Self {
        Self {
            basin,
            name,
            config: StreamConfigLayer::default(),
            key: None,
        }
    }
}
