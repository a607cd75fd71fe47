//! Checks requests and responses against `docs/openapi.yaml`.

use std::sync::OnceLock;

use http::HeaderMap;
use serde_json::Value;

use super::client::Answer;

/// Statuses that any request can cause. They belong to the response `default`.
const COMMON: [u16; 9] = [401, 403, 408, 421, 429, 499, 500, 501, 503];
/// Begins of the names of headers that must be documented.
const OWN_HEADERS: [&str; 6] = [
    "stream-",
    "producer-",
    "s2-",
    "leat-",
    "retry-after",
    "location",
];
/// Headers that clients send with every request, also where they have no meaning.
const SENT_ALWAYS: [&str; 2] = ["s2-basin", "s2-format"];
/// Keywords of schemas that need no check here.
const ANNOTATIONS: [&str; 8] = [
    "$ref",
    "description",
    "examples",
    "default",
    "format",
    "pattern",
    "contentMediaType",
    "required",
];

/// The document.
pub fn document() -> &'static Value {
    static DOCUMENT: OnceLock<Value> = OnceLock::new();
    DOCUMENT.get_or_init(|| {
        serde_saphyr::from_str(include_str!("../../docs/openapi.yaml"))
            .expect("docs/openapi.yaml is valid")
    })
}

/// Asserts that a request and its response are as documented. Requests for unknown paths and methods are ignored.
pub fn check(request: &reqwest::Request, answer: &Answer) {
    let method = request.method().as_str().to_lowercase();
    let Some(item) = path_item(request.url().path()) else {
        return;
    };
    let Some(operation) = item
        .get(&method)
        .or_else(|| item.get("get").filter(|_| method == "head"))
    else {
        return;
    };
    let mut problems = Vec::new();
    if (200..300).contains(&answer.status) {
        check_parameters(item, operation, request, &mut problems);
        check_request_body(operation, request, &mut problems);
    }
    check_response(operation, answer, &mut problems);
    let name = &operation["operationId"];
    assert!(
        problems.is_empty(),
        "{method} {} differs from {name} in docs/openapi.yaml:\n{}\n{} {}",
        request.url(),
        problems.join("\n"),
        answer.status,
        answer.text()
    );
}

/// Asserts that the body of a webhook request has the documented schema of its format.
pub fn check_batch(batch: &Value) {
    let is_record = |event: &Value| event.get("tags").is_none();
    let name = if batch["events"].get(0).is_some_and(is_record) {
        "RecordBatch"
    } else {
        "EventBatch"
    };
    let schema = &document()["components"]["schemas"][name];
    let mut problems = Vec::new();
    check_value(schema, batch, "batch", Unknown::Refuse, &mut problems);
    assert!(
        problems.is_empty(),
        "a batch differs from {name} in docs/openapi.yaml:\n{}",
        problems.join("\n")
    );
}

/// The documented path that a path matches with the most fixed parts.
fn path_item(path: &str) -> Option<&'static Value> {
    let paths = document()["paths"].as_object().expect("paths");
    let matching = paths
        .iter()
        .filter_map(|(template, item)| Some((fixed_parts(template, path)?, item)));
    matching
        .max_by_key(|(fixed, _)| *fixed)
        .map(|(_, item)| item)
}

/// How many parts of a path are fixed in a template that it matches.
fn fixed_parts(template: &str, path: &str) -> Option<usize> {
    let parts_max = if template.ends_with("{path}") {
        template.split('/').count()
    } else {
        usize::MAX
    };
    let template: Vec<_> = template.split('/').collect();
    let path: Vec<_> = path.splitn(parts_max, '/').collect();
    let is_name = |part: &str| part.starts_with('{');
    let is_match = template.len() == path.len()
        && template
            .iter()
            .zip(&path)
            .all(|(own, given)| own == given || is_name(own) && !given.is_empty());
    is_match.then(|| template.iter().filter(|part| !is_name(part)).count())
}

/// Follows references.
fn resolve(mut value: &Value) -> &Value {
    while let Some(reference) = value.get("$ref").and_then(Value::as_str) {
        let pointer = reference
            .strip_prefix('#')
            .expect("a reference within the document");
        value = document()
            .pointer(pointer)
            .unwrap_or_else(|| panic!("{reference} does not exist"));
    }
    value
}

fn must_be_documented(name: &str) -> bool {
    // Servers send the first two to each other. The others can be in many responses, so the introduction describes them.
    ![
        "leat-forwarded",
        "leat-process",
        "leat-namespace",
        "leat-read-only",
        "leat-uncollected",
    ]
    .contains(&name)
        && OWN_HEADERS.iter().any(|own| name.starts_with(own))
}

fn check_parameters(
    item: &Value,
    operation: &Value,
    request: &reqwest::Request,
    problems: &mut Vec<String>,
) {
    let lists = [item, operation]
        .into_iter()
        .filter_map(|owner| owner["parameters"].as_array());
    let known: Vec<_> = lists.flatten().map(resolve).collect();
    let query = request
        .url()
        .query_pairs()
        .map(|(name, value)| ("query", name.into_owned(), value.into()));
    let headers = request.headers().iter().map(|(name, value)| {
        (
            "header",
            name.as_str().to_owned(),
            String::from_utf8_lossy(value.as_bytes()).into_owned(),
        )
    });
    for (place, name, text) in query.chain(headers) {
        match known
            .iter()
            .find(|known| known["in"] == place && known["name"] == name.as_str())
        {
            Some(parameter) => {
                let schema = &parameter["schema"];
                let schema = schema.get("contentSchema").unwrap_or(schema);
                let value = match resolve(schema)["type"].as_str() {
                    Some("string") => Value::from(text.trim()),
                    // Each item of a list is a parameter of its own.
                    Some("array") => Value::from([text]),
                    Some("boolean") if text == "0" || text == "1" => Value::from(text == "1"),
                    _ => serde_json::from_str(&text).unwrap_or_else(|_| Value::from(text.trim())),
                };
                check_value(schema, &value, &name, Unknown::Accept, problems);
            }
            None if place == "header"
                && must_be_documented(&name)
                && !SENT_ALWAYS.contains(&&*name) =>
            {
                problems.push(format!("the header {name} is missing"));
            }
            None => {}
        }
    }
}

fn check_request_body(operation: &Value, request: &reqwest::Request, problems: &mut Vec<String>) {
    let Some(body) = request.body().and_then(reqwest::Body::as_bytes) else {
        return;
    };
    let headers = request.headers();
    if let (Some("application/json"), None) = (media_type(headers), headers.get("content-encoding"))
        && let Some(schema) = operation["requestBody"].pointer("/content/application~1json/schema")
        && let Ok(json) = serde_json::from_slice(body)
    {
        check_value(schema, &json, "request", Unknown::Accept, problems);
    }
}

fn check_response(operation: &Value, answer: &Answer, problems: &mut Vec<String>) {
    let responses = &operation["responses"];
    let response = match responses.get(answer.status.to_string()) {
        Some(response) => resolve(response),
        None if COMMON.contains(&answer.status) => resolve(&responses["default"]),
        None => return problems.push(format!("the status {} is missing", answer.status)),
    };
    for name in answer.headers.keys().map(http::HeaderName::as_str) {
        if must_be_documented(name) && response["headers"].get(name).is_none() {
            problems.push(format!("the header {name} of the response is missing"));
        }
    }
    let Some(media_type) = media_type(&answer.headers).filter(|_| !answer.body.is_empty()) else {
        return;
    };
    let content = &response["content"];
    let Some(content) = content.get(media_type).or_else(|| content.get("*/*")) else {
        return problems.push(format!("the type {media_type} of the response is missing"));
    };
    if media_type != "application/json" || answer.headers.contains_key("content-encoding") {
        return;
    }
    let json = answer.json();
    check_value(
        &content["schema"],
        &json,
        "response",
        Unknown::Refuse,
        problems,
    );
    if let (Some(code), Some(_)) = (json["code"].as_str(), json.get("message")) {
        check_code(answer.status, code, problems);
    }
}

/// Checks that the tables of the introduction contain an error code.
fn check_code(status: u16, code: &str, problems: &mut Vec<String>) {
    let row = format!("| {status} |");
    let code = format!("`{code}`");
    let introduction = document()["info"]["description"]
        .as_str()
        .expect("an introduction");
    if !introduction
        .lines()
        .any(|line| line.starts_with(&row) && line.contains(&code))
    {
        problems.push(format!(
            "the code {code} with the status {status} is missing"
        ));
    }
}

/// The content type without parameters.
fn media_type(headers: &HeaderMap) -> Option<&str> {
    headers
        .get("content-type")?
        .to_str()
        .ok()?
        .split(';')
        .next()
        .map(str::trim)
}

/// What to do with fields that a schema does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unknown {
    /// The server ignores them in requests.
    Accept,
    /// Responses must not have any.
    Refuse,
}

/// Checks a value against the keywords that the document uses.
fn check_value(
    schema: &Value,
    value: &Value,
    at: &str,
    unknown: Unknown,
    problems: &mut Vec<String>,
) {
    let schema = resolve(schema);
    let number = |value: &Value| value.as_f64().unwrap_or_default();
    for (keyword, rule) in schema.as_object().expect("a schema") {
        let holds = match keyword.as_str() {
            "type" if rule.is_array() => rule
                .as_array()
                .expect("types")
                .iter()
                .any(|name| has_type(value, name)),
            "type" => has_type(value, rule),
            "enum" => rule.as_array().expect("values").contains(value),
            "minimum" => !value.is_number() || number(value) >= number(rule),
            "maximum" => !value.is_number() || number(value) <= number(rule),
            "minLength" => value
                .as_str()
                .is_none_or(|text| text.chars().count() as f64 >= number(rule)),
            "maxLength" => value
                .as_str()
                .is_none_or(|text| text.chars().count() as f64 <= number(rule)),
            "minItems" => value
                .as_array()
                .is_none_or(|items| items.len() as f64 >= number(rule)),
            "maxItems" => value
                .as_array()
                .is_none_or(|items| items.len() as f64 <= number(rule)),
            "minProperties" => value
                .as_object()
                .is_none_or(|fields| fields.len() as f64 >= number(rule)),
            "maxProperties" => value
                .as_object()
                .is_none_or(|fields| fields.len() as f64 <= number(rule)),
            "dependentRequired" => rule
                .as_object()
                .expect("fields")
                .iter()
                .filter(|(name, _)| value.get(name).is_some())
                .flat_map(|(_, needed)| needed.as_array().expect("names"))
                .all(|name| value.get(name.as_str().expect("a name")).is_some()),
            "anyOf" => {
                let fits = |schema| {
                    let mut problems = Vec::new();
                    check_value(schema, value, at, unknown, &mut problems);
                    problems.is_empty()
                };
                rule.as_array().expect("schemas").iter().any(fits)
            }
            "items" => {
                for (index, item) in value.as_array().into_iter().flatten().enumerate() {
                    check_value(rule, item, &format!("{at}[{index}]"), unknown, problems);
                }
                true
            }
            "properties" | "additionalProperties" => true,
            other => {
                assert!(
                    ANNOTATIONS.contains(&other),
                    "tests/support/openapi.rs does not know `{other}`"
                );
                true
            }
        };
        if !holds {
            problems.push(format!("{at} is {value}, but `{keyword}` is {rule}"));
        }
    }
    if let (Some(fields), Some(known)) = (value.as_object(), schema.get("properties")) {
        for name in schema["required"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
        {
            if !fields.contains_key(name) {
                problems.push(format!("{at}.{name} is required"));
            }
        }
        for (name, value) in fields {
            match known.get(name) {
                Some(schema) => {
                    check_value(schema, value, &format!("{at}.{name}"), unknown, problems);
                }
                None if unknown == Unknown::Refuse => {
                    problems.push(format!("{at}.{name} is missing"));
                }
                None => {}
            }
        }
    }
}

fn has_type(value: &Value, name: &Value) -> bool {
    match name.as_str().expect("the name of a type") {
        "null" => value.is_null(),
        "boolean" => value.is_boolean(),
        "integer" => value.is_u64() || value.is_i64(),
        "number" => value.is_number(),
        "string" => value.is_string(),
        "array" => value.is_array(),
        "object" => value.is_object(),
        other => panic!("`{other}` is not a type"),
    }
}
