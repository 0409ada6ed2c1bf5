//! A *declaration*: the keys and effects that one handler function declares, together with one way in which messages
//! reach it.
//!
//! These types are stored as JSON, so rename no field, and give each new one a default.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::registry::Handler;
use crate::util::queue_name::QueueName;
use idem_duration as duration;

/// The keys, effects and route of one handler function. A function that several `Consumer`s route has one declaration
/// for each of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Declaration {
    /// The function's module and name.
    pub(super) function: String,
    /// The full path of a routed method, which tells it from a method of another type that has the same `function`.
    #[serde(skip_serializing_if = "Option::is_none")]
    method: Option<String>,
    /// A hash of the body's tokens.
    pub(super) body: String,
    /// The type from which the key reads a field. For a function without a route, it is used to guess which messages
    /// the function receives.
    pub(super) message_type: Option<String>,
    pub(super) keys: Keys,
    pub(super) effects: Vec<Effect>,
    pub(crate) route: Option<Route>,
}

/// The arguments that decide which messages are duplicates, each in the attribute's normal form.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Keys {
    pub(super) key: String,
    pub(super) business_key: Option<String>,
    pub(super) version: Option<String>,
    pub(super) gapless: Option<String>,
    pub(super) time: Option<String>,
    pub(super) from_plain: bool,
    pub(super) fingerprint: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Effect {
    pub(super) name: String,
    pub(super) provider: Provider,
    pub(super) has_ledger: bool,
    /// The tenant, recorded only if the effect has `no_ledger`. Such an effect derives its idempotency keys anew for
    /// each call, from the tenant among others, so a new tenant changes them.
    pub(super) tenant: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Provider {
    /// The path of the provider's constant, as it is written in the attribute.
    pub(super) name: String,
    /// How many milliseconds the provider remembers an idempotency key. `None` if it takes no keys.
    pub(super) window: Option<u64>,
}

/// How messages reach a function.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Route {
    /// The address of the `Consumer` that delivers the messages.
    pub address: Address,
    /// The stored name of the `Consumer`'s `Id`, which says where message ids are read from.
    pub id: String,
    /// The `Consumer`'s `switch_id`, if it has one.
    pub switch: Option<Switch>,
    /// The stored name of the `Consumer`'s envelope, if it has one.
    pub envelope: Option<String>,
    /// The patterns of the message types that the function receives.
    pub patterns: Vec<String>,
}

/// Identifies a `Consumer`, as the replicas' reports and the pauses do.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Address {
    /// The service's namespace, and after a slash its tenant.
    pub service: String,
    /// The `Consumer`'s name.
    pub name: String,
    /// The broker's name, and after a space the queue, if the broker tells it.
    pub queue: String,
}

/// A `switch_id`: another `Id` that applies to messages from a certain time on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Switch {
    /// The stored name of the new `Id`.
    pub id: String,
    /// When the new `Id` starts to apply, in seconds since 1970.
    pub from: i64,
}

/// Looks up a part of the handler in the attribute's normal form, which harmless edits do not change.
pub(super) fn normal_form_part(handler: &Handler, wanted: &str) -> Option<&'static str> {
    let found = handler.normal_form.iter().find(|(name, _)| *name == wanted);
    found.map(|(_, value)| *value)
}

impl Declaration {
    /// Describes a handler's keys, effects and route in the form that is stored, and compared at later starts.
    pub(super) fn new(handler: &Handler, tenant: Option<&str>, route: Option<Route>) -> Self {
        let part = |name| normal_form_part(handler, name).map(str::to_owned);
        let effects = handler.effect_facts.iter().map(|effect| Effect {
            name: effect.name.to_owned(),
            provider: Provider {
                name: effect.provider.to_owned(),
                window: effect.window.and_then(|window| window.as_millis().try_into().ok()),
            },
            has_ledger: effect.has_ledger,
            // Only an effect with `no_ledger` derives its key from the tenant anew for each call, so only there does a
            // change of tenant matter.
            tenant: if effect.has_ledger {
                None
            } else {
                tenant.map(str::to_owned)
            },
        });
        Self {
            function: handler.path_in_module(),
            method: route.as_ref().and_then(|_| handler.path_in_item()),
            body: part("body").unwrap_or_default(),
            message_type: part("message_type"),
            keys: Keys {
                key: part("key").unwrap_or_default(),
                business_key: part("business_key"),
                version: part("version"),
                gapless: part("gapless"),
                time: part("time"),
                from_plain: part("from_plain").is_some(),
                fingerprint: part("fingerprint"),
            },
            effects: effects.collect(),
            route,
        }
    }

    /// Whether both are the same function. That stays so if a function becomes a method, or a method gets a route.
    pub(super) fn is_same_function(&self, other: &Self) -> bool {
        match (&self.method, &other.method) {
            (Some(own), Some(theirs)) => own == theirs,
            _ => self.function == other.function,
        }
    }

    /// Returns the declaration that the function would have if it took its payload as this type, and not as `Json`.
    pub(super) fn without_json(&self, payload_type: &str) -> Self {
        let mut plain = self.clone();
        let keys = &mut plain.keys;
        let optional = [
            &mut keys.business_key,
            &mut keys.version,
            &mut keys.gapless,
            &mut keys.time,
            &mut keys.fingerprint,
        ];
        for expression in optional.into_iter().flatten().chain([&mut keys.key]) {
            *expression = replace_name(expression, "Json", payload_type);
        }
        plain
    }

    /// The crate that holds the function.
    pub(super) fn crate_name(&self) -> &str {
        self.function.split("::").next().unwrap_or_default()
    }

    /// The function's name without its path.
    pub(super) fn name(&self) -> &str {
        self.function.rsplit("::").next().unwrap_or_default()
    }

    pub(crate) fn address(&self) -> Option<&Address> {
        self.route.as_ref().map(|route| &route.address)
    }

    pub(super) fn patterns(&self) -> &[String] {
        self.route.as_ref().map_or(&[], |route| &route.patterns)
    }

    pub(super) fn effect(&self, name: &str) -> Option<&Effect> {
        self.effects.iter().find(|effect| effect.name == name)
    }
}

/// Replaces a name in an expression, except where it is only a part of a longer one.
fn replace_name(expression: &str, old: &str, new: &str) -> String {
    let ends_name = |c: char| !c.is_alphanumeric() && c != '_';
    let mut replaced = String::new();
    for piece in expression.split_inclusive(ends_name) {
        if piece.trim_end_matches(ends_name) == old {
            replaced.push_str(&piece.replace(old, new));
        } else {
            replaced.push_str(piece);
        }
    }
    replaced
}

impl Provider {
    /// Whether both name the same provider, which remembers idempotency keys for the same time. Only the common end of
    /// the two paths is compared, because an import may shorten `stripe::PROVIDER` to `PROVIDER`.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        let mut segments = self.name.rsplit("::").zip(other.name.rsplit("::"));
        self.window == other.window && segments.all(|(own, other)| own == other)
    }
}

impl Keys {
    /// Returns the name and the value of each argument that the attribute sets.
    pub(super) fn arguments(&self) -> Vec<(&'static str, &str)> {
        let all = [
            ("key", Some(self.key.as_str())),
            ("business_key", self.business_key.as_deref()),
            ("version", self.version.as_deref()),
            ("gapless", self.gapless.as_deref()),
            ("time", self.time.as_deref()),
            ("from_plain", if self.from_plain { Some("true") } else { None }),
            ("fingerprint", self.fingerprint.as_deref()),
        ];
        let given = all.into_iter().filter_map(|(name, value)| Some((name, value?)));
        given.collect()
    }
}

impl Address {
    pub(super) fn is_inbox(&self) -> bool {
        QueueName::read(&self.queue).inbox().is_some()
    }

    /// Whether two addresses have the same `Consumer` name or the same queue, so that one may be a rename of the other.
    pub(super) fn resembles(&self, other: &Self) -> bool {
        let names_its_queue = QueueName::read(&self.queue).is_named();
        self.name == other.name || names_its_queue && self.queue == other.queue
    }
}

/// For example ``shop::book(key = Json.id) on `orders.paid` from `orders` (nats orders/billing, id producer)``.
impl fmt::Display for Declaration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let arguments = self.keys.arguments().into_iter();
        let mut parts: Vec<String> = arguments.map(|(name, value)| format!("{name} = {value}")).collect();
        parts.extend(self.effects.iter().map(Effect::to_string));
        let path = self.method.as_ref().unwrap_or(&self.function);
        write!(f, "{path}({})", parts.join(", "))?;
        let Some(route) = &self.route else { return Ok(()) };
        let Address { name, queue, .. } = &route.address;
        let patterns = route.patterns.join("`, `");
        write!(f, " on `{patterns}` from `{name}` ({queue}, id {}", route.id)?;
        if let Some(Switch { id, from }) = &route.switch {
            write!(f, " and from the Unix time {from} {id}")?;
        }
        if let Some(envelope) = &route.envelope {
            write!(f, ", in {envelope}")?;
        }
        f.write_str(")")
    }
}

impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "effect {} via ", self.name)?;
        if !self.provider.name.is_empty() {
            write!(f, "{} ", self.provider.name)?;
        }
        match self.provider.window {
            Some(window) => write!(f, "keyed({})", duration::write(Duration::from_millis(window)))?,
            None => f.write_str("once()")?,
        }
        if !self.has_ledger {
            f.write_str(" with no_ledger")?;
        }
        if let Some(tenant) = &self.tenant {
            write!(f, " for {tenant}")?;
        }
        Ok(())
    }
}
