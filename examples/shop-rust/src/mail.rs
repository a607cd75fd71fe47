//! The interface to a mail service, and a stand-in for one.

use leat::reactions::ReactionError;

pub struct Mail {
    #[allow(dead_code, reason = "the stand-in must not log the address")]
    pub to: String,
    pub text: String,
    /// Lets the service drop the duplicate if the shop crashes just after sending.
    pub idempotency_key: String,
}

pub trait Mailer: Clone + Send + Sync + 'static {
    /// Sends a mail. Report a refused address as [`ReactionError::bad_event`], and any other failure as
    /// [`ReactionError::unavailable`]. Keep the address out of the error, because an erasure cannot reach a log.
    fn send(&self, mail: Mail) -> impl Future<Output = Result<(), ReactionError>> + Send;
}

/// Writes a line to the log, and sends nothing.
#[derive(Clone)]
pub struct LogMailer;

impl Mailer for LogMailer {
    async fn send(&self, mail: Mail) -> Result<(), ReactionError> {
        tracing::info!("{}: {}", mail.idempotency_key, mail.text);
        Ok(())
    }
}
