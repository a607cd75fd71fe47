//! Tests of flags, variables and their documentation.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::{CommandFactory as _, Parser as _};

use crate::api::Allowed;
use crate::cli::command_line::{Command, CommandLine};
use crate::cli::common::flags::LogConfig;
use crate::cli::lambda::flags::LambdaConfig;
use crate::cli::serve::flags::ServeConfig;
use crate::cli::usage::UsageError;
use crate::lambda::Responses;
use crate::process::{Checker, ProcessKind, root_token::AuthConfig};
use crate::runtime::telemetry::OutputFormat;
use crate::service;
use crate::types::config::StorageClass;
use crate::types::name::{BasinName, BucketName, ContainerName, StreamName};

/// Variables that AWS sets for every function.
const FUNCTION: [(&str, &str); 4] = [
    ("AWS_LAMBDA_RUNTIME_API", "127.0.0.1:9001"),
    ("AWS_LAMBDA_FUNCTION_NAME", "leat"),
    ("AWS_LAMBDA_FUNCTION_VERSION", "$LATEST"),
    ("AWS_LAMBDA_FUNCTION_MEMORY_SIZE", "512"),
];

type Variables<'a> = [(&'a str, &'a str)];

fn with_checker<T>(
    args: &[&str],
    variables: &Variables<'_>,
    run: impl FnOnce(CommandLine, Checker<'_>) -> T,
) -> T {
    let args = std::iter::once("leat").chain(args.iter().copied());
    let command_line = CommandLine::try_parse_from(args).expect("the flags are known");
    let lookup = |name: &str| {
        let found = variables.iter().find(|(known, _)| *known == name);
        found.map(|(_, value)| (*value).to_owned())
    };
    run(
        command_line,
        Checker::new("/somewhere/my data".into(), &lookup),
    )
}

/// Checks all settings, as the program does.
fn check(args: &[&str], variables: &Variables<'_>) -> Result<(), Vec<String>> {
    match with_checker(args, variables, super::check) {
        Ok(_) => Ok(()),
        Err(UsageError::Values(lines)) => Err(lines),
        Err(UsageError::CommandLine(error)) => panic!("{error}"),
    }
}

/// Selects the command, and lets `get` take its settings.
fn settings<T>(
    args: &[&str],
    variables: &Variables<'_>,
    get: impl FnOnce(Command, &mut Checker<'_>) -> T,
) -> Result<T, Vec<String>> {
    with_checker(args, variables, |command_line, mut checker| {
        let command = command_line.select(&mut checker).unwrap();
        let settings = get(command, &mut checker);
        checker.finish(settings)
    })
}

fn selected(args: &[&str], variables: &Variables<'_>) -> Result<Command, Vec<String>> {
    check(args, variables)?;
    settings(args, variables, |command, _| command)
}

fn serve_with_log(args: &[&str], variables: &Variables<'_>) -> (ServeConfig, LogConfig) {
    let checked = settings(args, variables, |command, checker| match command {
        Command::Serve(args) => args.check(checker),
        other => panic!("{other:?}"),
    });
    checked.expect("the flags are valid")
}

fn serve(args: &[&str], variables: &Variables<'_>) -> ServeConfig {
    serve_with_log(args, variables).0
}

fn lambda(variables: &Variables<'_>) -> LambdaConfig {
    let checked = settings(&[], variables, |command, checker| match command {
        Command::Lambda(args) => args.check(checker).0,
        other => panic!("{other:?}"),
    });
    checked.expect("the variables are valid")
}

#[test]
fn the_default_is_a_server_on_a_local_folder() {
    let (server, log) = serve_with_log(&[], &[]);
    assert_eq!(server.listen, "127.0.0.1:4437");
    assert_eq!(server.tls, None);
    assert_eq!(server.drain_timeout, Duration::from_secs(10));
    assert_matches!(server.service.auth, AuthConfig::Local);
    let service::Options {
        default_storage_class,
        usage_interval,
        engine,
        ..
    } = server.service.options;
    assert_eq!(usage_interval, Duration::from_secs(60));
    assert_eq!(
        server.stores.main.to_string(),
        "file:///somewhere/my data/leat-data"
    );
    assert_eq!(default_storage_class, StorageClass::Standard);
    assert_eq!(engine.flush_standard, Duration::from_millis(20));
    assert_eq!(engine.flush_express, Duration::from_millis(2));
    assert_eq!(engine.write_timeout, Duration::from_millis(4_500));
    assert_eq!(log.format, OutputFormat::Text);
    assert_eq!(log.filter, "info");
}

#[test]
fn serve_is_the_default_command() {
    for args in [
        &["serve", "--listen", "[::1]:0"][..],
        &["--listen", "[::1]:0"][..],
    ] {
        assert_eq!(serve(args, &[]).listen, "[::1]:0");
    }
}

#[test]
fn lambda_is_the_default_command_inside_a_lambda_environment() {
    let inside = FUNCTION[0];
    let token = ("LEAT_ROOT_TOKEN", "0123456789abcdef");
    let role = |args: &[&str], variables: &[(&str, &str)]| {
        selected(args, &[&FUNCTION[1..], variables].concat())
    };
    let config = lambda(&[&FUNCTION[..], &[token]].concat());
    assert_eq!(
        (config.responses, config.concurrency_max),
        (Responses::Stream, 1)
    );
    for (many, expected) in [("8", 8), ("1", 1), ("0", 1), ("many", 1)] {
        let many = ("AWS_LAMBDA_MAX_CONCURRENCY", many);
        let config = lambda(&[&FUNCTION[..], &[token, many]].concat());
        assert_eq!(config.concurrency_max, expected, "{many:?}");
    }
    assert_matches!(role(&["lambda"], &[inside, token]), Ok(Command::Lambda(_)));
    assert!(
        role(&["lambda"], &[token]).is_err_and(|lines| lines[0].contains("AWS_LAMBDA_RUNTIME_API"))
    );
    assert_matches!(role(&["serve"], &[inside]), Ok(Command::Serve(_)));
    assert_matches!(
        role(&[], &[inside, token, ("LEAT_ROLE", "lambda")]),
        Ok(Command::Lambda(_))
    );
    assert!(
        role(&[], &[inside, token, ("LEAT_ROLE", "cook")])
            .is_err_and(|lines| lines[0].contains("`cook`"))
    );
    assert!(
        role(&["lambda", "--responses=fax"], &[inside, token])
            .is_err_and(|lines| lines[0].contains("`fax`"))
    );
}

#[test]
fn sweeps_have_a_largest_number_of_streams_and_a_dry_run() {
    let sweep = |args: &[&str]| {
        settings(args, &[], |command, checker| match command {
            Command::Sweep(args) => args.check(checker).0,
            other => panic!("{other:?}"),
        })
    };
    let config = sweep(&["sweep"]).unwrap();
    assert_eq!(
        (config.dry_run, config.visits_max, config.format),
        (false, 1_000_000, OutputFormat::Text)
    );
    let args = ["sweep", "--dry-run", "--visits-max=5", "--format=json"];
    let config = sweep(&args).unwrap();
    assert_eq!(
        (config.dry_run, config.visits_max, config.format),
        (true, 5, OutputFormat::Json)
    );
    for bad in [
        "--visits-max=0",
        "--visits-max=1000001",
        "--visits-max=all",
        "--format=xml",
    ] {
        assert!(check(&["sweep", bad], &[]).is_err(), "{bad}");
    }
    let inside = [("AWS_LAMBDA_RUNTIME_API", "x"), ("LEAT_ROLE", "sweep")];
    let role = selected(&[], &inside);
    assert_matches!(role, Ok(Command::SweepFunction(_)));
    for (args, sweep_interval) in [
        (&[][..], Some(Duration::from_secs(600))),
        (&["--sweep-interval-ms=0"], None),
    ] {
        assert_eq!(
            serve(args, &[]).kind,
            ProcessKind::Server { sweep_interval }
        );
    }
    for bad in ["999", "86400001", "often"] {
        assert!(
            check(&[&format!("--sweep-interval-ms={bad}")], &[]).is_err(),
            "{bad}"
        );
    }
}

#[test]
fn inspect_shows_the_store_a_basin_a_bucket_or_a_stream() {
    let inspect = |args: &[&str]| {
        settings(args, &[], |command, checker| match command {
            Command::Inspect(args) => args.check(checker).0,
            other => panic!("{other:?}"),
        })
    };
    assert_eq!(
        inspect(&["inspect"]).map(|config| (config.container, config.verify)),
        Ok((None, false))
    );
    let config = inspect(&["inspect", "demo-basin", "a/b", "--verify", "--format=json"])
        .expect("the flags are valid");
    assert_eq!(
        config.container,
        BasinName::try_from("demo-basin")
            .map(ContainerName::Basin)
            .ok()
    );
    assert_eq!(config.stream, StreamName::try_from("a/b").ok());
    assert!(config.verify && config.format == OutputFormat::Json);
    let bad = inspect(&["inspect", "Demo", ".."]).expect_err("both names are invalid");
    assert_eq!(bad.len(), 2, "{bad:?}");
    let config =
        inspect(&["inspect", "--bucket", "some_bucket", "a/b"]).expect("the flags are valid");
    assert_eq!(
        config.container,
        BucketName::try_from("some_bucket")
            .map(ContainerName::Bucket)
            .ok()
    );
    let error = inspect(&["inspect", "chats"]).expect_err("the name is too short for a basin");
    assert!(error[0].contains("`--bucket chats`"), "{error:?}");
    assert_eq!(
        inspect(&["inspect", "--bucket"])
            .expect_err("the name is missing")
            .len(),
        1
    );
}

#[test]
fn a_token_is_required_unless_only_this_machine_can_connect() {
    let token = ("LEAT_ROOT_TOKEN", "0123456789abcdef");
    let auth = |args: &[&str], variables: &[(&str, &str)]| {
        let function = if args.contains(&"lambda") {
            &FUNCTION[..]
        } else {
            &[]
        };
        let variables = [function, variables].concat();
        settings(args, &variables, |command, checker| match command {
            Command::Serve(args) => args.check(checker).0.service.auth,
            Command::Lambda(args) => args.check(checker).0.function.service.auth,
            other => panic!("{other:?}"),
        })
    };
    for local in [
        "--listen=127.0.0.1:0",
        "--listen=127.1.2.3:0",
        "--listen=[::1]:0",
        "--listen=localhost:0",
    ] {
        assert!(
            matches!(auth(&[local], &[]), Ok(AuthConfig::Local)),
            "{local}"
        );
        assert_matches!(auth(&[local, "--auth=none"], &[]), Ok(AuthConfig::Open));
        assert!(
            matches!(auth(&[local], &[token]), Ok(AuthConfig::Token(_))),
            "{local}"
        );
        assert!(auth(&[local, "--auth=token"], &[]).is_err(), "{local}");
    }
    for open in [
        &["--listen=0.0.0.0:0"][..],
        &["--listen=[::]:0"],
        &["--listen=leat.example:0"],
        &["lambda"],
    ] {
        let errors = auth(open, &[]).expect_err("a token is required");
        assert!(
            errors[0].contains("LEAT_ROOT_TOKEN") && errors[0].contains("--auth none"),
            "{errors:?}"
        );
        assert_matches!(auth(open, &[token]), Ok(AuthConfig::Token(_)));
        let told: Vec<_> = open.iter().copied().chain(["--auth=none"]).collect();
        assert_matches!(auth(&told, &[]), Ok(AuthConfig::Open));
        assert!(
            auth(&told, &[token]).is_err(),
            "the settings contradict each other"
        );
    }
    assert_matches!(
        auth(&["--root-token-file=t"], &[]),
        Ok(AuthConfig::TokenFile(_))
    );
    assert_matches!(
        auth(&["--root-token-secret=t"], &[]),
        Ok(AuthConfig::TokenSecret(_))
    );
    for bad in [
        &["--root-token-file=t", "--root-token-secret=t"][..],
        &["--root-token-file="],
        &["--auth=maybe"],
    ] {
        assert!(auth(bad, &[]).is_err(), "{bad:?}");
    }
    let errors = auth(&[], &[("LEAT_ROOT_TOKEN", "too short")]).expect_err("refused");
    assert!(
        errors[0].contains("LEAT_ROOT_TOKEN") && !errors[0].contains("too short"),
        "{errors:?}"
    );
}

#[test]
fn other_hosts_and_origins_are_lists() {
    let server = serve(
        &[
            "--host=leat.test, b",
            "--cors-origin=https://a.example,null",
        ],
        &[],
    );
    assert_eq!(server.hosts, ["leat.test", "b"]);
    let origins = ["https://a.example", "null"].map(str::to_owned).to_vec();
    assert_eq!(server.origins, Allowed::LocalAnd(origins));
    assert_eq!(serve(&[], &[]).origins, Allowed::LocalAnd(vec![]));
    assert_eq!(serve(&["--cors-origin=*"], &[]).origins, Allowed::All);
    for bad in [
        "--host=",
        "--host=a,,b",
        "--host=leat.test:80",
        "--host=https://leat.test",
        "--cors-origin=",
        "--cors-origin=a.example",
        "--cors-origin=https://a.example/",
        "--cors-origin=https://*.example",
    ] {
        assert!(check(&[bad], &[]).is_err(), "{bad}");
    }
}

#[test]
fn all_invalid_values_are_reported_together() {
    let args = [
        "--listen=4437",
        "--default-storage-class=fast",
        "--log-format=xml",
        "--log=leat=loud",
        "--flush-standard-ms=1001",
        "--flush-express-ms=-1",
        "--append-timeout-ms=99",
        "--drain-timeout-ms=soon",
        "--tls-cert=a.pem",
        "--store=gs://bucket",
    ];
    let problems = check(&args, &[]).expect_err("all are invalid");
    assert_eq!(problems.len(), args.len(), "{problems:#?}");
    for (flag, variable) in [
        ("--listen", "LEAT_LISTEN"),
        ("--log-format", "LEAT_LOG_FORMAT"),
        ("--default-storage-class", "LEAT_DEFAULT_STORAGE_CLASS"),
        ("--store", "LEAT_STORE"),
    ] {
        assert!(
            problems
                .iter()
                .any(|line| line.contains(flag) && line.contains(variable)),
            "{flag}"
        );
    }
    assert!(
        problems
            .iter()
            .any(|line| line.contains("`standard` or `express`"))
    );
    assert!(problems.iter().any(|line| line.contains("from 0 to 1000")));
    assert!(
        problems
            .iter()
            .any(|line| line.contains("s3://bucket[/prefix]"))
    );
}

#[test]
fn an_empty_store_url_is_an_error() {
    assert!(check(&["--store="], &[]).is_err());
    assert!(check(&["--store=s3://"], &[]).is_err());
    assert!(check(&["--store=file://relative"], &[]).is_err());
}

#[test]
fn setup_has_a_dry_run_and_a_report_format() {
    let setup = |args: &[&str]| {
        settings(args, &[], |command, checker| match command {
            Command::Setup(args) => args.check(checker).0,
            other => panic!("{other:?}"),
        })
    };
    let config = setup(&["setup", "--store=s3://bucket"]).unwrap();
    assert_eq!((config.dry_run, config.format), (false, OutputFormat::Text));
    let config = setup(&["setup", "--dry-run", "--format=json"]).unwrap();
    assert_eq!((config.dry_run, config.format), (true, OutputFormat::Json));
    let errors = setup(&["setup", "--format=xml"]).expect_err("refused");
    assert!(
        errors[0].contains("--format (LEAT_FORMAT) is `xml`"),
        "{errors:?}"
    );
}

#[test]
fn invalid_aws_variables_are_reported_for_s3_stores_only() {
    let variables = [
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", ""),
        ("AWS_ENDPOINT_URL", "localhost:9000"),
        ("AWS_ENDPOINT_URL_S3", "ftp://localhost"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", "token"),
    ];
    let problems = check(&["--store=s3://bucket"], &variables).expect_err("four are invalid");
    assert_eq!(problems.len(), 4, "{problems:#?}");
    assert!(
        problems
            .iter()
            .any(|line| line.contains("AWS_SECRET_ACCESS_KEY is not"))
    );
    assert!(
        problems
            .iter()
            .any(|line| line.contains("AWS_ROLE_ARN is not"))
    );
    assert!(
        problems
            .iter()
            .any(|line| line.contains("AWS_ENDPOINT_URL is `localhost:9000`"))
    );
    assert!(
        problems
            .iter()
            .any(|line| line.contains("AWS_ENDPOINT_URL_S3 is `ftp://localhost`"))
    );
    assert!(check(&["--store=memory:"], &variables).is_ok());
    let empty = [
        ("AWS_ACCESS_KEY_ID", ""),
        ("AWS_ENDPOINT_URL", ""),
        ("AWS_ROLE_ARN", "role"),
    ];
    assert!(check(&["--store=s3://bucket"], &empty).is_ok());
}

#[test]
fn credentials_in_the_store_url_are_rejected_and_not_printed() {
    let problems = check(&["--store=s3://id:hush@bucket"], &[]).expect_err("refused");
    assert!(
        problems.iter().all(|line| !line.contains("hush")),
        "{problems:?}"
    );
}

#[test]
fn the_endpoint_for_traces_must_be_a_url() {
    let good = "https://collector.example:4318";
    let (_, log) = serve_with_log(&["--otlp-endpoint", good], &[]);
    assert_eq!(log.otlp_endpoint.as_deref(), Some(good));
    for bad in ["", "localhost:4318", "http://", "http://a b"] {
        assert!(
            check(&["--otlp-endpoint", bad], &[])
                .is_err_and(|lines| lines[0].contains("LEAT_OTLP_ENDPOINT")),
            "{bad}"
        );
    }
}

const READ_ONLY: &str = "LEAT_READ_ONLY";
const REFUSAL: &str = "LEAT_READ_ONLY forbids writes";

/// Like [`check`], with all errors in one text.
fn check_words(words: &str, variables: &Variables<'_>) -> Result<(), String> {
    let args: Vec<_> = words.split_whitespace().collect();
    check(&args, variables).map_err(|lines| lines.join("\n"))
}

#[test]
fn a_variable_makes_a_server_read_only() {
    for (words, value, expected) in [
        ("", "true", true),
        ("serve", "1", true),
        ("serve", "True", true),
        ("serve --read-only", "false", true),
        ("serve", "false", false),
        ("", "0", false),
    ] {
        check_words(words, &[(READ_ONLY, value)]).unwrap();
        let args: Vec<_> = words.split_whitespace().collect();
        let kind = serve(&args, &[(READ_ONLY, value)]).kind;
        assert_eq!(
            kind == ProcessKind::ReadOnlyServer,
            expected,
            "{words} {value}"
        );
    }
    let error = check_words("serve", &[(READ_ONLY, "yes")]).unwrap_err();
    assert_eq!(error.matches("it must be `true`").count(), 1, "{error}");
}

#[test]
fn the_read_only_variable_refuses_only_commands_that_would_write() {
    let run = |words: &str| check_words(words, &[(READ_ONLY, "true")]);
    for words in [
        "setup",
        "sweep",
        "repair",
        "restore --from ./backup",
        "retention demo-basin infinite",
        "events erase demo-basin s --tag a",
    ] {
        assert!(run(words).unwrap_err().contains(REFUSAL), "{words}");
        run(&format!("{words} --dry-run")).unwrap();
    }
    for words in [
        "sweep --orphans",
        "import demo-basin",
        "export demo-basin s --follow",
        "backup --to ./backup",
        "recover --express-store ./fast",
        "events append demo-basin s",
        "events drop-states demo-basin s",
    ] {
        assert!(run(words).unwrap_err().contains(REFUSAL), "{words}");
    }
    for words in [
        "health",
        "inspect --verify",
        "export demo-basin",
        "events read demo-basin s",
    ] {
        run(words).unwrap();
    }
}

#[test]
fn a_function_refuses_to_start_with_the_read_only_variable() {
    for kind in [
        ("LEAT_ROLE", "lambda"),
        ("LEAT_ROLE", "deliver"),
        ("LEAT_ROLE", "sweep"),
        ("AWS_LAMBDA_INITIALIZATION_TYPE", "native-http"),
    ] {
        let variables = [
            kind,
            (READ_ONLY, "1"),
            ("AWS_LAMBDA_RUNTIME_API", "127.0.0.1:9001"),
        ];
        assert!(
            check_words("", &variables).unwrap_err().contains(REFUSAL),
            "{kind:?}"
        );
    }
}

/// Rows of the tables in `docs/reference/configuration.md`: flag, variable, default and meaning, without markup.
fn documented_settings() -> Vec<[String; 4]> {
    let page = include_str!("../../docs/reference/configuration.md");
    let cells = |line: &str| {
        line.trim_matches('|')
            .split('|')
            .map(plain_text)
            .collect::<Vec<_>>()
    };
    let rows = page
        .lines()
        .filter_map(|line| <[String; 4]>::try_from(cells(line)).ok());
    rows.filter(|[flag, ..]| flag.starts_with("--") && flag != "---")
        .collect()
}

/// Removes code marks and the addresses of links.
fn plain_text(markdown: &str) -> String {
    let mut text = markdown.replace(['`', '['], "");
    while let Some((start, end)) = text
        .find("](")
        .and_then(|at| Some((at, at + text[at..].find(')')?)))
    {
        text.replace_range(start..=end, "");
    }
    text.trim().to_owned()
}

/// The help text in the form that the documentation uses: the default apart, the first letter in lower case.
fn documented_form(help: &str) -> (String, Option<String>) {
    let (meaning, default) = help.split_once(" [default: ").unwrap_or((help, ""));
    let default = default.strip_suffix(']').map(str::to_owned);
    let mut letters = meaning.chars();
    let first = letters.next().map(|first| first.to_ascii_lowercase());
    (first.into_iter().chain(letters).collect(), default)
}

/// The variable, default and meaning of each flag. If commands share a flag, the last one counts.
fn flags_of<'a>(
    commands: impl IntoIterator<Item = &'a clap::Command>,
) -> BTreeMap<String, [String; 3]> {
    let mut flags = BTreeMap::new();
    for command in commands {
        for arg in command
            .get_arguments()
            .filter(|arg| !matches!(arg.get_id().as_str(), "help" | "version"))
        {
            let Some(flag) = arg.get_long() else { continue };
            let variable = arg
                .get_env()
                .map(|name| name.to_string_lossy().into_owned())
                .unwrap_or_default();
            let (meaning, default) =
                documented_form(&arg.get_help().expect("every flag has help").to_string());
            let default = default.unwrap_or_else(|| match arg.get_default_values() {
                [value] => value.to_string_lossy().into_owned(),
                _ if arg.get_action().takes_values() => "none".to_owned(),
                _ => "off".to_owned(),
            });
            flags.insert(format!("--{flag}"), [variable, default, meaning]);
        }
    }
    flags
}

#[test]
fn every_flag_has_a_help_text() {
    let program = CommandLine::command();
    let nested = program
        .get_subcommands()
        .flat_map(clap::Command::get_subcommands);
    for command in program.get_subcommands().chain(nested) {
        for arg in command.get_arguments() {
            let Some(flag) = arg.get_long() else { continue };
            let name = command.get_name();
            assert!(arg.get_help().is_some(), "--{flag} of {name}");
        }
    }
}

#[test]
fn the_documentation_lists_every_flag_of_servers_and_functions_with_its_help_text() {
    let documented = documented_settings();
    let command = CommandLine::command();
    // The page leaves the flags of the other commands to `--help`.
    let services = ["serve", "lambda"].map(|name| command.find_subcommand(name).expect(name));
    let flags = flags_of(services.into_iter().chain([&command]));
    for (flag, [variable, default, meaning]) in &flags {
        let row = documented
            .iter()
            .find(|row| row[0] == *flag && row[3] == *meaning);
        let row = row.unwrap_or_else(|| {
            panic!("docs/reference/configuration.md does not list {flag}: {meaning}")
        });
        assert_eq!(
            (&row[1], &row[2]),
            (variable, default),
            "variable and default of {flag}"
        );
    }
    let documented: BTreeSet<_> = documented.into_iter().map(|[flag, ..]| flag).collect();
    let unknown: Vec<_> = documented
        .iter()
        .filter(|flag| !flags.contains_key(*flag))
        .collect();
    assert!(
        unknown.is_empty(),
        "docs/reference/configuration.md lists flags that no server or function has: {unknown:?}"
    );
}

#[test]
fn the_documentation_lists_every_command_with_its_help_text() {
    let page = include_str!("../../docs/reference/configuration.md");
    for command in CommandLine::command().get_subcommands() {
        let (meaning, _) = documented_form(
            &command
                .get_about()
                .expect("every command has help")
                .to_string(),
        );
        let name = format!("| `leat {}", command.get_name());
        let row = page
            .lines()
            .find(|line| line.starts_with(&name))
            .expect("the command has a row");
        assert!(
            row.ends_with(&format!("| {meaning} |")),
            "docs: {row}\n help: {meaning}"
        );
    }
}
