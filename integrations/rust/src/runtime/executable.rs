//! Facts about the running program: its version, and whether it is a Lambda function.

use std::env;
use std::fs::File;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use crate::types::hash::long_hash_of;

/// Packages that are reproducible give their files a fixed time, usually in 1970, 1980 or 2000. This is 2020.
const REAL_FILE_TIME_MIN: Duration = Duration::from_secs(1_577_836_800);

/// Whether the program runs in AWS Lambda.
#[allow(
    clippy::disallowed_methods,
    reason = "this variable is a fact about the platform, and no setting"
)]
pub fn is_function() -> bool {
    env::var_os("AWS_LAMBDA_RUNTIME_API").is_some()
}

/// A text that tells the builds of the running executable apart.
pub(crate) fn executable_version() -> Option<String> {
    file_version(&env::current_exe().ok()?)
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
