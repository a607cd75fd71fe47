//! The line in the audit log for an append that contains a trim command.
//!
//! A trim deletes records, so it is audited like a deletion. Other appends leave no line.

use crate::api::http::security::access::Access;
use crate::api::http::security::audit::{Audit, Failure};
use crate::service::s2::StreamRef;
use crate::types::access::Operation;
use crate::types::record::AppendInput;

/// Audits one append if it trims. The line is boxed, because every append holds this value while it waits for its commit.
pub(super) struct TrimAudit(Option<Box<Audit>>);

impl TrimAudit {
    /// The line for the trims of a stream, still without a trim point. An append session copies it for each trim.
    pub(super) fn line(access: &Access, stream: &StreamRef) -> Audit {
        Audit::stream(access, Operation::Trim, &stream.basin, &stream.name)
    }

    /// Begins the audit. Call it after all checks of the request: from now on, a trim that is dropped without a result is
    /// logged with an unknown outcome.
    pub(super) fn begin(access: &Access, stream: &StreamRef, input: &AppendInput) -> Self {
        Self(input.trim_point().map(|seq_num| {
            let line = Self::line(access, stream).detail(seq_num.to_string());
            Box::new(line.begin())
        }))
    }

    /// Logs the result of the append, if it trims.
    pub(super) fn end<T, E: Failure>(self, result: &Result<T, E>) {
        if let Some(audit) = self.0 {
            audit.end(result);
        }
    }
}
