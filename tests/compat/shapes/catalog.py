"""Lists the shapes. A shape's name identifies it in the releases' records."""

import re
from collections.abc import Iterator
from dataclasses import replace
from itertools import product

from shape import Shape

# `Request` is not `Sync`, and `Ticket` has a destructor. In a method, `order` is replaced with `self`.
REQUEST = Shape("not Sync", "order: Request", "Request::new(&pool)")
TICKET = Shape("Drop", "order: Ticket", "Ticket::new(&pool)")
OWNERS = [
    Shape("owned"),
    REQUEST,
    Shape("Box", "order: Box<Order>", "Box::new(Order::new(&pool))"),
    Shape("pattern", "(order, _): (Request, u8)", "(Request::new(&pool), 0)"),
    Shape("self", "self", "Request::new(&pool)", owner="Request"),
    Shape("boxed self", "self: Box<Self>", "Box::new(Request::new(&pool))", owner="Request"),
]
# No field can be moved out of these.
POINTERS = [
    TICKET,
    Shape("Arc", "order: std::sync::Arc<Order>", "Order::new(&pool).into()"),
    Shape("&", "order: &Order", "&Order::new(&pool)"),
    Shape("&mut", "order: &mut Request", "&mut Request::new(&pool)"),
    Shape("&self", "&self", "&Order::new(&pool)", owner="Order"),
    Shape("&mut self", "&mut self", "&mut Request::new(&pool)", owner="Request"),
    Shape("self: &mut Self", "self: &mut Self", "&mut Request::new(&pool)", owner="Request"),
]

KEYS = {
    "place": "order.id",
    "method": "order.number()",
    "format": 'format!("{}-{}", order.id, order.account)',
    "copied field": "order.seq.unwrap()",
    "moved field": "order.note.unwrap()",
}

USES = {
    "reads": "look(&order.visits.get()); look(&order.lock);",
    "moves a field": "consume(order.account);",
    "moves on a branch": "if !is_true() { consume(order.lock); }",
    "field in a macro": "assert_eq!(order.visits.get(), 0);",
    "whole in a macro": "tracing::debug!(?order);",
}

EXITS = {
    "?": "failure()?; Ok(1)",
    "Err": "failure()",
    "panic": "assert!(!is_true()); Ok(1)",
    "return": "return Ok(2);",
    "return in a loop": "for n in 0.. { if n == 2 { return Ok(n); } } Ok(1)",
    "return in a label": "'body: { if !is_true() { break 'body; } return Ok(2); } Ok(1)",
    "return in let-else": "let Ok(n) = failure() else { return Ok(2) }; Ok(n)",
    "return in an operand": "look(&(is_true() && return Ok(2))); Ok(1)",
    "return of a loop": "return loop { break Ok(2); };",
    "return of a block": "return { let n = 2; Ok(n) };",
    "return in a closure": "let two = || { return 2; }; Ok(two() + 1)",
    "return in async": "Ok(async { return 2; }.await + 1)",
    "return in an item": "fn two() -> u32 { return 2; } Ok(two() + 1)",
    "return under cfg": "#[cfg(any())] return Ok(2); Ok(1)",
    "return in select": "tokio::select! { biased; n = async { return 2; } => return Ok(n + 1), else => {} } Ok(1)",
    "return in a macro's closure": "Ok(in_closure!({ return 2; }) + 1)",
    "hidden return": "leave_with!(Ok(2)); Ok(1)",
    "hidden failure": "leave_with!(failure()); Ok(1)",
    "unreachable code": "return Ok(2); Ok(1)",
}


def on_self(shape: Shape) -> Shape:
    if not shape.owner:
        return shape

    def rename(code: str) -> str:
        return re.sub(r"\border\b", "self", code)

    arguments = {name: rename(value) for name, value in shape.arguments.items()}
    return replace(shape, key=rename(shape.key), statements=rename(shape.statements), arguments=arguments)


def keys_and_uses() -> Iterator[Shape]:
    for base, key, use in product(OWNERS + POINTERS, KEYS, USES):
        if base in POINTERS and ("move" in key + use or key == "format"):
            continue
        if (key, use) != ("moved field", "whole in a macro"):
            yield on_self(replace(base, name=f"{base.name}, key {key}, {use}", key=KEYS[key], statements=USES[use]))


def other_uses() -> Iterator[Shape]:
    uses = {
        "unused": "",
        "shadowed": "let order = 0..1; look(&order.start);",
        "shadowed in a closure": "look(&Some(0..1).map(|order| order.start));",
        "shadowed by a macro": "rebind!(order); look(&order.start);",
        "a label": 'tracing::debug!(order.state = 1, "seen");',
        "under cfg": "#[cfg(any())] look(&order.missing);",
        "in its own macro": "show!(order.visits);",
        "in a format string": 'look(&format!("{order:?}"));',
        "moved": "consume(order);",
    }
    keys = {name: KEYS[name] for name in ("place", "copied field", "moved field")} | {"consumes": "order.into_id()"}
    for key, use in product(keys, uses):
        yield replace(REQUEST, name=f"not Sync, key {key}, {use}", key=keys[key], statements=uses[use])


def exits() -> Iterator[Shape]:
    for use, ending in product(["reads", "moves a field"], EXITS):
        yield Shape(f"{use}, exit {ending}", statements=USES[use], ending=EXITS[ending])
    uses = {"whole in a macro": USES["whole in a macro"], "guard in its own macro": "show!(order.lock);"}
    for key, use in product(["method", "copied field"], uses):
        name = f"key {key}, {use}, exit hidden return"
        yield Shape(name, key=KEYS[key], statements=uses[use], ending=EXITS["hidden return"])


def neighbours() -> Iterator[Shape]:
    """What the key does to one parameter must not change what happens to another."""
    others = [
        Shape("a guard", "guard: Guard", 'Guard("guard")', statements="look(&guard);"),
        Shape("a written field", "mut ticket: Ticket", "Ticket::new(&pool)", statements="ticket.done = true;"),
    ]
    endings = {"tail": "Ok(1)", "hidden return": EXITS["hidden return"]}
    for base, other, use, ending in product(OWNERS[:2], others, ["reads", "field in a macro"], endings):
        yield Shape(
            f"{base.name}, key copied field, {use}, beside {other.name}, exit {ending}",
            f"{base.parameters}, {other.parameters}",
            f"{base.passed}, {other.passed}",
            key=KEYS["copied field"],
            statements=USES[use] + other.statements,
            ending=endings[ending],
        )


def writes() -> Iterator[Shape]:
    ticket = replace(TICKET, parameters="mut order: Ticket")
    uses = {
        "writes": "order.done = true;",
        "writes, and logs a field": "order.done |= true; tracing::debug!(id = order.id);",
        "writes, and has a field in a macro": "order.done = true;" + USES["field in a macro"],
    }
    for key, use in product(["place", "method", "format", "copied field"], uses):
        yield replace(ticket, name=f"Drop, key {key}, {use}", key=KEYS[key], statements=uses[use])
        if key == "copied field":
            name = f"not Sync, key {key}, {use}"
            statements = uses[use] + "look(&order.done);"
            yield replace(REQUEST, name=name, parameters="mut order: Request", key=KEYS[key], statements=statements)
    write = "order.done = true; look(&order);"
    yield replace(TICKET, name="writes without mut", statements=write)
    yield on_self(replace(TICKET, name="writes to self without mut", parameters="self", owner="Ticket", statements=write))
    yield on_self(replace(TICKET, name="writes to mut self", parameters="mut self", owner="Ticket", statements=write))


def pools() -> Iterator[Shape]:
    pools = {"place": "order.pool", "clone": "order.pool.clone()", "getter": "order.db()"}
    for base, pool in product([REQUEST, OWNERS[4], POINTERS[1], POINTERS[5]], pools):
        name = f"{base.name}, pool {pool}"
        yield on_self(replace(base, name=name, arguments={"pool": pools[pool]}, statements=USES["field in a macro"]))
    yield Shape("pool moved field", arguments={"pool": "std::sync::Arc::new(order.pool)"}, statements=USES["reads"])
    yield Shape("pool place, moved", arguments={"pool": "order.pool"}, statements="consume(order);")
    yield Shape(
        "pool and received",
        "order: Request, received: idem::Received",
        'Request::new(&pool), idem::Received::new("{}")',
        arguments={"pool": "order.pool", "received": "received", "attempts": "3"},
        statements=USES["reads"] + "look(&received);",
    )


def other_arguments() -> Iterator[Shape]:
    instrument = "#[tracing::instrument(skip_all)]"
    bases = [
        replace(REQUEST, name="attempts", arguments={"attempts": "3"}),
        replace(REQUEST, name="replay", arguments={"replay": ""}),
        replace(REQUEST, name="version", arguments={"version": "order.seq.unwrap_or(0)"}),
        replace(REQUEST, name="business key", arguments={"business_key": "order.note.unwrap()"}),
        replace(REQUEST, name="instrument above", above=instrument),
        replace(REQUEST, name="instrument below", below=instrument),
        replace(REQUEST, name="alias", result="Answer"),
        replace(REQUEST, name="2018", edition=2018),
        replace(REQUEST, name="2021", edition=2021),
        Shape("effect", effect="paid", ending="Ok(paid.get())"),
    ]
    for base, use in product(bases, ["reads", "moves a field", "field in a macro"]):
        yield replace(base, name=f"{base.name}, {use}", statements=USES[use])
    yield Shape("effect, mut", effect="mut paid", ending="Ok(*paid.get_mut())")
    yield Shape("effect, unused", effect="paid")
    yield Shape("retries", arguments={"retries": "2"}, statements=USES["reads"], ending=EXITS["return"])
    yield Shape("coalesce", arguments={"coalesce": ""}, statements=USES["reads"], ending=EXITS["return"])

    batch = Shape("each", "orders: Vec<Request>", "vec![Request::new(&pool)]", arguments={"each": "order in orders"})
    yield replace(batch, name="each, reads", statements="look(&orders);")
    yield replace(batch, name="each, moves", statements="consume(orders);")
    yield replace(batch, name="each, moves on a branch", statements="if !is_true() { consume(orders); }")
    yield replace(batch, name="each, mut", parameters="mut orders: Vec<Request>", statements="orders.reverse();")


def types() -> Iterator[Shape]:
    generics = {"generic": "T", "impl Trait": "impl Message + Send", "dyn Trait": "Box<dyn Message + Send>"}
    uses = {"reads": "look(&order);", "in a macro": "tracing::debug!(number = order.number());"}
    for name, use in product(generics, uses):
        yield Shape(
            f"{name}, {use}",
            f"order: {generics[name]}",
            "Box::new(Request::new(&pool))" if name == "dyn Trait" else "Request::new(&pool)",
            key=KEYS["method"],
            arguments={"allow_shared_consumer": ""},
            statements=uses[use],
            generics="<T: Message + Send>" if name == "generic" else "",
        )
    for reference in ["", "mut "]:
        yield Shape(
            f"result borrows from &{reference}order",
            f"order: &'a {reference}Order, guard: Guard",
            f'&{reference}Order::new(&pool), Guard("guard")',
            statements="look(&guard);",
            ending=f"Ok(&{reference}order.account)",
            result=f"sqlx::Result<&'a {reference}String>",
            generics="<'a>",
        )
        yield Shape(
            f"pattern behind &{reference}Order",
            f"Order {{ id, lock, .. }}: &{reference}Order",
            f"&{reference}Order::new(&pool)",
            key="*id",
            statements="look(lock); look(id);",
        )
    yield Shape("pattern of fields", "Order { id, lock, .. }: Order", key="id", statements="look(&lock);")
    yield Shape("ref pattern", "ref order: Order", statements=USES["reads"])
    for edition in [2018, 2021, 2024]:
        local = 'let _local = Guard("local");'
        yield Shape(f"{edition}, temporary", statements=local, ending="Ok(Temporary(2).0)", edition=edition)


def lints() -> Iterator[Shape]:
    cases = {
        "unused": ("extra: u32", ""),
        "unused, and shadowed": ("extra: u32", "let extra = 1; look(&extra);"),
        "unused, and shadowed in a closure": ("extra: u32", "look(&Some(1).map(|extra| extra + 1));"),
        "unused, and a field's name": ("start: u32", "look(&std::ops::Range { start: 0, end: 1 });"),
        "unused, and a label": ("extra: u32", "tracing::debug!(extra = 1);"),
        "allowed to be unused": ("#[allow(unused_variables)] extra: u32", ""),
        "expected to be unused": ("#[expect(unused_variables)] extra: u32", "let extra = 1; look(&extra);"),
        "camel case": ("extraOne: u32", "look(&extraOne);"),
        "allowed camel case": ("#[allow(non_snake_case)] extraOne: u32", "look(&extraOne);"),
        "expected camel case": ("#[expect(non_snake_case)] extraOne: u32", "look(&extraOne);"),
        "needless mut on a number": ("mut extra: u32", "look(&extra);"),
        "needless mut on strings": ("mut extra: Vec<Option<String>>", "look(&extra);"),
        "needless mut on a struct": ("mut extra: Counter", "look(&extra);"),
        "expected needless mut": ("#[expect(unused_mut)] mut extra: u32", "look(&extra);"),
        "needed mut": ("mut extra: u32", "extra += 1; look(&extra);"),
        "under cfg": ("#[cfg(any())] gone: u32, #[cfg(all())] extra: u32", "#[cfg(any())] look(&gone); look(&extra);"),
    }
    for name, (parameter, statements) in cases.items():
        passed = "Order::new(&pool), Default::default()"
        yield Shape(f"parameter {name}", f"order: Order, {parameter}", passed, statements=statements)
    yield Shape("allow on the transaction", transaction="#[allow(unused_mut)] mut tx: &mut sqlx::SqliteConnection")
    for base, key in product([REQUEST, OWNERS[4]], ["place", "copied field"]):
        name = f"{base.name}, key {key}, forbids unused"
        yield on_self(replace(base, name=name, key=KEYS[key], statements=USES["reads"], above="#[forbid(unused)]"))


def shapes() -> list[Shape]:
    groups = [keys_and_uses, other_uses, exits, neighbours, writes, pools, other_arguments, types, lints]
    return [shape for group in groups for shape in group()]
