//! Installs tools from package registries below the target folder, on first use.
//!
//! A lock file per tool prevents that two test processes install it at the same time. A stamp file has the installed
//! versions, so that a changed version is installed again.

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

/// Names the browser, if it has none of the usual names.
const CHROMIUM_VARIABLE: &str = "LEAT_TEST_CHROMIUM";
const CHROMIUM_NAMES: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];

/// Files that all folders with Node scripts share.
const NODE_FILES: [&str; 2] = ["tests/conformance/.npmrc", "tests/conformance/steps.mjs"];

/// A file or folder of the repository.
fn source(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

fn read(path: &Path) -> String {
    fs::read_to_string(path)
        .unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}

/// The folder of the tools, below the target folder.
pub fn folder() -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("tools");
    fs::create_dir_all(&folder).expect("the target folder can be written");
    folder
}

/// A Python environment with MiniStack; its path.
pub fn ministack() -> PathBuf {
    python_environment("ministack", "tests/support/ministack.txt", 11)
}

/// A Python environment with LocalStack; its path.
pub fn localstack() -> PathBuf {
    // LocalStack claims to support older versions, but imports modules of Python 3.13.
    python_environment("localstack", "tests/support/localstack.txt", 13)
}

/// MinIO from PATH, or else from conda-forge; the path of the program.
pub fn minio() -> PathBuf {
    let lock = File::create(folder().join("minio.lock")).expect("the target folder can be written");
    lock.lock().expect("the file system has locks");
    let path = run(
        Command::new(source("localstack/minio.sh")).arg("program"),
        "cannot install MinIO",
    );
    PathBuf::from(String::from_utf8_lossy(&path).trim_end())
}

/// A Python environment with S3 servers that ignore preconditions; its path.
pub fn unsafe_stores() -> PathBuf {
    python_environment("unsafe-stores", "tests/support/unsafe-stores.txt", 11)
}

/// A Python environment with the package `cryptography`; its path.
pub fn cryptography() -> PathBuf {
    python_environment("cryptography", "tests/support/cryptography.txt", 11)
}

/// A command that runs a script of `tests/conformance/python`, with the packages that `{name}.txt` beside it lists.
pub fn python_script(name: &str) -> Command {
    python_script_with(name, name)
}

/// A command that runs `script`, with the packages of the script `name`.
pub fn python_script_with(name: &str, script: &str) -> Command {
    let packages = format!("tests/conformance/python/{name}.txt");
    let environment = python_environment(&format!("python-{name}"), &packages, 11);
    let mut python = Command::new(environment.join("bin").join("python"));
    python
        .arg("-B")
        .arg(source(&format!("tests/conformance/python/{script}.py")));
    python
}

/// A Python environment with the packages of a requirements file, for Python 3 with at least this minor version; its
/// path.
fn python_environment(name: &str, requirements: &str, minor: u32) -> PathBuf {
    let pins = &read(&source(requirements));
    let made_of = format!("# Python 3.{minor} or newer\n{pins}");
    install(name, &made_of, |home| {
        let hint = format!("cannot make a Python environment for {name}");
        run(
            Command::new(python(name, minor))
                .args(["-m", "venv", "--clear"])
                .arg(home),
            &hint,
        );
        let mut pip = Command::new(home.join("bin").join("python"));
        // The file lists all packages, so pip has no dependencies to resolve.
        pip.args([
            "-m",
            "pip",
            "install",
            "--quiet",
            "--disable-pip-version-check",
            "--no-deps",
            "-r",
        ]);
        pip.arg(source(requirements));
        run(
            &mut pip,
            &format!("pip could not install {name}; is a package registry reachable?"),
        );
    })
}

/// A Python 3 of at least this minor version, with its venv module.
fn python(name: &str, minor: u32) -> PathBuf {
    let names = ["python3", "python3.13", "python3.14"];
    let is_new_enough = |python: &Path| {
        let check =
            format!("import ensurepip, sys, venv; sys.exit(sys.version_info < (3, {minor}))");
        Command::new(python)
            .args(["-c", &check])
            .output()
            .is_ok_and(|output| output.status.success())
    };
    // With pyenv, only the selected version is on PATH.
    let hidden = names.iter().flat_map(|name| {
        let found = Command::new("pyenv")
            .args(["whence", "--path", name])
            .output();
        let paths = found.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
        paths
            .unwrap_or_default()
            .lines()
            .map(PathBuf::from)
            .collect::<Vec<_>>()
    });
    let mut pythons = names.iter().map(PathBuf::from).chain(hidden);
    pythons.find(|python| is_new_enough(python)).unwrap_or_else(|| {
        panic!("{name} needs Python 3.{minor} or newer, with its venv module, on PATH as one of {names:?}")
    })
}

/// A command that runs an integration test suite of the published `s2-sdk` crate, with the crate's own lock file.
///
/// The first run builds the crate, with the TLS stack that compiles faster.
pub fn rust_sdk_suite(suite: &str) -> Command {
    let mut cargo = cargo();
    cargo
        .args([
            "test",
            "--quiet",
            "--locked",
            "--no-default-features",
            "--features",
            "rustls-ring",
        ])
        .args(["--test", suite, "--manifest-path"])
        .arg(rust_sdk_manifest())
        .arg("--target-dir")
        .arg(folder().join("rust-sdk"))
        .env("CARGO_INCREMENTAL", "0")
        .env("CARGO_PROFILE_DEV_DEBUG", "0");
    cargo
}

/// The manifest of the pinned `s2-sdk` crate, which cargo downloads if needed.
fn rust_sdk_manifest() -> PathBuf {
    let mut metadata = cargo();
    metadata
        .args([
            "metadata",
            "--quiet",
            "--locked",
            "--format-version",
            "1",
            "--manifest-path",
        ])
        .arg(source("tests/conformance/rust/Cargo.toml"));
    let output = run(
        &mut metadata,
        "cargo could not fetch the s2-sdk crate; is a crate registry reachable?",
    );
    let metadata: serde_json::Value = serde_json::from_slice(&output).expect("cargo prints JSON");
    let packages = metadata["packages"].as_array().expect("a list of packages");
    let package = packages
        .iter()
        .find(|package| package["name"] == "s2-sdk")
        .expect("it is a dependency");
    PathBuf::from(package["manifest_path"].as_str().expect("a path"))
}

/// The cargo that runs the tests.
fn cargo() -> Command {
    Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

/// The environment variables of a script that starts Chromium.
///
/// Playwright reports a crashed browser only as "closed". With `DEBUG`, it also writes the browser's log and exit signal to stderr.
pub fn chromium_variables() -> [(&'static str, OsString); 2] {
    [
        ("LEAT_CHROMIUM", chromium().into()),
        ("DEBUG", "pw:browser".into()),
    ]
}

/// The system's Chromium.
fn chromium() -> PathBuf {
    if let Some(given) = std::env::var_os(CHROMIUM_VARIABLE).map(PathBuf::from) {
        assert!(
            given.is_file(),
            "{CHROMIUM_VARIABLE} is `{}`, which does not exist",
            given.display()
        );
        return given;
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut places = std::env::split_paths(&path)
        .flat_map(|folder| CHROMIUM_NAMES.map(|name| folder.join(name)));
    places.find(|place| place.is_file()).unwrap_or_else(|| {
        panic!(
            "the test of the page needs Chromium (on Debian: `apt-get install chromium`), on PATH as one of \
             {CHROMIUM_NAMES:?} or named by {CHROMIUM_VARIABLE}"
        )
    })
}

/// Copies a folder of the repository below the target folder and installs the Node packages that it lists; its path.
pub fn node_packages(folder: &str) -> PathBuf {
    let from = source(folder);
    let pins = read(&from.join("package.json")) + &read(&from.join("package-lock.json"));
    let copy = |home: &Path| {
        let entries = fs::read_dir(&from).expect("the folder exists");
        // There may be installed packages, too.
        let files = entries
            .map(|entry| entry.expect("readable").path())
            .filter(|path| path.is_file());
        for file in NODE_FILES.map(source).into_iter().chain(files) {
            // Two tests may do this at once, so each file appears by a rename.
            let fresh = home.join(format!("{}.tmp", fresh_number()));
            fs::copy(&file, &fresh).expect("the target folder can be written");
            fs::rename(&fresh, home.join(file.file_name().expect("a file")))
                .expect("the same folder");
        }
    };
    let home = install(&folder.replace('/', "-"), &pins, |home| {
        drop(fs::remove_dir_all(home));
        fs::create_dir_all(home).expect("the target folder can be written");
        copy(home);
        let mut npm = Command::new("npm");
        npm.args(["ci", "--ignore-scripts", "--no-audit", "--no-fund"])
            .current_dir(home);
        run(
            &mut npm,
            "the tests need npm (from Node 26 or newer) on PATH and access to a package registry",
        );
    });
    // The scripts may change without the packages.
    copy(&home);
    home
}

/// A command that runs a script of the folder with Node, beside the packages that the folder lists.
pub fn node_script(folder: &str, script: &str) -> Command {
    let mut version = Command::new("node");
    run(
        version.arg("--version"),
        "the tests need node (20 or newer) on PATH",
    );
    let mut node = Command::new("node");
    node.current_dir(node_packages(folder)).arg(script);
    node
}

/// Installs a tool with `make`, unless these versions are installed already; its path.
fn install(name: &str, pins: &str, make: impl FnOnce(&Path)) -> PathBuf {
    let folder = folder();
    let home = folder.join(name);
    let stamp = folder.join(format!("{name}.stamp"));
    let lock = File::create(folder.join(format!("{name}.lock")))
        .expect("the target folder can be written");
    lock.lock().expect("the file system has locks");
    if fs::read_to_string(&stamp).is_ok_and(|installed| installed == pins) && home.exists() {
        return home;
    }
    drop(fs::remove_file(&stamp));
    make(&home);
    fs::write(&stamp, pins).expect("the target folder can be written");
    // Closing the file unlocks it.
    drop(lock);
    home
}

/// A number that is unique among all processes.
fn fresh_number() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!(
        "{}-{}",
        std::process::id(),
        NEXT.fetch_add(1, Ordering::Relaxed)
    )
}

/// Runs a command and returns its output. Panics with the hint if it fails.
fn run(command: &mut Command, hint: &str) -> Vec<u8> {
    let output = command
        .output()
        .unwrap_or_else(|error| panic!("{hint} ({error})"));
    assert!(
        output.status.success(),
        "{hint}\n{command:?} ended with {}\n{}{}",
        output.status,
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr),
    );
    output.stdout
}
