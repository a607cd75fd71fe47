//! What several commands share.
//!
//! | file | content |
//! |---|---|
//! | `job` | a command whose settings were checked, ready to run |
//! | `flags`, `service_flags`, `selection` | the flags of all commands, of servers and functions, and for selecting events |
//! | `read_only` | the variable `LEAT_READ_ONLY` |
//! | `output`, `signals` | reports and exit codes; SIGTERM and Ctrl-C |

pub(super) mod flags;
pub(super) mod job;
pub(super) mod output;
pub(super) mod read_only;
pub(super) mod selection;
pub(super) mod service_flags;
pub(super) mod signals;
