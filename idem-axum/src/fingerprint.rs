//! Decides whether a request with a known key is a retry, or another request.
//!
//! The claim's fingerprint is a digest of the request's exact bytes, and earlier releases compare only that. Digests of
//! the normalized request, its [`Meaning`], are stored with the response, where those releases ignore them. All these
//! digests are in users' databases, so their format must not change.

use std::collections::BTreeMap;

use axum::extract::OriginalUri;
use axum::http::{Uri, header, request::Parts, uri::PathAndQuery};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use mime::Mime;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sha2::{Digest as _, Sha256};

/// JSON below this depth is compared as text. Each level is parsed again, so this bounds the work and the stack.
const MAX_JSON_DEPTH: u8 = 16;

/// Returns the parts of a request that must be the same when its key is used again: the method, the path with its
/// query, and a hash of the body.
pub(crate) fn exact(head: &Parts, body: &[u8]) -> impl Serialize {
    let target = uri(head).path_and_query().map_or("", PathAndQuery::as_str);
    (head.method.as_str(), target, Sha256::digest(body).to_vec())
}

/// Returns the URI that the client sent. A nested router removes its prefix from `head.uri`.
fn uri(head: &Parts) -> &Uri {
    head.extensions.get().map_or(&head.uri, |OriginalUri(uri)| uri)
}

/// Digests of a request's content. They stay the same when a client encodes the same request differently, for example
/// with its JSON keys in another order.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Meaning {
    /// `None` if the request has nothing to normalize.
    #[serde(skip_serializing_if = "Option::is_none")]
    normalized: Option<String>,
    /// The digest of what the function given to `IdempotencyLayer::fingerprint` returned, if the layer has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    custom: Option<String>,
}

impl Meaning {
    /// Computes the digests by which a retry is recognized even if the client encodes it differently, for example with
    /// its JSON keys in another order. `custom` is what the user's own fingerprint function returned, if there is one.
    pub(crate) fn new(head: &Parts, body: &[u8], custom: Option<&[u8]>) -> Self {
        // Both digests start with the method, the path, and the query with its fields sorted.
        let mut digest = Digest::default();
        digest.add(head.method.as_str());
        digest.add(uri(head).path());
        digest.add_form(uri(head).query().unwrap_or_default().as_bytes());

        let custom = custom.map(|content| {
            let mut digest = digest.clone();
            digest.add(content);
            digest.finish()
        });

        // Add the body in normalized form, if it is JSON, a form or multipart.
        let normalized = digest.clone().with_typed_body(head, body).or_else(|| {
            // The body is in no format that we can normalize, so hash its raw bytes. If there is no query either,
            // return `None`: nothing was normalized, so comparing the exact request is enough.
            uri(head).query()?;
            digest.add("bytes");
            digest.add(body);
            Some(digest)
        });

        let normalized = normalized.map(Digest::finish);
        Self { normalized, custom }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.normalized.is_none() && self.custom.is_none()
    }

    /// Whether this request repeats an earlier one. Returns `None` if the caller has to compare the exact bytes
    /// instead.
    pub(crate) fn matches(&self, earlier: &Self) -> Option<bool> {
        if let (Some(custom), Some(earlier)) = (&self.custom, &earlier.custom) {
            return Some(custom == earlier);
        }
        let is_same = self.normalized.as_ref()? == earlier.normalized.as_ref()?;
        if is_same { Some(true) } else { None }
    }
}

/// A SHA-256 of a sequence of parts, each with its length.
#[derive(Clone, Default)]
struct Digest(Sha256);

impl Digest {
    fn add(&mut self, part: impl AsRef<[u8]>) {
        self.0.update((part.as_ref().len() as u64).to_be_bytes());
        self.0.update(part);
    }

    fn finish(self) -> String {
        BASE64_STANDARD.encode(self.0.finalize())
    }

    /// Adds the body in normalized form. Returns `None` if the content type is unknown, or the body does not match it.
    fn with_typed_body(mut self, head: &Parts, body: &[u8]) -> Option<Self> {
        let kind: Mime = head.headers.get(header::CONTENT_TYPE)?.to_str().ok()?.parse().ok()?;
        self.add(kind.essence_str());
        if kind.type_() == mime::MULTIPART {
            self.add_multipart(body, kind.get_param(mime::BOUNDARY)?.as_str());
        } else if kind.subtype() == mime::WWW_FORM_URLENCODED {
            self.add_form(body);
        } else if kind.suffix().unwrap_or(kind.subtype()) == mime::JSON {
            self.add_json(serde_json::from_slice(body).ok()?, 0).ok()?;
        } else {
            return None;
        }
        Some(self)
    }

    /// Adds everything but the boundaries.
    fn add_multipart(&mut self, body: &[u8], boundary: &str) {
        let body = [b"\r\n", body].concat();
        let delimiter = format!("\r\n--{boundary}");
        let mut start = 0;
        for end in memchr::memmem::find_iter(&body, &delimiter) {
            self.add(&body[start..end]);
            start = end + delimiter.len();
        }
        self.add(&body[start..]);
    }

    /// Sorts the fields by name. The elements of a list keep their order, both in `a=2&a=1` and in `a[][y]=2&a[][x]=1`.
    fn add_form(&mut self, form: &[u8]) {
        let fields = form.split(|byte| *byte == b'&');
        let mut fields: Vec<&[u8]> = fields.filter(|field| !field.is_empty()).collect();
        fields.sort_by_cached_key(|field| {
            let name = field.split(|byte| *byte == b'=').next().unwrap_or_default();
            let mut name: Vec<u8> = percent_encoding::percent_decode(name).collect();
            name.truncate(memchr::memmem::find(&name, b"[]").unwrap_or(name.len()));
            name
        });
        self.add(fields.join(&b'&'));
    }

    /// Adds a JSON value with its objects' keys sorted. Numbers are hashed as text, because parsing them as floats
    /// could make two long amounts equal.
    fn add_json(&mut self, value: &RawValue, depth: u8) -> serde_json::Result<()> {
        let text = value.get();
        if depth >= MAX_JSON_DEPTH {
            self.add(text);
            return Ok(());
        }

        match text.bytes().next() {
            Some(b'{') => {
                let members: BTreeMap<String, &RawValue> = serde_json::from_str(text)?;
                self.add(format!("object of {}", members.len()));
                for (name, member) in members {
                    self.add(name);
                    self.add_json(member, depth + 1)?;
                }
            }
            Some(b'[') => {
                let elements: Vec<&RawValue> = serde_json::from_str(text)?;
                self.add(format!("array of {}", elements.len()));
                for element in elements {
                    self.add_json(element, depth + 1)?;
                }
            }
            Some(b'"') => {
                self.add("string");
                self.add(serde_json::from_str::<String>(text)?);
            }
            _ => self.add(text),
        }
        Ok(())
    }
}
