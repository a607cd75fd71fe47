//! Recognises, reads and replaces lost or damaged objects.
//!
//! | file | content |
//! |---|---|
//! | `lost_container` | the error for a basin or bucket whose record was lost |
//! | `lost_stream` | recognises streams whose manifest was lost |
//! | `stream_notes` | what a repair must know of a stream whose manifest is lost |
//! | `damaged`, `journal_survey`, `unusable_manifest` | read and replace damaged objects |

pub(crate) mod damaged;
pub(crate) mod journal_survey;
pub(crate) mod lost_container;
pub(crate) mod lost_stream;
pub(crate) mod stream_notes;
pub(crate) mod unusable_manifest;
