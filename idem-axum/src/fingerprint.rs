//! Decides whether a request with a known key is a retry, or another request.
//!
//! The claim's fingerprint is a digest of the request's exact bytes, and earlier releases compare only that. Digests of
//! the normalized request, its [`Meaning`], are stored with the response, where those releases ignore them. All these
//! digests are in users' databases, so their format must not change.

use axum::extract::OriginalUri;
use axum::http::{Uri, header, request::Parts, uri::PathAndQuery};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use idem::internal::ContentHash;
use mime::Mime;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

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
        let mut hash = ContentHash::default();
        hash.add(head.method.as_str());
        hash.add(uri(head).path());
        add_form(&mut hash, uri(head).query().unwrap_or_default().as_bytes());

        let custom = custom.map(|content| {
            let mut hash = hash.clone();
            hash.add(content);
            encode(hash)
        });

        // Add the body in normalized form, if it is JSON, a form or multipart.
        let normalized = with_typed_body(hash.clone(), head, body).or_else(|| {
            // The body is in no format that we can normalize, so hash its raw bytes. If there is no query either,
            // return `None`: nothing was normalized, so comparing the exact request is enough.
            uri(head).query()?;
            hash.add("bytes");
            hash.add(body);
            Some(hash)
        });

        let normalized = normalized.map(encode);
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

fn encode(hash: ContentHash) -> String {
    BASE64_STANDARD.encode(hash.finish())
}

/// Adds the body in normalized form. Returns `None` if the content type is unknown, or the body does not match it.
fn with_typed_body(mut hash: ContentHash, head: &Parts, body: &[u8]) -> Option<ContentHash> {
    let kind: Mime = head.headers.get(header::CONTENT_TYPE)?.to_str().ok()?.parse().ok()?;
    hash.add(kind.essence_str());
    if kind.type_() == mime::MULTIPART {
        add_multipart(&mut hash, body, kind.get_param(mime::BOUNDARY)?.as_str());
        Some(hash)
    } else if kind.subtype() == mime::WWW_FORM_URLENCODED {
        add_form(&mut hash, body);
        Some(hash)
    } else if kind.suffix().unwrap_or(kind.subtype()) == mime::JSON {
        hash.with_json(body)
    } else {
        None
    }
}

/// Adds everything but the boundaries.
fn add_multipart(hash: &mut ContentHash, body: &[u8], boundary: &str) {
    let body = [b"\r\n", body].concat();
    let delimiter = format!("\r\n--{boundary}");
    let mut start = 0;
    for end in memchr::memmem::find_iter(&body, &delimiter) {
        hash.add(&body[start..end]);
        start = end + delimiter.len();
    }
    hash.add(&body[start..]);
}

/// Sorts the fields by name. The elements of a list keep their order, both in `a=2&a=1` and in `a[][y]=2&a[][x]=1`.
fn add_form(hash: &mut ContentHash, form: &[u8]) {
    let fields = form.split(|byte| *byte == b'&');
    let mut fields: Vec<&[u8]> = fields.filter(|field| !field.is_empty()).collect();
    fields.sort_by_cached_key(|field| {
        let name = field.split(|byte| *byte == b'=').next().unwrap_or_default();
        let mut name: Vec<u8> = percent_encoding::percent_decode(name).collect();
        name.truncate(memchr::memmem::find(&name, b"[]").unwrap_or(name.len()));
        name
    });
    hash.add(fields.join(&b'&'));
}
