//! Recognises types, such as transactions and pools, by how they are written. A macro has no type information.

use proc_macro2::{TokenStream, TokenTree};
use quote::{ToTokens, quote};
use syn::punctuated::Punctuated;
use syn::visit::{self, Visit};
use syn::{
    GenericArgument, Ident, Lifetime, LitStr, Pat, PatIdent, PathArguments, PathSegment, Token, Type, TypeParamBound,
    TypeTraitObject,
};

/// Whether the type is written like a connection or a transaction, including those that [`unsupported`] refuses.
pub(crate) fn is_transaction(ty: &Type) -> bool {
    const CONNECTIONS: [&str; 5] = [
        "PgConnection",
        "MySqlConnection",
        "SqliteConnection",
        "AnyConnection",
        "PoolConnection",
    ];
    const TRANSACTIONS: [&str; 4] = ["Transaction", "PgTransaction", "MySqlTransaction", "SqliteTransaction"];
    let Some(segment) = last_segment(ty) else {
        return false;
    };
    // A qualified path counts if it ends like `<Postgres as sqlx::Database>::Connection`.
    if matches!(ty, Type::Path(path) if path.qself.is_some()) {
        return segment.ident == "Connection";
    }
    // Accept `Tx<'_, DB>`, but not `Tx<'_>`, which may be the user's alias of anything.
    let is_tx = segment.ident == "Tx" && generic_types(segment).next().is_some();

    // The user may have a `Transaction` of their own, such as a payment. So `is_of_sqlx` also requires a lifetime or a
    // database among the type's arguments.
    is_one_of(segment, &CONNECTIONS) || (is_tx || is_one_of(segment, &TRANSACTIONS)) && is_of_sqlx(segment)
}

/// Whether the type is named `Tx`.
pub(crate) fn is_tx(ty: &Type) -> bool {
    last_segment(ty).is_some_and(|segment| segment.ident == "Tx")
}

/// Whether the type is `Tx<DB>` or `Transaction<DB>`, with a database but without a lifetime.
pub(crate) fn lacks_lifetime(ty: &Type) -> bool {
    last_segment(ty).is_some_and(|segment| {
        is_one_of(segment, &["Tx", "Transaction"])
            && arguments(segment).is_some_and(|all| all.len() == 1 && generic_types(segment).count() == 1)
    })
}

/// Returns the `'static` of a type such as `Transaction<'static, DB>`. An alias may use its lifetime for something else,
/// so it does not count.
pub(crate) fn static_lifetime(ty: &mut Type) -> Option<&mut Lifetime> {
    let is_transaction = is_transaction(ty);
    let Type::Path(path) = ty else { return None };
    let PathArguments::AngleBracketed(list) = &mut path.path.segments.last_mut()?.arguments else {
        return None;
    };
    match list.args.first_mut()? {
        GenericArgument::Lifetime(lifetime) if is_transaction && lifetime.ident == "static" => Some(lifetime),
        _ => None,
    }
}

/// Whether a type named like a transaction has a lifetime or a database among its arguments. That tells it from a
/// user's own `Transaction`, such as a payment.
fn is_of_sqlx(transaction: &PathSegment) -> bool {
    const DATABASES: [&str; 4] = ["Postgres", "MySql", "Sqlite", "Any"];
    arguments(transaction)
        .into_iter()
        .flatten()
        .any(|argument| match argument {
            GenericArgument::Lifetime(_) => true,
            GenericArgument::Type(ty) => last_segment(ty).is_some_and(|database| is_one_of(database, &DATABASES)),
            _ => false,
        })
}

/// Returns an error message if the type is a `PoolConnection` or uses the `Any` driver, which handlers cannot take.
pub(crate) fn unsupported(ty: &Type) -> Option<&'static str> {
    let segment = last_segment(ty)?;
    let name = &segment.ident;
    if name == "PoolConnection" {
        return Some(
            "the library takes the connection from the pool, and begins the transaction on it; write `&mut PgConnection` (or `&mut MySqlConnection`, `&mut SqliteConnection`)",
        );
    }
    let is_any = name == "AnyConnection"
        || generic_types(segment)
            .filter_map(last_segment)
            .any(|database| database.ident == "Any");
    if is_any {
        return Some(
            "sqlx's `Any` is not supported, because the guarantees depend on each database's error codes; write `&mut PgConnection`, `&mut MySqlConnection` or `&mut SqliteConnection`",
        );
    }
    None
}

/// Whether the type is one of sqlx's pools, also behind references and pointers, or in a web framework's extractor.
pub(crate) fn is_pool(ty: &Type) -> bool {
    const POOLS: [&str; 5] = ["Pool", "PgPool", "MySqlPool", "SqlitePool", "AnyPool"];
    let ty = referent(ty);
    let Some(segment) = last_segment(ty) else {
        return false;
    };
    // Do not count a `Pool` without type arguments. sqlx's `Pool` always names its database, so this one belongs to
    // another crate.
    let is_bare = segment.ident == "Pool" && segment.arguments.is_none();
    is_one_of(segment, &POOLS) && !is_bare || generic_types(segment).any(is_pool)
}

/// Whether the type is named like the guard of a lock.
pub(crate) fn is_guard(ty: &Type) -> bool {
    last_segment(ty).is_some_and(|segment| segment.ident.to_string().ends_with("Guard"))
}

/// How the names of traits such as `EventHandler` end.
pub(crate) const HANDLER_SUFFIXES: [&str; 3] = ["Handler", "Listener", "Subscriber"];

/// Whether the trait is named like one that each handler of a message implements.
pub(crate) fn is_handler_trait(name: &Ident) -> bool {
    let name = name.to_string();
    HANDLER_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
}

/// Whether the type is SeaORM's pool, also behind references, in an `Arc`, or in an extractor.
pub(crate) fn is_orm_pool(ty: &Type) -> bool {
    const WRAPPERS: [&str; 4] = ["Arc", "Data", "Extension", "State"];
    last_segment(referent(ty)).is_some_and(|segment| {
        is_one_of(segment, &["DatabaseConnection", "DbConn"])
            || is_one_of(segment, &WRAPPERS) && generic_types(segment).any(is_orm_pool)
    })
}

/// The database of a connection or a transaction, if the type names it.
pub(crate) fn database(ty: &Type) -> Option<&'static str> {
    let mut segment = last_segment(ty)?;
    if segment.ident == "Transaction" || segment.ident == "Tx" {
        segment = last_segment(generic_types(segment).next()?)?;
    }
    match segment.ident.to_string().as_str() {
        "PgConnection" | "PgTransaction" | "Postgres" => Some("Postgres"),
        "MySqlConnection" | "MySqlTransaction" | "MySql" => Some("MySql"),
        "SqliteConnection" | "SqliteTransaction" | "Sqlite" => Some("Sqlite"),
        _ => None,
    }
}

/// Whether the type is certainly not a `Result`. Other names may be aliases, so a trait bound in the expansion checks
/// those.
pub(crate) fn is_not_a_result(ty: &Type) -> bool {
    const OTHERS: [&str; 21] = [
        "Option", "Outcome", "Vec", "Box", "String", "str", "bool", "char", "i8", "i16", "i32", "i64", "i128", "isize",
        "u8", "u16", "u32", "u64", "u128", "usize", "f64",
    ];
    match ty {
        Type::Path(path) => path.path.segments.len() == 1 && is_one_of(&path.path.segments[0], &OTHERS),
        Type::Tuple(_) | Type::Reference(_) | Type::Array(_) | Type::Slice(_) | Type::Never(_) => true,
        _ => false,
    }
}

/// Returns the `dyn Future<..>` of a type that looks like `Pin<Box<dyn Future<..>>>`.
pub(crate) fn boxed_future(ty: &Type) -> Option<&TypeTraitObject> {
    let pin = last_segment(ty).filter(|segment| segment.ident == "Pin")?;
    let boxed = last_segment(generic_types(pin).next()?).filter(|segment| segment.ident == "Box")?;
    match generic_types(boxed).next()? {
        Type::TraitObject(future) => Some(future),
        _ => None,
    }
}

/// Returns the `T` of the bound `Future<Output = T>`.
pub(crate) fn future_output(bounds: &Punctuated<TypeParamBound, Token![+]>) -> Option<&Type> {
    let arguments = bounds.iter().find_map(|bound| match bound {
        TypeParamBound::Trait(bound) => arguments(bound.path.segments.last()?),
        _ => None,
    })?;
    arguments.iter().find_map(|argument| match argument {
        GenericArgument::AssocType(output) => Some(&output.ty),
        _ => None,
    })
}

/// Returns the first `impl Trait` in the type or in its generic arguments.
pub(crate) fn find_impl_trait(ty: &Type) -> Option<&Type> {
    match ty {
        Type::ImplTrait(_) => Some(ty),
        _ => generic_types(last_segment(ty)?).find_map(find_impl_trait),
    }
}

/// Whether this looks like `Result<T, E>` or `Result<T>`. An alias with that name may take its parameters in another
/// order, so a doubtful case returns `false`. The expansion then lets the type checker find `T` and `E`, which is
/// always right, but makes the handler's signature in the docs harder to read.
fn is_plain_result(ty: &Type) -> bool {
    let (Type::Path(path), Some(segment)) = (bare(ty), last_segment(ty)) else {
        return false;
    };
    let is_error = |first: &PathSegment| first.ident.to_string().ends_with("Error");
    let is_standard = is_one_of(&path.path.segments[0], &["Result", "std", "core"]);
    segment.ident == "Result"
        && (is_standard || generic_types(segment).count() == 1)
        && !generic_types(segment)
            .next()
            .and_then(last_segment)
            .is_some_and(is_error)
}

/// The first type argument of a path named `Result`: the handler's value.
pub(crate) fn value_of_result(ty: &mut Type) -> Option<&mut Type> {
    if !is_plain_result(ty) {
        return None;
    }
    let Type::Path(path) = ty else { return None };
    let segment = path.path.segments.last_mut()?;
    let PathArguments::AngleBracketed(arguments) = &mut segment.arguments else {
        return None;
    };
    match arguments.args.first_mut()? {
        GenericArgument::Type(ty) => Some(ty),
        _ => None,
    }
}

/// The second type argument of a path named `Result`: the handler's error.
pub(crate) fn error_of_result(ty: &Type) -> Option<&Type> {
    if !is_plain_result(ty) {
        return None;
    }
    generic_types(last_segment(ty)?).nth(1)
}

/// Returns the `T` of `Vec<T>`.
pub(crate) fn vec_item(ty: &Type) -> Option<&Type> {
    let segment = last_segment(ty).filter(|segment| segment.ident == "Vec")?;
    generic_types(segment).next()
}

/// Returns the `T` of `&mut T`.
pub(crate) fn mutable_reference(ty: &Type) -> Option<&Type> {
    match bare(ty) {
        Type::Reference(reference) if reference.mutability.is_some() => Some(&reference.elem),
        _ => None,
    }
}

/// Returns the type behind any number of references.
pub(crate) fn referent(ty: &Type) -> &Type {
    match bare(ty) {
        Type::Reference(reference) => referent(&reference.elem),
        other => other,
    }
}

/// The type without its parentheses, and without the invisible group that a macro adds.
pub(crate) fn bare(ty: &Type) -> &Type {
    match ty {
        Type::Group(group) => bare(&group.elem),
        Type::Paren(paren) => bare(&paren.elem),
        _ => ty,
    }
}

pub(crate) fn last_segment(ty: &Type) -> Option<&PathSegment> {
    match ty {
        Type::Path(path) => path.path.segments.last(),
        Type::Group(group) => last_segment(&group.elem),
        _ => None,
    }
}

/// Whether the path names a constant or a tuple struct.
pub(crate) fn is_capitalised(path: &syn::Path) -> bool {
    let last = path.segments.last();
    last.is_some_and(|last| last.ident.to_string().starts_with(char::is_uppercase))
}

fn is_one_of(segment: &PathSegment, names: &[&str]) -> bool {
    names.iter().any(|name| segment.ident == name)
}

/// What stands between a path's `<` and `>`.
fn arguments(segment: &PathSegment) -> Option<&Punctuated<GenericArgument, Token![,]>> {
    match &segment.arguments {
        PathArguments::AngleBracketed(arguments) => Some(&arguments.args),
        _ => None,
    }
}

pub(crate) fn generic_types(segment: &PathSegment) -> impl Iterator<Item = &Type> {
    arguments(segment)
        .into_iter()
        .flatten()
        .filter_map(|argument| match argument {
            GenericArgument::Type(ty) => Some(ty),
            _ => None,
        })
}

/// Prints tokens for an error message, without the spaces that `TokenStream` puts around punctuation.
pub(crate) fn text(tokens: impl ToTokens) -> String {
    let mut text = quote!(#tokens).to_string();
    for (spaced, tight) in [
        (" :: ", "::"),
        (" < ", "<"),
        (" >", ">"),
        ("& ", "&"),
        (" , ", ", "),
        (" : ", ": "),
    ] {
        text = text.replace(spaced, tight);
    }
    text
}

/// Collects each string, also from the arguments of macros such as `query!`.
pub(crate) fn strings(tokens: TokenStream) -> Vec<LitStr> {
    let mut found = Vec::new();
    for token in tokens {
        match token {
            TokenTree::Group(group) => found.extend(strings(group.stream())),
            TokenTree::Literal(literal) => found.extend(syn::parse2::<LitStr>(literal.to_token_stream())),
            TokenTree::Ident(_) | TokenTree::Punct(_) => {}
        }
    }
    found
}

/// Returns each variable that a pattern binds.
pub(crate) fn bindings(pattern: &Pat) -> Vec<&PatIdent> {
    let mut bindings = Bindings::default();
    bindings.visit_pat(pattern);
    bindings.0
}

#[derive(Default)]
pub(crate) struct Bindings<'a>(pub(crate) Vec<&'a PatIdent>);

impl<'a> Visit<'a> for Bindings<'a> {
    fn visit_pat_ident(&mut self, binding: &'a PatIdent) {
        self.0.push(binding);
        visit::visit_pat_ident(self, binding);
    }
}
