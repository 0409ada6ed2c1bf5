//! Finds out the arguments of an existing queue.
//!
//! AMQP cannot read them. But when RabbitMQ refuses a declaration, its answer names one argument that differs, and the queue's value.
//! So we correct that argument and declare the queue again, until the broker agrees. This is the only place where idem takes a fact
//! from a server's text, so an answer in any other form means that the arguments are unknown.

use std::collections::BTreeMap;
use std::time::Duration;

use lapin::Connection;
use lapin::types::{AMQPValue, FieldTable, ShortString};

use super::topology::{Topology, declare, refusal, text};

const TYPE: &str = "x-queue-type";
const SINGLE_ACTIVE_CONSUMER: &str = "x-single-active-consumer";

/// More than the number of arguments that RabbitMQ compares.
const MAX_DECLARATIONS: usize = 24;

/// The arguments of a queue, as far as RabbitMQ compares them.
pub(super) struct Arguments(BTreeMap<ShortString, AMQPValue>);

impl Arguments {
    /// Returns `None` if the user may not configure the queue, or the broker's answer cannot be read.
    pub(super) async fn find(topology: &Topology, connection: &Connection) -> Option<Self> {
        // Always send the type, which otherwise depends on the virtual host. Send what the program has stated too, so that only the
        // broker's own word can contradict it.
        let mut arguments = BTreeMap::from([(TYPE.into(), text("quorum"))]);
        if topology.is_single {
            arguments.insert(SINGLE_ACTIVE_CONSUMER.into(), true.into());
        }
        for _ in 0..MAX_DECLARATIONS {
            let declared = declare(
                connection,
                topology.queue("").ok()?,
                FieldTable::from(arguments.clone()),
            )
            .await;
            let Err(error) = declared else {
                return Some(Self(arguments));
            };
            let Difference { name, current } = Difference::read(refusal(&error)?)?;
            match current {
                Some(value) => arguments.insert(name, value),
                // RabbitMQ 3 stores no type for a classic queue.
                None if name.as_str() == TYPE => arguments.insert(name, text("classic")),
                None => arguments.remove(&name),
            };
        }
        None
    }

    pub(super) fn is_classic(&self) -> bool {
        self.0.get(TYPE) == Some(&text("classic"))
    }

    pub(super) fn has_single_active_consumer(&self) -> bool {
        self.0.get(SINGLE_ACTIVE_CONSUMER) == Some(&true.into())
    }

    pub(super) fn ttl(&self) -> Option<Duration> {
        let milliseconds = self.0.get("x-message-ttl")?.as_long_long_int()?;
        Some(Duration::from_millis(milliseconds.try_into().ok()?))
    }

    pub(super) fn limits_length(&self) -> bool {
        self.0.contains_key("x-max-length") || self.0.contains_key("x-max-length-bytes")
    }

    /// Returns `x-delivery-limit`. A negative value means that there is no limit, and gives the highest number.
    pub(super) fn delivery_limit(&self) -> Option<u32> {
        let limit = self.0.get("x-delivery-limit")?.as_long_long_int()?;
        Some(u32::try_from(limit).unwrap_or(u32::MAX))
    }
}

/// An argument in which a declaration differs from the queue.
#[derive(Debug, PartialEq)]
struct Difference {
    name: ShortString,
    /// The queue's value, if it has the argument.
    current: Option<AMQPValue>,
}

impl Difference {
    /// Reads a text such as "inequivalent arg 'x-max-length' for queue 'q' in vhost '/': received none but current is the value '5' of
    /// type 'long'". The broker leaves out the type if we have sent a value of the same type, and cuts a long text short.
    fn read(answer: &str) -> Option<Self> {
        let (_, rest) = answer.split_once("inequivalent arg '")?;
        let (name, rest) = rest.split_once('\'')?;
        let (_, current) = rest.rsplit_once(" but current is ")?;
        // The broker also compares flags such as `durable` in this way.
        if !name.starts_with("x-") {
            return None;
        }

        let current = if current == "none" {
            None
        } else if let Some(typed) = current.strip_prefix("the value '") {
            let (value, kind) = typed.strip_suffix('\'')?.rsplit_once("' of type '")?;
            Some(match kind {
                "longstr" => text(value),
                "bool" => AMQPValue::Boolean(value.parse().ok()?),
                _ => AMQPValue::LongLongInt(value.parse().ok()?),
            })
        } else {
            let value = current.strip_prefix('\'')?.strip_suffix('\'')?;
            Some(value.parse().map_or_else(|_| text(value), AMQPValue::Boolean))
        };
        let name = ShortString::try_new(name).ok()?;
        Some(Self { name, current })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(name: &str, rest: &str) -> Option<Difference> {
        Difference::read(&format!(
            "PRECONDITION_FAILED - inequivalent arg '{name}' for queue 'it's' in vhost '/': received {rest}"
        ))
    }

    #[test]
    fn each_form_of_a_refusal_gives_the_queues_value() {
        for (rest, current) in [
            ("the value 'true' of type 'bool' but current is none", None),
            ("'true' but current is 'false'", Some(false.into())),
            ("'quorum' but current is 'classic'", Some(text("classic"))),
            (
                "none but current is the value '-1' of type 'signedint'",
                Some((-1_i64).into()),
            ),
            (
                "none but current is the value 'it's' of type 'longstr'",
                Some(text("it's")),
            ),
        ] {
            let name = "x-any".into();
            assert_eq!(read("x-any", rest), Some(Difference { name, current }), "{rest}");
        }
    }

    #[test]
    fn a_refusal_that_is_cut_short_or_not_about_an_argument_gives_nothing() {
        for rest in [
            "none but...",
            "'true' but current is no...",
            "none but current is the value '5' of type 'sig...",
            "none but current is the value '0.5' of type 'double'",
        ] {
            assert_eq!(read("x-any", rest), None, "{rest}");
        }
        assert_eq!(read("durable", "'true' but current is 'false'"), None);
    }
}
