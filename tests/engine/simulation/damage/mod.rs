//! Damage to a store and its backup, and the commands of an operator.
//!
//! | file | content |
//! |---|---|
//! | `operations` | starts harms and commands, and checks what they leave |
//! | `chains` | steps that random calls seldom take in a row |
//! | `mistakes` | a wrong trim or deletion, and its cure beside sweeps, collections and erasures |
//! | `returns` | checks the records that such a cure has brought back |
//! | `operator` | the commands |
//! | `harm` | objects that vanish or flip a bit |
//! | `audit` | what the store and the backup really have |

mod audit;
pub(super) mod chains;
mod harm;
pub(super) mod mistakes;
mod operations;
mod operator;
mod returns;

pub(super) use self::operations::Operations;
pub(super) use self::operator::Command;

/// The objects of the backup have these prefixes, in the same store as all others.
const BACKUP: [&str; 2] = ["generations/", "objects/"];

pub(super) fn is_in_backup(key: &str) -> bool {
    BACKUP.iter().any(|prefix| key.starts_with(prefix))
}
