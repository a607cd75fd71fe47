//! Settings as people write them: with line ends, empty values, typing errors and relative paths.

use crate::support::process::request;
use crate::support::s3_server::{self, Ignored};
use crate::support::server::{self, ServerOptions};
use crate::support::{client::Client, s3};
use crate::{leat, stderr, stdout, variables};

/// A folder whose subfolder `name` is a store with the basin `known-basin`.
async fn folder_with_store(name: &str) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let server = ServerOptions::on_folder(&folder.path().join("new")).start();
    Client::with_basin_on(&server, "known-basin").await;
    drop(server);
    std::fs::rename(folder.path().join("new"), folder.path().join(name)).unwrap();
    folder
}

#[tokio::test]
async fn line_ends_are_removed_from_flags_and_from_variables_of_leat_and_aws() {
    let address = s3_server::start(Ignored::Nothing);
    assert_eq!(request(&address, "PUT", "/bucket"), Some(200));
    for end in ["\r", "\n", "\r\n"] {
        let mut all = s3::variables(&address);
        all.extend(variables([
            ("AWS_SESSION_TOKEN", "session"),
            ("LEAT_ROOT_TOKEN", "0123456789abcdef"),
            ("LEAT_MEMORY_MIB", "64"),
        ]));
        all.iter_mut().for_each(|(_, value)| value.push_str(end));
        let server = ServerOptions::on(&format!("s3://bucket{end}"))
            .variables(&all)
            .start();
        Client::on(&server, "some-basin")
            .with_token("0123456789abcdef")
            .get("/basins")
            .send()
            .await
            .is(200);
    }
}

#[test]
fn an_aws_variable_that_cannot_be_sent_is_reported_by_name() {
    let address = s3_server::start(Ignored::Nothing);
    for (name, value) in [
        ("AWS_REGION", "us-east-1 "),
        ("AWS_REGION", "\"us-east-1\""),
        ("AWS_SESSION_TOKEN", "a\nb"),
    ] {
        let all = [s3::variables(&address), variables([(name, value)]).to_vec()].concat();
        let output = leat(&["inspect", "--store", "s3://bucket"], &all);
        assert_eq!(output.status.code(), Some(2));
        assert!(
            stderr(&output).contains(&format!("{name} contains the character")),
            "{}",
            stderr(&output)
        );
    }
}

#[tokio::test]
async fn a_folder_is_found_by_its_path_and_despite_a_line_end() {
    let folder = folder_with_store("my data").await;
    let inspect = |store: &str| {
        server::leat()
            .arg("inspect")
            .env("LEAT_STORE", store)
            .current_dir(&folder)
            .output()
            .unwrap()
    };
    let path = format!("{}/my data", folder.path().display());
    for store in [
        "./my data",
        "./my data/",
        "./my data/../my data",
        &path,
        &format!("file://{path}\r"),
    ] {
        let output = inspect(store);
        assert!(
            stdout(&output).contains("known-basin"),
            "{store:?}: {}",
            stderr(&output)
        );
    }
    assert!(stderr(&inspect("my data")).contains("write `./my data`"));
}

#[tokio::test]
async fn a_store_whose_name_ends_with_a_line_end_is_not_replaced_by_an_empty_one() {
    let folder = folder_with_store("data\r").await;
    let store = format!("file://{}/data\r", folder.path().display());
    let output = leat(&["setup"], &variables([("LEAT_STORE", &store)]));
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("rename it"), "{}", stderr(&output));
    assert!(!folder.path().join("data").exists());
}

#[tokio::test]
async fn a_folder_whose_name_ends_with_a_space_comment_or_query_is_used_but_not_created() {
    let folder = folder_with_store("old #1 ").await;
    let path = |name: &str| format!("{}/{name}", folder.path().display());
    for name in [
        "new ",
        "new\t",
        "new/ ",
        "new  # the volume",
        "new #see a/b",
        "new?sse=AES256",
        "new/?sse=aws:kms&sse-kms-key-id=alias/leat",
    ] {
        for (command, variable) in [
            ("setup", "LEAT_STORE"),
            ("setup", "LEAT_EXPRESS_STORE"),
            ("backup", "LEAT_BACKUP"),
        ] {
            let all = variables([("LEAT_STORE", "memory:"), (variable, &path(name))]);
            let log = stderr(&leat(&[command], &all));
            assert!(
                log.contains("create the folder yourself"),
                "{variable}={name}: {log}"
            );
        }
    }
    assert_eq!(folder.path().read_dir().unwrap().count(), 1);
    assert!(stdout(&leat(&["inspect", "--store", &path("old #1 ")], &[])).contains("known-basin"));
    std::fs::create_dir(path("own?sse=AES256")).unwrap();
    for name in ["my data", "c#", "why?", "own?sse=AES256", "old #1 /inner"] {
        assert!(
            leat(&["setup", "--store", &path(name)], &[])
                .status
                .success(),
            "{name}"
        );
    }
}

#[tokio::test]
async fn empty_optional_variables_count_as_unset() {
    let help = stdout(&leat(&["serve", "--help"], &[]));
    let names = help.split([' ', '=', '\n']).filter(|word| {
        word.starts_with("LEAT_") && !word.contains("_STORE") && !word.contains("_TLS_")
    });
    let mut all = Vec::from_iter(names.map(|name| (name.to_owned(), String::new())));
    assert!(all.len() > 20, "{help}");
    all.extend(variables([
        ("LEAT_LOG", "\r"),
        ("LEAT_ROOT_TOKEN", "0123456789abcdef"),
    ]));
    let server = ServerOptions::on("memory:").variables(&all).start();
    let client = Client::on(&server, "some-basin");
    client.without_token().get("/basins").send().await.is(401);
    client
        .with_token("0123456789abcdef")
        .get("/basins")
        .send()
        .await
        .is(200);
}

#[test]
fn an_empty_variable_never_turns_off_authentication_or_tls_or_selects_another_store() {
    // The invalid flag ends the process, even if the variable is accepted.
    const SERVE: &str = "serve --journal=invalid";
    for (line, name) in [
        (SERVE, "LEAT_STORE"),
        (SERVE, "LEAT_EXPRESS_STORE"),
        (SERVE, "LEAT_TLS_CERT"),
        (SERVE, "LEAT_TLS_KEY"),
        (SERVE, "LEAT_AUTH"),
        (SERVE, "LEAT_ROOT_TOKEN"),
        (SERVE, "LEAT_ROOT_TOKEN_FILE"),
        (SERVE, "LEAT_ROOT_TOKEN_SECRET"),
        ("generations", "LEAT_BACKUP"),
        // An erasure without a query is invalid, too.
        ("events erase demo-basin s", "LEAT_URL"),
    ] {
        let log = stderr(&leat(
            &Vec::from_iter(line.split(' ')),
            &variables([(name, "")]),
        ));
        assert!(log.contains(name), "{name}: {log}");
    }
}

#[test]
fn a_misspelled_store_variable_does_not_select_the_local_folder() {
    let run = |line: &str, name: &str| {
        let folder = tempfile::tempdir().unwrap();
        let mut command = server::leat();
        command
            .args(line.split(' '))
            .env(name, "hush")
            .current_dir(&folder);
        let output = command.output().unwrap();
        (output, folder.path().join("leat-data").exists())
    };
    for (line, name) in [
        ("setup", "LEAT_STORE_URL"),
        ("setup", "leat_store"),
        ("import demo-basin", "LEAT_STOR"),
        // The invalid flag ends the process, even if the variable is accepted.
        ("serve --journal=invalid", "LEAT_STORE_BUCKET"),
    ] {
        let (output, has_folder) = run(line, name);
        let log = stderr(&output);
        assert_eq!(
            (output.status.code(), has_folder),
            (Some(2), false),
            "{log}"
        );
        assert!(
            log.contains(&format!("error: {name} is set, but LEAT_STORE is not"))
                && !log.contains("hush"),
            "{log}"
        );
    }
    for (line, name) in [
        ("setup --store ./leat-data", "LEAT_STORE_URL"),
        ("setup", "LEAT_STORE_SERVICE_HOST"),
        ("setup", "LEAT_STORE_PORT_9000_TCP"),
        ("setup", "LEAT_LOG_LEVEL"),
    ] {
        let (output, has_folder) = run(line, name);
        assert!(output.status.success() && has_folder, "{}", stderr(&output));
    }
    let server = ServerOptions::on("memory:").start();
    let (output, _) = run(
        &format!("health --listen {}", server.address),
        "LEAT_STORE_URL",
    );
    assert!(output.status.success(), "{}", stderr(&output));
}

#[test]
fn a_misspelled_variable_causes_a_warning_with_the_right_name() {
    let log = |name, store| {
        stderr(&leat(
            &["setup", "--store", store],
            &variables([(name, "hush")]),
        ))
    };
    for (name, right) in [
        ("LEAT_STOR", "LEAT_STORE"),
        ("leat_store", "LEAT_STORE"),
        ("\u{feff}LEAT_STORE", "LEAT_STORE"),
        ("LEAT_ROOT_TOKN", "LEAT_ROOT_TOKEN"),
        ("LEAT_LOG_LEVEL", "LEAT_LOG"),
        ("LEAT_MEMORY", "LEAT_MEMORY_MIB"),
    ] {
        for log in [log(name, "memory:"), log(name, "invalid:")] {
            assert!(
                log.contains(&format!("did you mean {right}?")) && !log.contains("hush"),
                "{name}: {log}"
            );
        }
    }
    for name in [
        "LEAT_URL",
        "LEAT_TOKEN",
        "LEAT_PORT",
        "LEAT_SERVICE_HOST",
        "LEAT_ROLE",
        "LEAT_LISTEN",
    ] {
        assert!(!log(name, "memory:").contains("did you mean"), "{name}");
    }
}

#[test]
fn help_is_also_a_command() {
    for (command, flag) in [
        (&["help"][..], &["--help"][..]),
        (&["help", "setup"], &["setup", "--help"]),
    ] {
        let output = leat(command, &[]);
        assert_eq!(
            (output.status.code(), stdout(&output)),
            (Some(0), stdout(&leat(flag, &[])))
        );
    }
}

/// The setting is in the program, so that it does not depend on where and how that was built.
#[test]
fn the_allocator_has_a_single_arena() {
    let confirm = variables([("_RJEM_MALLOC_CONF", "confirm_conf:true")]);
    let shown = stderr(&leat(&["--version"], &confirm));
    assert!(
        shown.contains(r#"global variable malloc_conf): "narenas:1""#),
        "{shown}"
    );
}

#[tokio::test]
async fn a_file_url_is_decoded_unless_its_literal_folder_exists() {
    let folder = folder_with_store("my data").await;
    let literal = folder.path().join("my%20data");
    let url = format!("file://{}", literal.display());
    let inspect = |store: &str| leat(&["inspect", "--store", store], &[]);
    assert!(stdout(&inspect(&url)).contains("known-basin"));
    assert!(!inspect(literal.to_str().unwrap()).status.success());

    std::fs::rename(folder.path().join("my data"), &literal).unwrap();
    for warnings in [0, 1] {
        let output = inspect(&url);
        assert!(stdout(&output).contains("known-basin"));
        assert_eq!(stderr(&output).matches("both exist").count(), warnings);
        std::fs::create_dir_all(folder.path().join("my data")).unwrap();
    }
}
