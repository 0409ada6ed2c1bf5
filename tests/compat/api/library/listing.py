"""Lists the public API of the published libraries, one fact in each line.

A line stays the same as long as programs that rely on it compile. An addition is a new line, unless it breaks them: the
members of an exhaustive type, and the items that a trait requires, also stand together in one line.
"""

from collections import deque
from collections.abc import Iterator
from typing import NamedTuple

from compiler import Json
from syntax import Printer, tagged

# Users name these only by accident, or cannot name them at all.
UNSTABLE_TRAITS = ("Freeze", "UnsafeUnpin", "StructuralPartialEq", "TrivialClone")


class Item(NamedTuple):
    crate: str
    id: int


def is_hidden(item: Json) -> bool:
    return any("doc(hidden)" in str(attribute) for attribute in item["attrs"])


class Listing:
    """The API of some crates, whose re-exports of each other are followed.

    A release promises nothing about hidden items. Today's listing has them, because a hidden item keeps a promise.
    """

    def __init__(self, crates: dict[str, Json], *, with_hidden: bool) -> None:
        self.crates = crates
        self.with_hidden = with_hidden
        # Rustdoc knows another crate's item only by its kind and the path of its definition.
        self.definitions = {
            (summary["kind"], *summary["path"]): Item(crate, int(number))
            for crate, document in crates.items()
            for number, summary in document["paths"].items()
            if summary["crate_id"] == 0 and number in document["index"]
        }
        # Every public path, with its item or with the name of another library's item.
        self.paths: list[tuple[str, Item | str]] = []
        # The path that stands for an item in signatures, and under which its members are listed.
        self.names: dict[Item, str] = {}
        self.walk(with_hidden=False)
        visible, self.paths = self.paths, []
        promised = set(self.names)
        self.walk(with_hidden=True)
        # The names of hidden items, which signatures may mention. Items that have no path at all are `_`.
        self.hidden = {name for item, name in self.names.items() if item not in promised} | {"_"}
        if not with_hidden:
            self.paths = visible

    def json(self, item: Item) -> Json:
        found: Json = self.crates[item.crate]["index"][str(item.id)]
        return found

    def resolve(self, crate: str, number: int) -> Item | str:
        document = self.crates[crate]
        summary = document["paths"].get(str(number))
        if summary is None or (summary["crate_id"] == 0 and str(number) in document["index"]):
            return Item(crate, number)
        # The modules in between are private to that library, and change with its version.
        path = summary["path"]
        return self.definitions.get((summary["kind"], *path), "::".join(path[:1] + path[1:][-1:]))

    def members(self, crate: str, numbers: list[int | None]) -> list[Json]:
        items = [self.json(Item(crate, number)) for number in numbers if number is not None]
        return [item for item in items if self.with_hidden or not is_hidden(item)]

    def children(self, module: Item, *, with_hidden: bool) -> list[tuple[str, Item | str]]:
        named: list[tuple[str, Item | str]] = []
        globbed: list[tuple[str, Item | str]] = []
        for number in self.json(module)["inner"]["module"]["items"]:
            item = self.json(Item(module.crate, number))
            kind, it = tagged(item["inner"])
            if is_hidden(item) and not with_hidden:
                continue
            if kind == "extern_crate":
                named.append((item["name"], it["name"]))
            elif kind != "use":
                named.append((item["name"], Item(module.crate, item["id"])))
            elif it["is_glob"]:
                target = self.resolve(module.crate, it["id"])
                if isinstance(target, Item):
                    globbed += self.children(target, with_hidden=with_hidden)
                else:
                    globbed.append(("*", target))
            else:
                named.append((it["name"], self.resolve(module.crate, it["id"])))
        taken = {(name, self.namespace(target)) for name, target in named}
        children = named + [(name, target) for name, target in globbed if (name, self.namespace(target)) not in taken]
        return sorted(children, key=lambda child: child[0])

    def namespace(self, target: Item | str) -> str:
        kind = tagged(self.json(target)["inner"])[0] if isinstance(target, Item) else "macro"
        return {"function": "value", "constant": "value", "static": "value", "macro": "macro"}.get(kind, "type")

    def walk(self, *, with_hidden: bool) -> None:
        """Goes breadth first, so that an item is named by its shortest path."""
        for crate, document in self.crates.items():
            modules = deque([(crate, Item(crate, document["root"]))])
            while modules:
                prefix, module = modules.popleft()
                for name, target in self.children(module, with_hidden=with_hidden):
                    path = f"{prefix}::{name}"
                    if isinstance(target, Item):
                        if is_hidden(self.json(target)) and not with_hidden:
                            continue
                        if "module" in self.json(target)["inner"]:
                            modules.append((path, target))
                        # The facade also re-exports the crates above the runtime, whose items keep their own names.
                        if crate != "idem" or target.crate in ("idem", "idem_runtime"):
                            self.names.setdefault(target, path)
                    self.paths.append((path, target))

    def is_promised(self, printed: str) -> bool:
        """Whether a trait or a type belongs in this listing."""
        name = printed.split("<")[0]
        return name != "_" and (self.with_hidden or name not in self.hidden)

    def name(self, crate: str, number: int) -> str:
        target = self.resolve(crate, number)
        if isinstance(target, str):
            return target
        if target not in self.names:
            # No program can name this item, so its name may change.
            return "_"
        return self.names[self.renamed(target) or target]

    def renamed(self, item: Item) -> Item | None:
        """The type behind an alias that is only a second name for it."""
        alias = self.json(item)["inner"].get("type_alias")
        path = alias and alias["type"].get("resolved_path")
        if not path:
            return None
        plain = Printer(str)
        target = self.resolve(item.crate, path["id"])
        is_same = plain.arguments(path["args"]) == plain.generics(alias["generics"])[0]
        return target if is_same and isinstance(target, Item) and target in self.names else None

    def canonical(self) -> dict[str, str]:
        """For each public path of a type or a function, the path that the lines use."""
        items = ((path, target) for path, target in self.paths if isinstance(target, Item))
        return {path: self.name(*item) for path, item in items if "module" not in self.json(item)["inner"]}

    def lines(self) -> set[str]:
        lines = set()
        for path, target in self.paths:
            if isinstance(target, str):
                lines.add(f"use {path} = {target}")
            elif "module" in self.json(target)["inner"]:
                lines.add(f"mod {path}")
            elif (name := self.name(*target)) != path:
                lines.add(f"use {path} = {name}")
            else:
                lines.update(self.describe(target.crate, path, self.json(target)))
        return lines

    def describe(self, crate: str, path: str, item: Json) -> Iterator[str]:
        show = Printer(lambda number: self.name(crate, number))
        kind, it = tagged(item["inner"])
        parameters, clause = show.generics(it["generics"]) if "generics" in it else ("", "")
        match kind:
            case "function":
                yield f"{'async ' * it['header']['is_async']}fn {path}{parameters}{show.call(it['sig'])}{clause}"
                if it["header"]["is_const"]:
                    yield f"const fn {path}"
            case "constant" | "assoc_const" | "static":
                yield f"{kind.removeprefix('assoc_')} {path}: {show.type(it['type'])}"
            case "type_alias" | "assoc_type":
                bounds = f": {show.bounds(it['bounds'])}" if it.get("bounds") else ""
                value = f" = {show.type(it['type'])}" if it["type"] else ""
                yield f"type {path}{parameters}{bounds}{value}{clause}"
            case "macro":
                yield f"macro {path}"
                return
            case "struct_field":
                yield f"field {path}: {show.type(it)}"
            case "struct" | "variant":
                yield f"{kind} {path}{parameters}{clause}"
                yield from self.fields(crate, path, item)
            case "enum":
                yield f"enum {path}{parameters}{clause}"
                for variant in self.members(crate, it["variants"]):
                    yield from self.describe(crate, f"{path}::{variant['name']}", variant)
                if "non_exhaustive" not in item["attrs"]:
                    names = sorted(self.json(Item(crate, number))["name"] for number in it["variants"])
                    yield f"exhaustive {path} {{ {', '.join(names)} }}"
            case "trait":
                yield from self.trait(crate, path, it, show)
            case _:
                raise ValueError(f"an item that the listing cannot print yet: {kind} {path}")
        for block in self.members(crate, it.get("impls", []) + it.get("implementations", [])):
            yield from self.implementation(crate, path, block["inner"]["impl"], show)

    def fields(self, crate: str, path: str, item: Json) -> Iterator[str]:
        kind = tagged(item["inner"])[1]["kind"]
        shape, it = tagged(kind)
        # A tuple has `None` for each private field.
        numbers = kind[shape] if shape == "tuple" else it.get("fields", [])
        fields = self.members(crate, numbers)
        for field in fields:
            yield from self.describe(crate, f"{path}::{field['name']}", field)
        if len(fields) == len(numbers) and not has_private_fields(it) and "non_exhaustive" not in item["attrs"]:
            yield f"exhaustive {path} {{ {', '.join(sorted(field['name'] for field in fields))} }}"

    def trait(self, crate: str, path: str, it: Json, show: Printer) -> Iterator[str]:
        parameters, clause = show.generics(it["generics"])
        yield f"trait {path}{parameters}{clause}"
        supertraits = sorted(map(show.bound, it["bounds"]))
        yield from (f"trait {path}: {bound}" for bound in supertraits if self.is_promised(bound))
        if it["is_dyn_compatible"]:
            yield f"dyn {path}"
        for member in self.members(crate, it["items"]):
            yield from self.describe(crate, f"{path}::{member['name']}", member)
        members = [self.json(Item(crate, number)) for number in it["items"]]
        required = [member for member in members if not has_default(member)]
        # Users cannot implement a trait that requires something private or hidden.
        if all(map(self.is_promised, supertraits)) and not any(map(is_hidden, required)):
            yield f"requires {path} {{ {', '.join(supertraits + sorted(member['name'] for member in required))} }}"

    def implementation(self, crate: str, path: str, it: Json, show: Printer) -> Iterator[str]:
        if it["blanket_impl"] or it["is_negative"]:
            return
        parameters, clause = show.generics(it["generics"])
        members = self.members(crate, it["items"])
        if it["trait"] is None:
            owner = show.type(it["for"])
            block = f" in impl{parameters} {owner}{clause}" if owner != path else ""
            for member in members:
                yield from (line + block for line in self.describe(crate, f"{path}::{member['name']}", member))
            return
        trait = show.path(it["trait"])
        if self.is_promised(trait) and self.is_promised(show.type(it["for"])) and not trait.endswith(UNSTABLE_TRAITS):
            types = [(member["name"], member["inner"].get("assoc_type")) for member in members]
            values = "".join(f"; {name} = {show.type(each['type'])}" for name, each in types if each)
            yield f"impl{parameters} {trait} for {show.type(it['for'])}{clause}{values}"


def has_private_fields(shape: Json) -> bool:
    return isinstance(shape, dict) and bool(shape.get("has_stripped_fields"))


def has_default(member: Json) -> bool:
    kind, it = tagged(member["inner"])
    return bool(it[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]])
