//! The recipes that `README.md` describes. The suite `guide` compiles them, and runs their tests.

mod consumer_loop;
mod deadline;
mod existing_code;
mod exporters;
mod fault_injection;
mod methods;
mod middleware;
mod outgoing_webhooks;
mod payloads;
mod rate_limit;
mod replayer;
mod saga;
mod senders;
mod short_form;
mod stripe;
mod tenants;
mod verdicts;
