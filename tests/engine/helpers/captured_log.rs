//! Captures the warnings and errors that the thread of a test logs.

use std::io;
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use tracing::subscriber::DefaultGuard;
use tracing::{Dispatch, level_filters::LevelFilter};

/// With only one subscriber in the process, `tracing` lets the first thread that reaches a warning decide for all threads
/// whether it is enabled. That can be the thread of another test, so this second subscriber always exists.
static SILENT: LazyLock<Dispatch> = LazyLock::new(|| {
    tracing_subscriber::fmt()
        .with_max_level(LevelFilter::OFF)
        .into()
});

pub(crate) struct Log {
    buffer: Buffer,
    _subscriber: DefaultGuard,
}

impl Log {
    pub(crate) fn capture() -> Self {
        LazyLock::force(&SILENT);
        let buffer = Buffer::default();
        let writer = buffer.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_max_level(LevelFilter::WARN)
            .with_ansi(false)
            .with_writer(move || writer.clone());
        Self {
            buffer,
            _subscriber: tracing::subscriber::set_default(subscriber.finish()),
        }
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.buffer.0.lock()).into_owned()
    }
}

#[derive(Clone, Default)]
struct Buffer(Arc<Mutex<Vec<u8>>>);

impl io::Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
