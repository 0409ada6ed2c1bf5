"""Prints the types and signatures of rustdoc's JSON much as Rust writes them, without the names of parameters."""

from collections.abc import Callable, Iterable

from compiler import Json


def tagged(value: Json | str) -> tuple[str, Json]:
    """Splits one of rustdoc's enums into its variant and that variant's content."""
    return (value, {}) if isinstance(value, str) else next(iter(value.items()))


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return f"<{text}>" if text else ""


class Printer:
    """`name` gives the path under which the item with an id is printed."""

    def __init__(self, name: Callable[[int], str]) -> None:
        self.name = name

    def type(self, value: Json) -> str:
        kind, it = tagged(value)
        match kind:
            case "generic" | "primitive":
                return str(it)
            case "resolved_path":
                return self.path(it)
            case "tuple":
                return f"({', '.join(map(self.type, value[kind]))})"
            case "slice":
                return f"[{self.type(it)}]"
            case "array":
                return f"[{self.type(it['type'])}; {it['len']}]"
            case "borrowed_ref":
                lifetime = f"{it['lifetime']} " if it["lifetime"] else ""
                return f"&{lifetime}{'mut ' * it['is_mutable']}{self.type(it['type'])}"
            case "raw_pointer":
                return f"*{'mut' if it['is_mutable'] else 'const'} {self.type(it['type'])}"
            case "impl_trait":
                return f"impl {self.bounds(value[kind])}"
            case "dyn_trait":
                traits = [self.binder(each) + self.path(each["trait"]) for each in it["traits"]]
                return f"dyn {' + '.join(traits + [it['lifetime']] * bool(it['lifetime']))}"
            case "function_pointer":
                return f"{self.binder(it)}fn{self.call(it['sig'])}"
            case "qualified_path":
                trait = f" as {self.path(it['trait'])}" if it["trait"] and it["trait"]["path"] else ""
                return f"<{self.type(it['self_type'])}{trait}>::{it['name']}{self.arguments(it['args'])}"
        raise ValueError(f"a type that the listing cannot print yet: {value}")

    def path(self, path: Json) -> str:
        return self.name(path["id"]) + self.arguments(path["args"])

    def arguments(self, arguments: Json | None) -> str:
        if arguments is None:
            return ""
        kind, it = tagged(arguments)
        if kind == "parenthesized":
            return f"({', '.join(map(self.type, it['inputs']))}){self.output(it)}"
        return angled([*map(self.term, it["args"]), *map(self.constraint, it["constraints"])])

    def term(self, term: Json) -> str:
        kind, it = tagged(term)
        if kind == "type":
            return self.type(it)
        return str(it if kind == "lifetime" else it["expr"])

    def constraint(self, constraint: Json) -> str:
        binding = constraint["binding"]
        if "equality" in binding:
            return f"{constraint['name']} = {self.term(binding['equality'])}"
        return f"{constraint['name']}: {self.bounds(binding['constraint'])}"

    def bounds(self, bounds: list[Json]) -> str:
        return " + ".join(sorted(map(self.bound, bounds)))

    def bound(self, bound: Json) -> str:
        kind, it = tagged(bound)
        if kind == "trait_bound":
            return self.binder(it) + ("?" if it["modifier"] == "maybe" else "") + self.path(it["trait"])
        if kind == "use":
            return f"use<{', '.join(str(tagged(each)[1]) for each in bound[kind])}>"
        return str(it)

    def binder(self, owner: Json) -> str:
        names = angled(parameter["name"] for parameter in owner["generic_params"])
        return f"for{names} " if names else ""

    def generics(self, generics: Json) -> tuple[str, str]:
        """The parameters and the where clause. All bounds go into the clause, so that moving one changes nothing."""
        names: list[str] = []
        bounds: list[str] = []
        for parameter in generics["params"]:
            name = parameter["name"]
            kind, it = tagged(parameter["kind"])
            if kind == "lifetime":
                names.append(name)
                bounds += [f"{name}: {other}" for other in it["outlives"]]
            elif kind == "const":
                names.append(f"const {name}: {self.type(it['type'])}")
            elif not it["is_synthetic"]:
                names.append(f"{name} = {self.type(it['default'])}" if it["default"] else name)
                bounds += [f"{name}: {self.bound(bound)}" for bound in it["bounds"]]
        for kind, it in map(tagged, generics["where_predicates"]):
            if kind == "bound_predicate":
                bounds += [f"{self.binder(it)}{self.type(it['type'])}: {self.bound(bound)}" for bound in it["bounds"]]
            elif kind == "lifetime_predicate":
                bounds += [f"{it['lifetime']}: {other}" for other in it["outlives"]]
            else:
                bounds.append(f"{self.type(it['lhs'])} = {self.term(it['rhs'])}")
        return angled(names), f" where {', '.join(sorted(bounds))}" if bounds else ""

    def call(self, signature: Json) -> str:
        inputs = (("self: " if name == "self" else "") + self.type(value) for name, value in signature["inputs"])
        return f"({', '.join(inputs)}){self.output(signature)}"

    def output(self, signature: Json) -> str:
        return f" -> {self.type(signature['output'])}" if signature["output"] else ""
