//! Resolves the names in a key's expression to the parameters that they come from.

use std::collections::BTreeMap;

use syn::ext::IdentExt as _;
use syn::{FnArg, Member, Pat, Type};

use crate::args::Each;
use crate::handler::Handler;
use crate::types::{generic_types, last_segment, referent, vec_item};

/// Wrapper types that the normal form looks through, so that `Arc<Order>` reads like `Order`.
const CONTAINERS: [&str; 5] = ["Arc", "Box", "Cow", "Option", "Rc"];

/// Types whose names say nothing about which value they hold. The normal form calls them all `parameter`, so changing
/// one to another is not seen as a change of the key.
const PLAIN: [&str; 15] = [
    "String", "str", "Uuid", "i8", "i16", "i32", "i64", "i128", "isize", "u8", "u16", "u32", "u64", "u128", "usize",
];

/// Extractors that read the same data each time, so that two parameters of such a type need not be told apart.
const EXTRACTORS: [&str; 5] = ["Bytes", "Headers", "Json", "Key", "MessageId"];

/// What an expression or a name stands for.
#[derive(Clone)]
pub(super) enum Value<'h> {
    /// A whole parameter, or one element of a tuple or of a batch.
    Whole { name: String, ty: &'h Type },
    /// What a wrapper such as `Json` holds, or a field of a parameter.
    Inner { path: String, ty: &'h Type },
    /// Anything else.
    Text(String),
}

impl<'h> Value<'h> {
    fn whole(ty: &'h Type) -> Self {
        let ty = content(ty);
        Self::Whole { name: name(ty), ty }
    }

    pub(super) fn text(&self) -> String {
        match self {
            Self::Whole { name: text, .. } | Self::Inner { path: text, .. } | Self::Text(text) => text.clone(),
        }
    }

    /// Returns the value of one field of this value.
    ///
    /// A value describes an expression by the types of the parameters that it uses. `Whole` is a parameter, `Inner` is
    /// a part of one, such as `Order.id`, and `Text` is any other expression.
    pub(super) fn field(self, member: &Member) -> Self {
        let field = match member {
            Member::Named(name) => name.unraw().to_string(),
            Member::Unnamed(index) => index.index.to_string(),
        };
        match self {
            Self::Whole { name, ty } => match (tuple_element(ty, &field), field.as_str()) {
                // The parameter is a tuple, and no other element has this one's type. Treat it like a parameter of that
                // type.
                (Some(element), _) => Self::whole(element),
                // Treat `.0` on a wrapper as unwrapping it. `order.0.id` on a `Json<Order>` then gets the same normal
                // form as `order.id` after the pattern `Json(order)`.
                (None, "0") if !matches!(ty, Type::Tuple(_)) => Self::Inner { path: name, ty },
                (None, _) => Self::Inner {
                    path: format!("{name}.{field}"),
                    ty,
                },
            },
            Self::Inner { path, ty } => Self::Inner {
                path: format!("{path}.{field}"),
                ty,
            },
            Self::Text(text) => Self::Text(format!("{text}.{field}")),
        }
    }

    /// If this value is a field of a parameter, returns the name of that parameter's innermost type: `Order` for
    /// `Json<Order>`.
    pub(super) fn message_type(&self) -> Option<String> {
        let Self::Inner { path, ty } = self else {
            return None;
        };
        let mut segment = last_segment(ty)?;
        while let Some(inner) = generic_types(segment).next().map(referent).and_then(last_segment) {
            segment = inner;
        }
        let is_field = path.contains('.');
        if is_field {
            Some(segment.ident.unraw().to_string())
        } else {
            None
        }
    }

    /// One element of this `Vec`.
    fn element(self) -> Self {
        match self {
            Self::Whole { name, ty } => vec_item(ty).map_or_else(|| Self::Text(format!("{name}[]")), Self::whole),
            other => Self::Text(format!("{}[]", other.text())),
        }
    }
}

/// Maps each variable that a handler's parameters and its `each` bind to the value that it stands for.
pub(super) struct Variables<'h>(BTreeMap<String, Value<'h>>);

impl<'h> Variables<'h> {
    /// Maps each variable that the handler's parameters bind to its value, which is named after the parameter's type.
    /// Renaming a parameter then does not look like a change of the key.
    pub(super) fn new(handler: &'h Handler, each: Option<&Each>) -> Self {
        let mut scope = Self(BTreeMap::new());
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for input in handler.parameters() {
            let FnArg::Typed(parameter) = input else { continue };
            // Look through references and containers, so that `&Arc<Order>` is named `Order`.
            let ty = content(&parameter.ty);
            let mut name = name(ty);
            // The normal form names a parameter by its type, so number further parameters of the same type: `Order`,
            // `Order#2`. Extractors get no number, because two of the same type hold the same data.
            let count = counts.entry(name.clone()).or_default();
            *count += 1;
            if *count > 1 && !EXTRACTORS.contains(&name.as_str()) {
                name = format!("{name}#{count}");
            }
            scope.bind(&parameter.pat, Value::Whole { name, ty });
        }

        // With `each = "event in events"`, `event` stands for one element of `events`.
        if let Some(each) = each
            && let Some(messages) = scope.get(&each.messages.unraw().to_string())
        {
            scope.bind(&each.pattern, messages.element());
        }
        scope
    }

    pub(super) fn get(&self, name: &str) -> Option<Value<'h>> {
        self.0.get(name).cloned()
    }

    /// Adds the variables of a pattern that matches `value`.
    fn bind(&mut self, pattern: &Pat, value: Value<'h>) {
        match pattern {
            Pat::Ident(binding) => {
                if let Some((_, inner)) = &binding.subpat {
                    self.bind(inner, value.clone());
                }
                self.0.insert(binding.ident.unraw().to_string(), value);
            }
            Pat::Paren(paren) => self.bind(&paren.pat, value),
            Pat::Reference(reference) => self.bind(&reference.pat, value),
            Pat::Struct(fields) => {
                for field in &fields.fields {
                    self.bind(&field.pat, value.clone().field(&field.member));
                }
            }
            Pat::Tuple(tuple) => self.bind_in_order(tuple.elems.iter(), &value),
            Pat::TupleStruct(tuple) => self.bind_in_order(tuple.elems.iter(), &value),
            _ => {}
        }
    }

    fn bind_in_order<'p>(&mut self, patterns: impl Iterator<Item = &'p Pat>, value: &Value<'h>) {
        for (index, pattern) in patterns.enumerate() {
            self.bind(pattern, value.clone().field(&Member::from(index)));
        }
    }
}

/// The type behind references and containers.
fn content(ty: &Type) -> &Type {
    let ty = referent(ty);
    let container = last_segment(ty).filter(|segment| CONTAINERS.iter().any(|name| segment.ident == name));
    let inner = container.and_then(|segment| generic_types(segment).next());
    inner.map_or(ty, content)
}

/// The type's name without its path and its arguments, or `parameter` for a plain value.
fn name(ty: &Type) -> String {
    match last_segment(ty) {
        Some(segment) if !PLAIN.iter().any(|name| segment.ident == name) => segment.ident.unraw().to_string(),
        _ => "parameter".to_owned(),
    }
}

/// Returns the type of a tuple's element, so that the normal form can name the element by its type. Returns `None` if
/// `ty` is no tuple, or if another element's type has the same name, because only positions then tell them apart.
fn tuple_element<'h>(ty: &'h Type, index: &str) -> Option<&'h Type> {
    let Type::Tuple(tuple) = ty else { return None };
    let element = tuple.elems.iter().nth(index.parse().ok()?)?;
    let has_name = |other: &&Type| name(content(other)) == name(content(element));
    let is_unique = tuple.elems.iter().filter(has_name).count() == 1;
    if is_unique { Some(element) } else { None }
}
