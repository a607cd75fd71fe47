//! Classifies errors of the `object_store` library: conflict, refused or indefinite.
//!
//! "Conflict" and "refused" promise that nothing was written. A wrong promise could make a client append twice, so
//! every unknown error is indefinite.
//!
//! The library has error variants for common HTTP statuses, and its [`RetryError`] has the status and body of any other
//! response. Only the text of an error shows retries and redirects. The tests send HTTP responses through the library, and
//! fail if a new version changes those texts.

use std::error::Error as StdError;
use std::iter::successors;

use object_store::RetryError;

use crate::store::aws::credentials::note_error_code;
use crate::store::explain::{explain_failure, explain_refusal, xml_element};
use crate::store::{Error, Operation};

/// Variant of [`Error`] for a failed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    Conflict,
    Refused,
    Indefinite,
}

/// Converts an error of the library. `bucket` is the bucket as named in errors.
pub(crate) fn classify(
    bucket: &str,
    operation: Operation,
    key: &str,
    error: object_store::Error,
) -> Error {
    if let Some(code) = xml_element(&error.to_string(), "Code") {
        note_error_code(code);
    }
    match class(operation, &error) {
        Class::Conflict => Error::conflict(operation, key),
        Class::Refused => Error::refused(operation, key, explain_refusal(bucket, operation, error)),
        Class::Indefinite => Error::indefinite(operation, key, explain_failure(bucket, error)),
    }
}

/// Whether the bucket is missing. The library reports it like a missing key.
pub(crate) fn is_missing_bucket(error: &object_store::Error) -> bool {
    let body = failed_request(error).and_then(RetryError::body);
    body.is_some_and(|body| body.contains("<Code>NoSuchBucket</Code>"))
}

/// HTTP status of the response; `None` if there was no response.
pub(crate) fn status(error: &object_store::Error) -> Option<u16> {
    Some(failed_request(error)?.status()?.as_u16())
}

/// The HTTP request whose failure has caused an error.
fn failed_request(error: &object_store::Error) -> Option<&RetryError> {
    let mut causes = successors(error.source(), |&cause| cause.source());
    causes.find_map(<dyn StdError>::downcast_ref)
}

fn class(operation: Operation, error: &object_store::Error) -> Class {
    use object_store::Error as E;
    let is_conditional = matches!(operation, Operation::Create | Operation::Replace);
    let class = match error {
        _ if is_missing_bucket(error) => Class::Refused,
        E::Precondition { .. } | E::AlreadyExists { .. } | E::NotModified { .. }
            if is_conditional =>
        {
            Class::Conflict
        }
        // S3 answers 404 to `If-Match` if the key does not exist. A create gets 404 only if the bucket does not exist.
        E::NotFound { .. } if operation == Operation::Replace => Class::Conflict,
        E::Precondition { .. } | E::AlreadyExists { .. } | E::NotModified { .. } => {
            Class::Indefinite
        }
        E::NotFound { .. }
        | E::PermissionDenied { .. }
        | E::Unauthenticated { .. }
        | E::InvalidPath { .. }
        | E::NotSupported { .. }
        | E::NotImplemented { .. }
        | E::UnknownConfigurationKey { .. } => Class::Refused,
        _ => class_of_status(error),
    };
    // The last attempt of a retried write was refused, but an earlier one may have succeeded.
    let is_write = !matches!(
        operation,
        Operation::Get | Operation::GetRange | Operation::List
    );
    let was_retried = || error.to_string().contains("retries, max_retries:");
    if class == Class::Refused && is_write && was_retried() {
        return Class::Indefinite;
    }
    class
}

fn class_of_status(error: &object_store::Error) -> Class {
    match status(error) {
        Some(408 | 409 | 412 | 429) => Class::Indefinite,
        // 501: the store does not support a header of the request. 3xx: the bucket is in another region.
        Some(501 | 300..=499) => Class::Refused,
        None if error.to_string().contains("redirect without LOCATION") => Class::Refused,
        _ => Class::Indefinite,
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use bytes::Bytes;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::store::{ETag, Fetched, ListQuery, S3Options, Store, open};

    /// Starts a server that sends the same response to all requests, and counts them.
    async fn server(answer: String) -> (Arc<dyn Store>, Arc<AtomicUsize>) {
        server_with(vec![answer]).await
    }

    /// Starts a server that sends these responses in turn, and repeats the last one.
    async fn server_with(answers: Vec<String>) -> (Arc<dyn Store>, Arc<AtomicUsize>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&requests);
        tokio::spawn(async move {
            while let Ok((mut connection, _)) = listener.accept().await {
                let mut head = vec![0; 64 * 1024];
                let _ = connection.read(&mut head).await;
                let number = counted.fetch_add(1, Ordering::SeqCst);
                let answer = &answers[number.min(answers.len() - 1)];
                let _ = connection.write_all(answer.as_bytes()).await;
            }
        });
        let options = S3Options::at(&endpoint, "key", "secret");
        (
            open(&"s3://logs/p".parse().unwrap(), &options).unwrap(),
            requests,
        )
    }

    fn answer(status: &str, code: &str) -> String {
        let body = format!("<Error><Code>{code}</Code><Message>m</Message></Error>");
        format!(
            "HTTP/1.1 {status}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
            body.len()
        )
    }

    fn kind<T>(outcome: crate::store::Result<T>) -> &'static str {
        outcome.map_or_else(
            |error| match error {
                Error::Conflict { .. } => "conflict",
                Error::Refused { .. } => "refused",
                Error::Indefinite { .. } => "indefinite",
            },
            |_| "ok",
        )
    }

    #[tokio::test]
    async fn conditional_writes_are_sent_once_and_classified_by_status() {
        let table = [
            (
                "412 Precondition Failed",
                "PreconditionFailed",
                "conflict",
                "conflict",
            ),
            (
                "409 Conflict",
                "ConditionalRequestConflict",
                "conflict",
                "conflict",
            ),
            ("404 Not Found", "NoSuchKey", "refused", "conflict"),
            ("404 Not Found", "NoSuchBucket", "refused", "refused"),
            ("400 Bad Request", "ExpiredToken", "refused", "refused"),
            ("403 Forbidden", "AccessDenied", "refused", "refused"),
            ("401 Unauthorized", "Unauthorized", "refused", "refused"),
            (
                "301 Moved Permanently",
                "PermanentRedirect",
                "refused",
                "refused",
            ),
            (
                "501 Not Implemented",
                "NotImplemented",
                "refused",
                "refused",
            ),
            (
                "400 Bad Request",
                "RequestTimeout",
                "indefinite",
                "indefinite",
            ),
            (
                "408 Request Timeout",
                "RequestTimeout",
                "indefinite",
                "indefinite",
            ),
            (
                "429 Too Many Requests",
                "SlowDown",
                "indefinite",
                "indefinite",
            ),
            (
                "500 Internal Server Error",
                "InternalError",
                "indefinite",
                "indefinite",
            ),
            (
                "503 Service Unavailable",
                "SlowDown",
                "indefinite",
                "indefinite",
            ),
        ];
        for (status, code, created, replaced) in table {
            let (store, requests) = server(answer(status, code)).await;
            assert_eq!(
                kind(store.create("k", Bytes::new()).await),
                created,
                "create, {status} {code}"
            );
            let etag = ETag::new("\"e\"".to_owned());
            assert_eq!(
                kind(store.replace("k", Bytes::new(), &etag).await),
                replaced,
                "replace, {status} {code}"
            );
            assert_eq!(requests.load(Ordering::SeqCst), 2, "{status} {code}");
        }
    }

    #[tokio::test]
    async fn a_conditional_write_without_a_response_is_indefinite_and_not_retried() {
        for answer in ["", "HTTP/1.1 200 OK\r\ncontent-le"] {
            let (store, requests) = server(answer.to_owned()).await;
            assert_eq!(kind(store.create("k", Bytes::new()).await), "indefinite");
            assert_eq!(requests.load(Ordering::SeqCst), 1);
        }
    }

    #[tokio::test]
    async fn a_write_without_an_etag_in_the_response_is_indefinite() {
        let (store, _) =
            server("HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n".to_owned())
                .await;
        assert_eq!(kind(store.create("k", Bytes::new()).await), "indefinite");
    }

    /// A response with an ETag, which the pages of a web server have, too.
    fn page(status: &str, body: &str) -> String {
        let length = body.len();
        format!(
            "HTTP/1.1 {status}\r\netag: \"e\"\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
        )
    }

    /// Bodies that confirm no request.
    const NO_RESULTS: [&str; 3] = [
        "<Error><Code>ServiceUnavailable</Code></Error>",
        "<html><p>Back soon</p></html>",
        "<?xml version=\"1.0\"?>\n ",
    ];

    #[tokio::test]
    async fn a_copy_is_repeated_until_it_is_confirmed() {
        let confirmed = "<?xml version=\"1.0\"?>\n \n<CopyObjectResult xmlns=\"x\"><ETag>e</ETag></CopyObjectResult>\n";
        for body in NO_RESULTS.into_iter().chain([
            "",
            "<CopyObjectResult/>",
            "<CopyObjectResult><ETag>e</ETag>",
        ]) {
            let (store, requests) =
                server_with(vec![page("200 OK", body), page("200 OK", confirmed)]).await;
            assert!(store.copy("a", "b").await.unwrap());
            assert_eq!(requests.load(Ordering::SeqCst), 2, "{body}");
        }
        let (store, _) = server(page("200 OK", NO_RESULTS[0])).await;
        let error = store.copy("a", "b").await.unwrap_err();
        let Error::Indefinite { source, .. } = error else {
            panic!("{error}")
        };
        assert!(
            source.to_string().contains("ServiceUnavailable"),
            "{source}"
        );
    }

    #[tokio::test]
    async fn only_a_complete_listing_shows_that_there_are_no_keys() {
        let without_token = "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>";
        for body in NO_RESULTS
            .into_iter()
            .chain(["", "<ListBucketResult><Prefix/>", without_token])
        {
            let answers = vec![page("200 OK", body), page("200 OK", "<ListBucketResult/>")];
            let (store, requests) = server_with(answers).await;
            let query = ListQuery {
                prefix: String::new(),
                start_after: None,
                limit: 1,
            };
            assert_eq!(store.list(query).await.unwrap(), []);
            assert_eq!(requests.load(Ordering::SeqCst), 2, "{body}");
        }
    }

    #[tokio::test]
    async fn a_write_or_deletion_that_gets_200_with_another_document_does_not_count() {
        for body in NO_RESULTS {
            let answers = [body, "", body, "", body].map(|body| page("200 OK", body));
            let (store, requests) = server_with(answers.to_vec()).await;
            assert_eq!(kind(store.put("k", Bytes::new()).await), "ok");
            assert_eq!(kind(store.delete("k").await), "ok");
            assert_eq!(kind(store.create("k", Bytes::new()).await), "indefinite");
            let etag = ETag::new("\"e\"".to_owned());
            assert_eq!(
                kind(store.replace("k", Bytes::new(), &etag).await),
                "indefinite"
            );
            assert_eq!(requests.load(Ordering::SeqCst), 6, "{body}");
        }
    }

    #[tokio::test]
    async fn the_404_page_of_a_proxy_is_not_a_missing_object() {
        let (store, _) = server_with(vec![
            page("404 Not Found", "no route"),
            page("200 OK", "content"),
        ])
        .await;
        assert_eq!(store.get("k").await.unwrap().unwrap().bytes, "content");
    }

    #[tokio::test]
    async fn an_upload_whose_connection_stalled_is_repeated() {
        for code in ["RequestTimeout", "IncompleteBody"] {
            let (store, _) =
                server_with(vec![answer("400 Bad Request", code), page("200 OK", "")]).await;
            assert_eq!(kind(store.put("k", Bytes::new()).await), "ok", "{code}");
        }
    }

    #[tokio::test]
    async fn a_missing_bucket_is_an_error_and_not_a_missing_object() {
        let (store, _) = server(answer("404 Not Found", "NoSuchBucket")).await;
        let error = store.get("k").await.unwrap_err();
        let Error::Refused { source, .. } = error else {
            panic!("{error}")
        };
        assert!(
            source.to_string().contains("bucket `logs` does not exist"),
            "{source}"
        );
        let etag = ETag::new("\"e\"".to_owned());
        assert_eq!(kind(store.get_if_changed("k", &etag).await), "refused");
        assert_eq!(kind(store.get_range("k", 0..1).await), "refused");
        assert_eq!(kind(store.put("k", Bytes::new()).await), "refused");
        assert_eq!(kind(store.delete("k").await), "refused");
    }

    #[tokio::test]
    async fn unconditional_writes_are_retried() {
        let good =
            "HTTP/1.1 200 OK\r\netag: \"e\"\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
        let (store, requests) =
            server_with(vec![answer("503 Slow", "SlowDown"), good.to_owned()]).await;
        assert_eq!(kind(store.put("k", Bytes::new()).await), "ok");
        assert_eq!(requests.load(Ordering::SeqCst), 2);
    }

    #[tokio::test]
    async fn a_retried_write_that_is_refused_is_indefinite() {
        let answers = vec![
            answer("500 Oops", "InternalError"),
            answer("403 Forbidden", "ExpiredToken"),
        ];
        let (store, _) = server_with(answers.clone()).await;
        assert_eq!(kind(store.put("k", Bytes::new()).await), "indefinite");
        let (store, _) = server_with(answers).await;
        assert_eq!(kind(store.get("k").await), "refused");
    }

    #[tokio::test]
    async fn a_missing_object_is_not_an_error() {
        let (store, _) = server(answer("404 Not Found", "NoSuchKey")).await;
        assert!(store.get("k").await.unwrap().is_none());
        let etag = ETag::new("\"e\"".to_owned());
        assert_matches!(
            store.get_if_changed("k", &etag).await.unwrap(),
            Fetched::Absent
        );
        assert!(store.get_range("k", 0..1).await.unwrap().is_none());
        assert_eq!(kind(store.delete("k").await), "ok");
    }

    #[tokio::test]
    async fn a_range_beyond_the_end_of_an_object_is_empty() {
        let (store, _) = server(answer("416 Range Not Satisfiable", "InvalidRange")).await;
        assert_eq!(
            store.get_range("k", 5..9).await.unwrap().unwrap(),
            Bytes::new()
        );
    }

    #[tokio::test]
    async fn a_body_that_is_shorter_than_its_range_is_an_error() {
        let short = "HTTP/1.1 206 Partial Content\r\netag: \"e\"\r\nlast-modified: Mon, 30 Nov 2026 12:00:00 GMT\r\n\
                     content-range: bytes 0-5/6\r\ncontent-length: 3\r\nconnection: close\r\n\r\nabc";
        let (store, _) = server(short.to_owned()).await;
        assert_eq!(kind(store.get_range("k", 0..6).await), "indefinite");
    }

    #[tokio::test]
    async fn a_range_is_returned_even_if_the_store_sends_the_whole_object() {
        let whole = "HTTP/1.1 200 OK\r\netag: \"e\"\r\nlast-modified: Mon, 30 Nov 2026 12:00:00 GMT\r\n\
                     content-length: 6\r\nconnection: close\r\n\r\nabcdef";
        let (store, _) = server(whole.to_owned()).await;
        assert_eq!(store.get_range("k", 2..4).await.unwrap().unwrap(), "cd");
        assert_eq!(store.get_range("k", 4..9).await.unwrap().unwrap(), "ef");
        let object = store.get("k").await.unwrap().unwrap();
        assert_eq!(
            (object.etag.as_str(), object.last_modified_ms),
            ("\"e\"", 1_796_040_000_000)
        );
    }
}
