//! Checks the settings of a program that embeds Leat as a library.
//!
//! The checks are those of the command line, but `LEAT_*` variables are ignored. The environment still tells whether
//! the program is a Lambda function, which is frozen between invocations and so must run no background work.

use std::fs::File;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use crate::api::Receivers;
use crate::config::check::{Checker, MEMORY_MIB, MIB};
use crate::config::{Stores, executable, variable, working_folder};
use crate::storage::key::long_hash_of;
use crate::store::queue_url;

/// Packages that are reproducible give their files a fixed time, usually in 1970, 1980 or 2000. This is 2020.
const REAL_FILE_TIME_MIN: Duration = Duration::from_secs(1_577_836_800);

#[derive(Debug)]
pub(crate) struct LibraryConfig {
    pub(crate) stores: Stores,
    pub(crate) memory_bytes: usize,
    /// Whether the program is a Lambda function.
    pub(crate) is_function: bool,
    pub(crate) deliveries: DeliveryConfig,
}

/// Who delivers the subscriptions of a program, and to which receivers.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeliveryConfig {
    /// Whether the program delivers itself, also to its own machine.
    pub(crate) is_local: bool,
    /// The queue of the delivery function.
    pub(crate) queue: Option<String>,
    /// The private hosts and the queues to which subscriptions may send.
    pub(crate) receivers: Vec<String>,
}

impl DeliveryConfig {
    /// Checks the settings, and turns the ARNs of queues into URLs.
    fn check(self, checker: &mut Checker<'_>) -> Self {
        if self.is_local && is_function() {
            checker.problem("deliver_locally does not work in a Lambda function, which is frozen between invocations: use delivery_queue");
        } else if self.is_local && self.queue.is_some() {
            checker.problem("choose either deliver_locally or delivery_queue");
        }
        let queue = self.queue.as_deref().and_then(queue_url);
        if let (Some(given), None) = (&self.queue, &queue) {
            checker.problem(format!(
                "delivery_queue is {given:?}; it must be the URL or ARN of a queue of Amazon SQS"
            ));
        }
        let mut receivers = Vec::new();
        for receiver in &self.receivers {
            match (queue_url(receiver), Receivers::parse_hosts(receiver)) {
                (Some(url), _) => receivers.push(url),
                (None, Ok(hosts)) => receivers.extend(hosts),
                (None, Err(why)) => {
                    checker.problem(format!(
                        "allow_receivers {why}, and a queue needs its URL or ARN"
                    ));
                }
            }
        }
        Self {
            queue,
            receivers,
            ..self
        }
    }
}

impl LibraryConfig {
    /// Checks the settings and the variables of AWS. The error has one line for each invalid value.
    pub(crate) fn check(
        url: &str,
        express_url: Option<&str>,
        memory_mib: Option<usize>,
        deliveries: DeliveryConfig,
    ) -> Result<Self, Vec<String>> {
        let folder = working_folder();
        let mut checker = Checker::new(&folder, &variable);
        let stores = checker.stores(["url", "express_store"], url, express_url);
        if let Some(mib) = memory_mib.filter(|mib| !MEMORY_MIB.contains(mib)) {
            let (min, max) = MEMORY_MIB.into_inner();
            checker.problem(format!(
                "memory_mib is {mib}; it must be a number from {min} to {max}"
            ));
        }
        let memory_bytes =
            memory_mib.map_or_else(|| checker.memory(None), |mib| mib.saturating_mul(MIB));
        let deliveries = deliveries.check(&mut checker);
        checker.finish(Self {
            stores,
            memory_bytes,
            is_function: is_function(),
            deliveries,
        })
    }
}

fn is_function() -> bool {
    variable("AWS_LAMBDA_RUNTIME_API").is_some()
}

/// A text that tells the builds of the running executable apart.
pub(crate) fn executable_version() -> Option<String> {
    file_version(&executable()?)
}

/// The size and time of a file, or its hash where times are not kept. Two builds that differ in a constant have the
/// same size, and SAM gives all files of a function the same time.
fn file_version(path: &Path) -> Option<String> {
    let file = path.metadata().ok()?;
    let modified = file.modified().ok()?;
    if is_function() || modified < UNIX_EPOCH + REAL_FILE_TIME_MIN {
        return File::open(path).and_then(long_hash_of).ok();
    }
    Some(format!("{} {modified:?}", file.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builds_of_one_size_with_a_fixed_time_have_different_versions() {
        let versions = ["seats = 2", "seats = 3", "seats = 2"].map(|content| {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), content).unwrap();
            let start_of_1980 = UNIX_EPOCH + Duration::from_secs(315_532_800);
            file.as_file().set_modified(start_of_1980).unwrap();
            file_version(file.path()).unwrap()
        });
        assert_ne!(versions[0], versions[1]);
        assert_eq!(versions[0], versions[2]);
    }
}
