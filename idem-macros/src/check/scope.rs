//! Lists the names that an argument's expression may use, and words the advice for an unknown name.

use crate::check::batch::Batch;
use crate::errors::nearest;
use crate::handler::{Handler, Transaction};

/// The names that an argument's expression can use.
pub(crate) struct Scope {
    /// The names that hold the message. The expression must use at least one. They are the handler's parameters or, in
    /// a batch, the variables of `each`'s pattern.
    pub(crate) message: Vec<String>,
    /// The names that the expression may use as well: with `each`, the other parameters.
    pub(crate) others: Vec<String>,
    /// The parameter with all messages, which the expression must not use.
    pub(crate) batch: Option<String>,
    pub(crate) transaction: Option<String>,
}

impl Scope {
    /// Returns the scope for an argument that is evaluated once per call, such as `pool`.
    pub(crate) fn for_handler(handler: &Handler) -> Self {
        Self {
            message: handler.names().map(|(_, name)| name.to_string()).collect(),
            others: Vec::new(),
            batch: None,
            transaction: handler.transaction.as_ref().and_then(Transaction::name),
        }
    }

    /// Returns the scope for an argument that is evaluated for each message, such as `key`.
    pub(crate) fn for_message(handler: &Handler, batch: Option<&Batch>) -> Self {
        let mut scope = Self::for_handler(handler);
        if let Some(batch) = batch {
            let messages = batch.messages.ident.to_string();
            scope.others = std::mem::replace(&mut scope.message, batch.names.clone());
            scope.others.retain(|name| *name != messages);
            scope.batch = Some(messages);
        }
        scope
    }

    pub(crate) fn is_batch(&self) -> bool {
        self.batch.is_some()
    }

    /// Describes an unknown name, as part of an error message.
    pub(crate) fn stranger(&self) -> &'static str {
        if self.is_batch() {
            "neither a name in `each` nor a parameter of the handler"
        } else {
            "not a parameter of the handler"
        }
    }

    /// Builds an example for an error message, such as `order.id`, from the first parameter's name and `field`.
    pub(crate) fn example(&self, field: &str) -> String {
        let first = self.message.iter().find(|name| *name != "self");
        format!("{}.{field}", first.map_or("event", String::as_str))
    }

    /// Lists the names that hold the message, as part of an error message.
    pub(crate) fn list(&self) -> String {
        let names: Vec<String> = self.message.iter().map(|name| format!("`{name}`")).collect();
        match names.as_slice() {
            [] => "a parameter for the message, which the handler lacks".to_owned(),
            names => names.join(" or "),
        }
    }

    /// Suggests what to write instead of an unknown name. If no name is similar, the hint lists all names, and ends
    /// with `more`.
    pub(crate) fn hint(&self, unknown: &str, more: &str) -> String {
        let names = self.message.iter().chain(&self.others);
        match nearest(unknown, names.map(String::as_str)) {
            Some(meant) => format!("did you mean `{meant}`?"),
            None => format!("take it from {}{more}", self.list()),
        }
    }
}
