//! Golden values of the normal form. Users' databases hold them, so a test that fails here shows a break: fix the code.

#![expect(clippy::unwrap_used, reason = "a test may fail")]

use crate::errors::Errors;
use crate::handler::Handler;

fn part(name: &str, arguments: &str, parameters: &str, body: &str) -> Option<String> {
    let mut errors = Errors::default();
    let args = crate::args::parse(arguments.parse().unwrap(), &mut errors);
    let function = format!("async fn handle(tx: &mut PgConnection, {parameters}) -> Result<()> {{ {body} }}");
    let handler = Handler::new(syn::parse_str(&function).unwrap(), &mut errors);
    assert!(errors.is_empty(), "{arguments}; {parameters}");
    let mut parts = super::parts(&handler, &args).into_iter();
    parts.find(|(part, _)| *part == name).map(|(_, value)| value)
}

/// The arguments of the attribute, and the parameters of the function.
type Spelling = (&'static str, &'static str);

const GOLDEN_KEYS: &[(&str, &[Spelling])] = &[
    (
        "MessageId",
        &[
            ("key = id", "MessageId(id): MessageId"),
            (
                "key = \"&other\"",
                "State(app): State<App>, MessageId(other): service::MessageId",
            ),
            ("key = id.0.as_str()", "id: MessageId"),
            ("key = id", "id: MessageId"),
            ("key = r#type.to_string()", "MessageId(r#type): MessageId"),
            (
                "key = id, each = (MessageId(id), _) in all",
                "all: Vec<(MessageId, Json<Order>)>",
            ),
            (
                "key = \"one.1.0\", each = one in all",
                "all: Vec<(Json<Order>, MessageId)>",
            ),
        ],
    ),
    (
        "Json.id",
        &[
            ("key = order.id", "Json(order): Json<Order>"),
            ("key = (*paid).id.clone()", "Json(paid): Json<Renamed>"),
            ("key = order.0.id", "order: Json<Order>"),
            ("key = order.id", "order: Json<Order>"),
            ("key = order.id", "order: axum::Json<Order>"),
            ("key = number", "Json(Order { id: number, .. }): Json<Order>"),
            ("key = order.id", "Json(first): Json<Head>, Json(order): Json<Order>"),
            ("key = order.0.id, each = order in orders", "orders: Vec<Json<Order>>"),
            (
                "key = order.id, each = Json(order) in orders",
                "orders: Vec<Json<Order>>",
            ),
        ],
    ),
    (
        "Order.id",
        &[
            ("key = order.id", "order: &Order"),
            ("key = event.id", "mailer: &Mailer, event: Arc<shop::Order>"),
            ("key = order.id, each = order in orders", "orders: Vec<&Order>"),
        ],
    ),
    ("Json.number", &[("key = order.number", "Json(order): Json<Order>")]),
    (
        "Json[].id",
        &[("key = line.id, each = line in lines", "Json(lines): Json<Vec<Line>>")],
    ),
    (
        "parameter",
        &[("key = id", "id: &str, cents: i64"), ("key = name", "name: String")],
    ),
    ("parameter#2", &[("key = other", "id: &str, other: &str")]),
    ("parameter.1", &[("key = pair.1", "pair: (String, String)")]),
    (
        "MessageId.as_bytes()",
        &[("key = id.as_bytes()", "MessageId(id): MessageId")],
    ),
    (
        "(Json.shop, MessageId, \"mail\")",
        &[(
            "key = (&order.shop, id.as_str(), \"mail\",)",
            "MessageId(id): MessageId, Json(order): Json<Order>",
        )],
    ),
    (
        "keys::of(Json, SHOP)",
        &[("key = keys::of(&order, SHOP)", "Json(order): Json<Order>")],
    ),
    (
        "format!(\"{MessageId}-{}\",Json.id)",
        &[
            (
                "key = format!(\"{id}-{}\", order.id)",
                "MessageId(id): MessageId, Json(order): Json<Order>",
            ),
            (
                "key = format!(\"{a}-{}\", b . id,)",
                "MessageId(a): MessageId, Json(b): Json<Order>",
            ),
        ],
    ),
];

#[test]
fn p21_equivalent_spellings_of_a_key_normalize_to_the_same_fixed_text() {
    for &(golden, spellings) in GOLDEN_KEYS {
        for (arguments, parameters) in spellings {
            assert_eq!(part("key", arguments, parameters, "").unwrap(), golden, "{arguments}");
        }
    }
}

#[test]
fn p21_the_hash_of_a_body_changes_with_its_code_but_not_with_layout_or_comments() {
    let hash = |body| part("body", "key = id", "id: &str", body).unwrap();
    let golden = hash("book(tx, id).await?; Ok(())");
    assert_eq!(golden, "f720e4159c63164a");
    assert_eq!(hash("// Books it.\nbook(\n tx,\n id,\n)\n.await?;\nOk(())"), golden);
    assert_ne!(hash("book(tx, id).await?; mail(id); Ok(())"), golden);
}

#[test]
fn p21_the_shape_of_a_body_changes_with_its_code_but_not_with_the_braces_that_rustfmt_adds() {
    let shape = |body| part("shape", "key = id", "id: &str", body).unwrap();
    assert_eq!(shape("book(tx, id).await?; Ok(())"), "0d84c42bcc65e64e");
    for (short, long) in [
        ("ids.map(|id| book(id))", "ids.map(|id| { book(id) })"),
        ("match id { 1 => a(), _ => b() }", "match id { 1 => { a() } _ => b(), }"),
        (
            "match id { 1 => return, _ => b() }",
            "match id { 1 => { return; } _ => b() }",
        ),
        (
            "let Some(a) = id else { return }; a",
            "let Some(a) = id else { return; }; a",
        ),
    ] {
        assert_eq!(shape(short), shape(long), "{long}");
    }
    assert_ne!(shape("if id { a(); } b()"), shape("if id { a(); b() }"));
}

#[test]
fn p21_adding_an_effect_changes_the_hash_of_the_body() {
    let hash = |parameters| part("body", "key = id", parameters, "Ok(())");
    assert_ne!(
        hash("id: &str, #[effect(via = STRIPE, call = charge(key))] _charge: ()"),
        hash("id: &str")
    );
}

#[test]
fn the_type_of_a_message_is_known_if_the_key_reads_one_of_its_fields() {
    let message_type = |key, parameters| part("message_type", key, parameters, "");
    assert_eq!(message_type("key = paid.id", "paid: &Paid").unwrap(), "Paid");
    assert_eq!(
        message_type("key = (1, paid.id)", "Json(paid): Json<Paid>").unwrap(),
        "Paid"
    );
    assert_eq!(message_type("key = id", "MessageId(id): MessageId"), None);
}

#[test]
fn p21_each_spelling_of_a_provider_normalizes_to_a_fixed_name() {
    for (via, golden) in [
        ("STRIPE", "STRIPE"),
        ("crate::stripe::PROVIDER.timeout(LONG)", "stripe::PROVIDER"),
        ("PROVIDERS.stripe", "PROVIDERS.stripe"),
        ("idem::effects::Provider::keyed(DAY).timeout(LONG)", ""),
    ] {
        let function = format!("async fn f(#[effect(via = {via}, call = g())] charge: ()) {{}}");
        let handler = Handler::new(syn::parse_str(&function).unwrap(), &mut Errors::default());
        assert_eq!(super::provider(&handler.effects[0]), golden);
    }
}

#[test]
fn p21_only_a_generic_payload_has_a_type_apart_from_the_messages() {
    let payload_type = |parameters| part("payload_type", "key = event.id, consumer = \"c\"", parameters, "");
    assert_eq!(payload_type("Json(event): Json<Event<Paid>>").as_deref(), Some("Event"));
    assert_eq!(payload_type("Json(event): Json<Paid>"), None);
}
