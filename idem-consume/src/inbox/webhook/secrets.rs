//! Turns a secret into signing keys, and notices one that cannot be right.

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

use crate::inbox::webhook::senders::Sender;

const QUOTES: [char; 2] = ['"', '\''];
const EMPTY: &str = "the webhook's secret is empty, so anyone could sign a request; set it";

/// Returns the signing keys that the sender may have derived from this secret. Senders' libraries differ in how they
/// treat stray characters, so a secret with such characters gives several keys.
pub(super) fn keys(sender: Sender, secret: &str) -> Result<Vec<Vec<u8>>, &'static str> {
    // Strip the line break with which a secret from a file often ends.
    let line = secret.trim_end_matches(['\r', '\n']);
    if line.is_empty() {
        return Err(EMPTY);
    }
    let mut keys = match sender {
        Sender::Standard => standard_keys(line)?,
        Sender::Stripe | Sender::GitHub => vec![line.into(), secret.into()],
    };
    keys.dedup();
    Ok(keys)
}

/// Decodes a Standard Webhooks secret, and returns every signing key that a sender may have derived from it. The error
/// says what is wrong with the secret.
fn standard_keys(secret: &str) -> Result<Vec<Vec<u8>>, &'static str> {
    let secret = secret.trim().trim_matches(QUOTES);
    let encoded = without_prefix(secret);
    if encoded.starts_with("whpk_") || encoded.starts_with("whsk_") {
        return Err("the webhook's secret is a key of an asymmetric pair; verify its signatures in `Webhook::from_fn`");
    }
    if encoded.is_empty() {
        return Err(EMPTY);
    }
    // Try both readings of stray characters: Python's library discards what is not in the Base64 alphabet, and other
    // libraries accept the URL-safe alphabet.
    let url_safe = encoded.replace('-', "+").replace('_', "/");
    let mut keys = Vec::new();
    for text in [encoded, &url_safe] {
        let digits: String = text.chars().filter(|character| is_base64(*character)).collect();
        keys.extend(decode(&digits).filter(|key| !key.is_empty()));
    }
    // Also try the secret's own bytes as a key, because the sender Polar signs with those, and does not decode the
    // secret. Its older secrets have the standard prefix, and are valid Base64.
    if secret.starts_with("polar_whs_") || secret.starts_with("whsec_") && !keys.is_empty() {
        keys.push(secret.into());
    }
    if keys.is_empty() {
        return Err("the webhook's secret is not Base64; copy it as the sender shows it");
    }
    Ok(keys)
}

/// Strips `whsec_`, and the version that Supabase shows before it, as in `v1,whsec_…`.
fn without_prefix(secret: &str) -> &str {
    let secret = secret.strip_prefix("v1,").unwrap_or(secret);
    secret.strip_prefix("whsec_").unwrap_or(secret)
}

fn is_base64(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '+' || character == '/'
}

fn decode(digits: &str) -> Option<Vec<u8>> {
    let config = GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent);
    GeneralPurpose::new(&STANDARD, config).decode(digits).ok()
}

/// Says why the secret is unlikely to be the sender's. The text completes "the secret …".
pub(super) fn doubt(sender: Sender, secret: &str) -> Option<&'static str> {
    const API_KEYS: [&str; 6] = ["sk_", "rk_", "pk_", "sk-", "ghp_", "github_pat_"];
    let secret = secret.trim_end_matches(['\r', '\n']);
    if secret.starts_with(QUOTES) && secret.ends_with(QUOTES) {
        return Some("is in quotes");
    }
    if secret.trim() != secret {
        return Some("begins or ends with a space");
    }
    if API_KEYS.iter().any(|prefix| secret.starts_with(prefix)) {
        return Some("is an API key, not a signing secret");
    }
    if secret.starts_with("${") {
        return Some("is a variable that was not expanded");
    }
    let is_stray = |character: char| !is_base64(character) && !"-_=\r\n".contains(character);
    match sender {
        Sender::Stripe if !secret.starts_with("whsec_") => Some("does not begin with `whsec_`"),
        Sender::Stripe | Sender::Standard if without_prefix(secret).contains(is_stray) => {
            Some("has a character that the sender's secrets never have")
        }
        // Accept any characters for GitHub, where the user chooses the secret freely.
        Sender::Stripe | Sender::Standard | Sender::GitHub => None,
    }
}
