//! Text of Durable Streams in server-sent events.

use crate::support::client::{Client, Events, unique};

struct TextStream {
    client: Client,
    path: String,
}

impl TextStream {
    async fn create(content_type: &str) -> Self {
        let client = Client::bare();
        let path = format!("/stream/texts/{}", unique("s"));
        client
            .put(&path)
            .header("content-type", content_type)
            .send()
            .await
            .is(201);
        Self { client, path }
    }

    async fn append(&self, bytes: &[u8]) {
        self.client
            .post(&self.path)
            .header("content-type", "text/plain")
            .body(bytes.to_vec())
            .send()
            .await
            .is(204);
    }

    async fn follow(&self, offset: &str) -> Events {
        self.client
            .get(&format!("{}?live=sse&offset={offset}", self.path))
            .events()
            .await
    }
}

/// The text up to the next `control` event, and the offset in the id of that event.
async fn next_text(events: &mut Events) -> (String, String) {
    let mut text = String::new();
    loop {
        let event = events.next().await.expect("an event");
        if event.name == "control" {
            return (text, event.position().to_owned());
        }
        text += &event.data;
    }
}

#[tokio::test]
async fn followers_get_the_text_of_a_plain_read_also_if_they_reconnect_after_every_message() {
    let large = "é".repeat(20_000);
    let table: [(&str, Vec<&[u8]>, &str); 7] = [
        ("text/plain", vec![b"caf\xc3", b"\xa9"], "café"),
        (
            "text/plain; charset=UTF-8",
            "a😀€\r\n".as_bytes().chunks(1).collect(),
            "a😀€\n",
        ),
        (
            "text/plain",
            vec![b"a\r", b"\nb\r", b"\n", b"\n", b"\r", b"c"],
            "a\nb\n\n\nc",
        ),
        (
            "text/plain",
            large.as_bytes().chunks(10_001).collect(),
            &large,
        ),
        (
            "text/plain; Charset=\"ISO-8859-1\"",
            vec![b"caf\xe9", b"\xa9\r", b"\n"],
            "café©\n",
        ),
        ("text/plain;charset=latin-1", vec![b"\xc3", b"\xa9"], "Ã©"),
        ("text/plain; charset=windows-1251", vec![b"\xe4\xe0"], "да"),
    ];
    for (content_type, messages, expected) in table {
        let stream = TextStream::create(content_type).await;
        let mut follower = stream.follow("-1").await;
        let (mut followed, mut offset) = next_text(&mut follower).await;
        let mut resumed = String::new();
        for message in &messages {
            stream.append(message).await;
            followed += &next_text(&mut follower).await.0;
            let (text, next) = next_text(&mut stream.follow(&offset).await).await;
            resumed += &text;
            offset = next;
        }
        assert_eq!([followed, resumed], [expected; 2], "{content_type}");
        assert_eq!(
            stream.client.get(&stream.path).send().await.body,
            messages.concat()
        );
    }
}

#[tokio::test]
async fn half_a_character_at_either_end_of_a_stream_is_replaced() {
    let stream = TextStream::create("text/plain").await;
    stream.append(b"\xc3").await;
    stream.append(b"\xa9a\xc3").await;
    let snapshot = format!(
        "{}/snapshot/0000000000000001",
        stream.path.replace("/stream/", "/ds/")
    );
    stream
        .client
        .root("PUT", &snapshot)
        .body("x")
        .send()
        .await
        .is(204);
    let mut follower = stream.follow("0000000000000001").await;
    assert_eq!(next_text(&mut follower).await.0, "\u{fffd}a");
    stream
        .client
        .post(&stream.path)
        .header("stream-closed", "true")
        .send()
        .await
        .is(204);
    assert_eq!(next_text(&mut follower).await.0, "\u{fffd}");
    assert_eq!(
        next_text(&mut follower).await,
        (String::new(), "0000000000000002:c".into())
    );
}

#[tokio::test]
async fn text_that_cannot_be_decoded_from_any_offset_is_sent_as_base64() {
    for charset in ["utf-16le", "shift_jis"] {
        let stream = TextStream::create(&format!("text/plain; charset={charset}")).await;
        stream.append(b"\x82\xa0\r").await;
        let mut follower = stream.follow("-1").await;
        assert_eq!(follower.headers["stream-sse-data-encoding"], "base64");
        assert_eq!(next_text(&mut follower).await.0, "gqAN");
    }
}
