//! What both contenders are asked to do.

use std::sync::atomic::{AtomicI32, Ordering::Relaxed};

use anyhow::Result;
use hmac::{Hmac, KeyInit as _, Mac as _};
use serde::{Deserialize, Serialize};
use sha2::Sha256;

use crate::database::ACCOUNTS;

pub(super) const SECRET: &str = "whsec_bench";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Feature {
    Plain,
    Replay,
    Version,
    Event,
    Effect,
    Request,
    RepeatedRequest,
    Webhook,
    Job,
    DelayedJob,
    /// A delayed job, which a second transaction cancels.
    CancelledJob,
    ManyJobs,
}

/// A message of about 270 bytes.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) id: String,
    pub(super) account: i32,
    pub(super) note: String,
}

impl Order {
    pub(super) fn next() -> Self {
        static NUMBER: AtomicI32 = AtomicI32::new(0);
        let number = NUMBER.fetch_add(1, Relaxed);
        Self {
            id: format!("{number:032x}"),
            account: number % ACCOUNTS.cast_signed(),
            note: "x".repeat(200),
        }
    }

    /// A number that grows from each of an account's orders to the next.
    pub(super) fn version(&self) -> i64 {
        i64::from_str_radix(&self.id, 16).unwrap_or_default()
    }

    pub(super) fn thousand() -> Vec<Self> {
        std::iter::repeat_with(Self::next).take(1000).collect()
    }

    pub(super) fn json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}

/// Signs a webhook as Stripe does.
pub(super) fn signature(time: &str, body: &str) -> Result<String> {
    let mac = Hmac::<Sha256>::new_from_slice(SECRET.as_bytes())?.chain_update(format!("{time}.{body}"));
    Ok(hex::encode(mac.finalize().into_bytes()))
}
