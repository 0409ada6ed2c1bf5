"""A shape is one way to write a handler. This prints it as Rust, with the attribute and without."""

import re
from dataclasses import dataclass, field

# The arguments whose expressions a hand-written function would evaluate too.
EXPRESSIONS = ("key", "business_key", "version", "pool", "received")


@dataclass(frozen=True)
class Shape:
    name: str
    # The parameters beside the transaction, and what the caller passes for them.
    parameters: str = "order: Order"
    passed: str = "Order::new(&pool)"
    key: str = "order.id"
    # The attribute's other arguments. One without a value has an empty string.
    arguments: dict[str, str] = field(default_factory=dict)
    # The body runs a query, and then has these two.
    statements: str = ""
    ending: str = "Ok(1)"
    result: str = "sqlx::Result<u32>"
    generics: str = ""
    transaction: str = "tx: &mut sqlx::SqliteConnection"
    # For a method, the type that has it.
    owner: str = ""
    # The pattern of an effect's parameter.
    effect: str = ""
    # Other attributes, around `#[idempotent]`.
    above: str = ""
    below: str = ""
    edition: int = 2024

    def plain(self, number: int) -> str:
        """The hand-written function, which evaluates the attribute's expressions before the body."""
        arguments = {"key": self.key} | self.arguments
        start = "".join(f"look(&({arguments[name]}));" for name in EXPRESSIONS if name in arguments)
        if each := self.arguments.get("each"):
            start = f"for {each.replace(' in ', ' in &')} {{ {start} }}"
        parameters = [self.parameters, self.transaction]
        passed = [self.passed, "&mut *pool.acquire().await.unwrap()"]
        if self.effect:
            start += "look(&order.id);"
            parameters.append(f"{self.effect}: std::cell::Cell<u32>")
            passed.append("std::cell::Cell::new(7)")
        function = self.function(number, "", parameters, f"let _commit = Commit; {start}")
        return self.module(number, function, passed, "")

    def with_attribute(self, number: int) -> str:
        arguments = {"key": self.key, "consumer": f'"shape-{number}"'} | self.arguments
        written = ", ".join(f"{name} = {value}" if value else name for name, value in arguments.items())
        written = re.sub(r"each = ([^,]+)", r'each = "\1"', written)
        parameters = [self.parameters, self.transaction]
        if self.effect:
            effect = '#[effect(via = "PROVIDER", request = "order.id", call = "charge(key, *request)")]'
            parameters.append(f"{effect} {self.effect}: std::cell::Cell<u32>")
        passed = [self.passed]
        if "pool" not in arguments:
            passed.append('idem::Received::new("{}").on(&pool)' if "attempts" in arguments else "&pool")
        function = self.function(number, f"#[idem::idempotent({written})]", parameters, "")
        value = "value" if "each" in arguments else "value()"
        return self.module(number, function, passed, f".map(|outcome| outcome.{value}.unwrap())")

    def function(self, number: int, attribute: str, parameters: list[str], start: str) -> str:
        function = f"""
            {self.above} {attribute} {self.below}
            async fn handle_{number}{self.generics}({", ".join(parameters)}) -> {self.result} {{
                {start}
                work(tx).await?;
                {self.statements}
                {self.ending}
            }}"""
        return f"impl {self.owner} {{ {function} }}" if self.owner else function

    def module(self, number: int, function: str, passed: list[str], to_value: str) -> str:
        path = f"{self.owner}::" if self.owner else ""
        return f"""// {self.name}
            use crate::support::*;
            {function}
            pub fn call(pool: sqlx::SqlitePool) -> Call {{
                Box::pin(async move {{ format!("{{:?}}", {path}handle_{number}({", ".join(passed)}).await{to_value}) }})
            }}"""
