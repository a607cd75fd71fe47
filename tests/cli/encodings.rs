//! The encodings of files and of stdin.

use std::fs::{self, File};
use std::process::Output;

use serde_json::{Value, json};

use crate::support::client::Client;
use crate::support::server::{self, ServerOptions};
use crate::transfer::Folder;
use crate::{leat, stderr};

/// The ways in which Windows saves a text: with a byte order mark and CRLF, as UTF-8 or UTF-16.
const ENCODINGS: [fn(&str) -> Vec<u8>; 3] = [
    |text| marked(text).into_bytes(),
    |text| {
        marked(text)
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect()
    },
    |text| {
        marked(text)
            .encode_utf16()
            .flat_map(u16::to_be_bytes)
            .collect()
    },
];

fn marked(text: &str) -> String {
    format!("\u{feff}{}", text.replace('\n', "\r\n"))
}

fn event(data: &str) -> String {
    format!("{}\n", json!({"type": "paid", "data": data}))
}

fn run(folder: &Folder, command: &str, input: &[u8]) -> Output {
    let path = folder.0.path().join("input");
    fs::write(&path, input).unwrap();
    let mut leat = server::leat();
    leat.args(command.split(' ')).current_dir(&folder.0);
    leat.stdin(File::open(path).unwrap()).output().unwrap()
}

/// The data of the events in a stream.
async fn data_of(client: &Client, stream: &str) -> Value {
    let read = client.get(&format!("/streams/{stream}/events"));
    let page = read.send().await.is(200).json();
    let events = page["events"].as_array().unwrap();
    events.iter().map(|event| event["data"].clone()).collect()
}

#[tokio::test]
async fn concatenated_files_of_windows_are_imported_and_appended() {
    let folder = Folder::new();
    let server = folder.serve();
    let client = Client::with_basin_on(&server, "demo-basin").await;
    // Characters of each length cross the ends of the reader's buffers.
    let long = "aö€🎫".repeat(10_000);
    let append = format!("events --url {} append", server.url);
    for (number, encode) in ENCODINGS.into_iter().enumerate() {
        let lines = [encode(&event("Köln")), encode(""), encode(&event(&long))].concat();
        let value = encode("\"Köln\"\n");
        for (name, command, flags, input, expected) in [
            ("stdin", "import", "", &lines, json!(["Köln", long])),
            (
                "file",
                "import",
                " --input input",
                &lines,
                json!(["Köln", long]),
            ),
            ("lines", &append, "", &lines, json!(["Köln", long])),
            (
                "data",
                &append,
                " --type paid --data -",
                &value,
                json!(["Köln"]),
            ),
        ] {
            let stream = format!("{name}-{number}");
            client.stream_with(&stream, json!({})).await;
            let output = run(
                &folder,
                &format!("{command} demo-basin {stream}{flags}"),
                input,
            );
            assert!(output.status.success(), "{stream}: {}", stderr(&output));
            assert!(data_of(&client, &stream).await == expected, "{stream}");
        }
    }
}

#[tokio::test]
async fn invalid_bytes_are_refused_with_their_line_and_nothing_is_stored() {
    let folder = Folder::new();
    let server = folder.serve();
    let client = Client::with_basin_on(&server, "demo-basin").await;
    client.stream_with("s", json!({})).await;
    let append = format!("events --url {} append demo-basin s", server.url);
    let [utf_8, utf_16, _] = ENCODINGS.map(|encode| encode(&event("fine")));
    for (first, second, why) in [
        (&utf_8, &b"{\"type\":\"K\xf6ln\"}\n"[..], "not valid UTF-8"),
        (&utf_8, b"\xf0\x9f", "not valid UTF-8"),
        (&utf_8, &utf_16, "not valid UTF-8"),
        (&utf_16, b"\x3c\xd8\n\0", "not valid UTF-16LE"),
        (&utf_16, b"{", "not valid UTF-16LE"),
        (
            &utf_8,
            "{\"type\":\"a\"}\u{feff}{}".as_bytes(),
            "byte order mark",
        ),
    ] {
        for command in ["import demo-basin s", &append] {
            let output = run(&folder, command, &[first, second].concat());
            let error = stderr(&output);
            assert!(!output.status.success(), "{command}: {why}");
            assert!(error.contains("line 2") && error.contains(why), "{error}");
        }
    }
    assert_eq!(client.tail("s").await, 0);
}

#[test]
fn a_key_file_may_be_saved_by_windows() {
    let folder = Folder::new();
    for (number, encode) in ENCODINGS.into_iter().enumerate() {
        let key = encode(&format!("{}=\n", "A".repeat(43)));
        fs::write(folder.0.path().join("key"), key).unwrap();
        if number == 0 {
            folder.ok("import demo-basin s --key-file key", r#"{"body":"secret"}"#);
        }
        let bodies = folder.column("export demo-basin --key-file key", "body");
        assert_eq!(bodies, json!(["secret"]));
    }
}

#[test]
fn tls_files_may_be_saved_by_windows() {
    let folder = tempfile::tempdir().unwrap();
    let made = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
    let (cert, key) = (made.cert.pem(), made.signing_key.serialize_pem());
    let file = folder.path().join("both.pem");
    let path = file.to_str().unwrap();
    for encode in ENCODINGS {
        // The PEM parser skips a section whose first line has a byte order mark.
        fs::write(&file, [encode(&cert), encode(&key)].concat()).unwrap();
        let options = ServerOptions::on("memory:").flag("--tls-cert", path);
        let server = options.flag("--tls-key", path).start();
        assert!(server.url.starts_with("https://"));
    }
    fs::write(&file, made.cert.der()).unwrap();
    let flags = [
        "--store",
        "memory:",
        "--listen",
        "127.0.0.1:0",
        "--tls-cert",
        path,
        "--tls-key",
        path,
    ];
    let error = stderr(&leat(&flags, &[]));
    assert!(error.contains("must be in PEM"), "{error}");
}
