//! The runtime's own fingerprints and their tests, built with one feature of `serde_json` after the other: see
//! `run.sh`.
#![allow(dead_code, reason = "the rest of the runtime is not here")]

#[path = "../../../../idem-runtime/src/message"]
mod message {
    mod fingerprint;
    pub(crate) mod form;
    pub(crate) mod value;
}
