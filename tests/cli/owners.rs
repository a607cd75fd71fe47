//! A folder that several users write.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;

use crate::stderr;
use crate::support::server::without_settings;

const ROOT: u32 = 0;
const SERVICE: u32 = 65532;

#[test]
fn a_write_as_root_warns_once_and_the_owner_learns_which_folder_it_cannot_write() {
    let folder = tempfile::tempdir().unwrap();
    if folder.path().metadata().unwrap().uid() != ROOT {
        eprintln!("skipped: only root can run commands as two users");
        return;
    }
    fs::set_permissions(&folder, Permissions::from_mode(0o755)).unwrap();
    // The other user may have no access to the checkout.
    let program = folder.path().join("leat");
    let copied = without_settings("cp")
        .arg(env!("CARGO_BIN_EXE_leat"))
        .arg(&program)
        .status();
    assert!(copied.unwrap().success());
    let store = folder.path().join("leat-data");
    fs::create_dir(&store).unwrap();
    chown(&store, Some(SERVICE), Some(SERVICE)).unwrap();
    fs::write(folder.path().join("line"), r#"{"body":"a"}"#).unwrap();
    let log_of = |user, line: &str| {
        let mut command = without_settings(program.to_str().unwrap());
        command
            .args(line.split(' '))
            .current_dir(&folder)
            .uid(user)
            .gid(user);
        stderr(&command.output().unwrap())
    };

    for (user, line, warnings) in [
        (SERVICE, "import first-basin a --input line", 0),
        (ROOT, "inspect", 0),
        (ROOT, "import second-basin a --input line", 1),
    ] {
        let log = log_of(user, line);
        assert_eq!(
            log.matches("sudo -u '#65532' leat").count(),
            warnings,
            "{line}: {log}"
        );
    }

    let log = log_of(SERVICE, "import second-basin b --input line");
    let (_, rest) = log
        .split_once("permission denied in the folder `")
        .expect(&log);
    let (named, _) = rest.split_once("`, which belongs to user 0").expect(&log);
    let named = fs::metadata(named).unwrap();
    assert!(named.is_dir() && named.uid() == ROOT, "{log}");
}
