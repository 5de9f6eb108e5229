"""Prints rustdoc's types, bounds and generics as Rust."""

from dataclasses import dataclass, replace

from rustdoc import Crates, Json, Ref, variant

# Rustdoc names the module that defines an item, which is often private. By default, an item of the standard library is
# taken to be public in its top-level module, and any other at the root of its crate. These are the exceptions.
PUBLIC_MODULES = {
    "core::sync::atomic": "std::sync::atomic",
    "std::sync::mpsc": "std::sync::mpsc",
    "std::os::fd": "std::os::fd",
    "tokio::sync::watch": "tokio::sync::watch",
    "tokio::sync::oneshot": "tokio::sync::oneshot",
    "tokio::sync::mpsc": "tokio::sync::mpsc",
    "tokio::runtime": "tokio::runtime",
    "tokio::net": "tokio::net",
    "raft_proto": "raft::eraftpb",
    "netlink_packet_route::link": "rtnetlink::packet_route::link",
    "netlink_packet_route::address": "rtnetlink::packet_route::address",
    "clap_builder": "clap",
    "serde_core": "serde",
    "rustls_pki_types": "rustls::pki_types",
    "tokio::sync": "tokio::sync",
    "futures_core::stream": "futures::stream",
    "bollard::errors": "bollard::errors",
    "http": "tonic::codegen::http",
    "http_body": "tonic::codegen",
    "tower_service": "tonic::codegen",
    "prost::encoding": "prost::encoding",
    "rustix::backend::fs": "rustix::fs",
    "rustix::fs": "rustix::fs",
    "tonic::body": "tonic::body",
    "tonic::client": "tonic::client",
    "tonic::codec::compression": "tonic::codec",
    "tonic::codegen": "tonic::codegen",
    "tonic::service::interceptor": "tonic::service::interceptor",
    "tonic::service": "tonic::service",
    "tonic::transport": "tonic::transport",
}


class Unnameable(Exception):
    """The type is public, but no public path leads to it."""


@dataclass(frozen=True)
class Syntax:
    crates: Crates
    crate: str
    self_type: str = "Self"
    #: Stands in for elided lifetimes.
    elided: str = ""
    #: The `where` clauses in scope.
    predicates: tuple[Json, ...] = ()

    def name(self, number: int) -> str:
        ref = Ref(self.crate, number)
        own, summary = self.crates.definition(ref), self.crates.summary(ref)
        if own and own in self.crates.paths:
            home = own.crate + "::"
            return min(self.crates.paths[own], key=lambda path: (not path.startswith(home), len(path), path))
        if not summary or summary["path"][0] in self.crates.files:
            raise Unnameable
        parts: list[str] = summary["path"]
        if parts[0] == "serde_core" and parts[-1] == "DeserializeOwned":
            # Unlike serde's other traits, this one is not exported from the root of the crate.
            return "serde::de::DeserializeOwned"
        for private, public in PUBLIC_MODULES.items():
            if "::".join(parts).startswith(private + "::"):
                return f"{public}::{parts[-1]}"
        module = f"std::{parts[1]}" if parts[0] in ("core", "alloc", "std") else parts[0]
        return f"{module}::{parts[-1]}"

    def path(self, path: Json) -> str:
        return self.name(path["id"]) + self.arguments(path["args"])

    def lifetime(self, name: str | None) -> str:
        return self.elided or name or "" if name in (None, "'_") else name or ""

    def arguments(self, arguments: Json) -> str:
        kind, content = variant(arguments or "none")
        if kind == "parenthesized":
            inner = replace(self, elided="")
            output = f" -> {inner.type(content['output'])}" if content["output"] else ""
            return f"({', '.join(map(inner.type, content['inputs']))}){output}"
        if kind != "angle_bracketed":
            return ""
        parts = [self.argument(argument) for argument in content["args"]]
        for constraint in content["constraints"]:
            kind, binding = variant(constraint["binding"])
            value = f" = {self.argument(binding)}" if kind == "equality" else f": {self.bounds(binding)}"
            parts.append(constraint["name"] + value)
        return f"<{', '.join(parts)}>" if parts else ""

    def argument(self, argument: Json) -> str:
        kind, content = variant(argument)
        if kind == "lifetime":
            return self.lifetime(content)
        return self.type(content) if kind == "type" else str(content["expr"])

    def binder(self, parameters: Json) -> str:
        return f"for<{', '.join(parameter['name'] for parameter in parameters)}> " if parameters else ""

    def bounds(self, bounds: Json) -> str:
        parts = []
        for kind, bound in map(variant, bounds):
            if kind == "outlives":
                parts.append(self.lifetime(bound))
            elif kind == "trait_bound":
                maybe = "?" if bound["modifier"] == "maybe" else ""
                parts.append(self.binder(bound["generic_params"]) + maybe + self.path(bound["trait"]))
        return " + ".join(parts)

    def type(self, value: Json) -> str:
        kind, it = variant(value)
        match kind:
            case "resolved_path":
                return self.path(it)
            case "generic":
                return self.self_type if it == "Self" else str(it)
            case "primitive":
                return "!" if it == "never" else str(it)
            case "tuple":
                return f"({', '.join(map(self.type, it))}{',' * (len(it) == 1)})"
            case "slice":
                return f"[{self.type(it)}]"
            case "array":
                return f"[{self.type(it['type'])}; {it['len']}]"
            case "borrowed_ref":
                target = self.type(it["type"])
                target = f"({target})" if variant(it["type"])[0] in ("dyn_trait", "impl_trait") else target
                return f"&{(self.lifetime(it['lifetime']) + ' ').lstrip()}{'mut ' * it['is_mutable']}{target}"
            case "raw_pointer":
                return f"*{'mut' if it['is_mutable'] else 'const'} {self.type(it['type'])}"
            case "impl_trait":
                return f"impl {self.bounds(it)}"
            case "dyn_trait":
                traits = [self.binder(one["generic_params"]) + self.path(one["trait"]) for one in it["traits"]]
                return "dyn " + " + ".join(traits + [self.lifetime(it["lifetime"])] * bool(it["lifetime"]))
            case "function_pointer":
                inputs = [given for _, given in it["sig"]["inputs"]]
                return "fn" + self.arguments({"parenthesized": {"inputs": inputs, "output": it["sig"]["output"]}})
            case "qualified_path":
                # Rustdoc leaves out the trait's name and arguments where the source does.
                if not it["trait"]["path"] and it["self_type"].get("generic", "Self") != "Self":
                    return f"{self.qualified(it['self_type'], it['trait']['id'])}::{it['name']}"
                return f"<{self.type(it['self_type'])} as {self.path(it['trait'])}>::{it['name']}"
        raise ValueError(f"rustdoc's type {kind} is not supported")

    def qualified(self, parameter: Json, trait: int) -> str:
        """Names the trait of an associated type if a `where` clause has it, because two traits may use one name."""
        clauses = (clause for _, clause in map(variant, self.predicates) if clause.get("type") == parameter)
        for _, bound in (variant(bound) for clause in clauses for bound in clause["bounds"]):
            if isinstance(bound, dict) and bound["trait"]["id"] == trait:
                return f"<{self.type(parameter)} as {self.path(bound['trait'])}>"
        return self.type(parameter)

    def generics(self, *scopes: Json) -> "Generics":
        """Merges the generics of an item with those of the `impl` or trait around it."""
        merged = Generics([], [], [])
        for scope in scopes:
            within = replace(self, predicates=tuple(scope["where_predicates"]))
            for parameter in scope["params"]:
                name, (kind, content) = parameter["name"], variant(parameter["kind"])
                if kind == "lifetime":
                    merged.lifetimes.append(name)
                    merged.clauses.extend(f"{name}: {other}" for other in content["outlives"])
                elif kind == "const":
                    merged.types.append(f"const {name}: {self.type(content['type'])}")
                elif not content["is_synthetic"]:
                    merged.types.append(f"{name}: {self.bounds(content['bounds'])}".rstrip(": "))
            for kind, clause in map(variant, scope["where_predicates"]):
                if kind == "bound_predicate":
                    bounded = self.binder(clause["generic_params"]) + within.type(clause["type"])
                    merged.clauses.append(f"{bounded}: {self.bounds(clause['bounds'])}")
                else:
                    merged.clauses.append(f"{clause['lifetime']}: {' + '.join(clause['outlives'])}")
        return merged


def angled(parts: list[str]) -> str:
    return f"<{', '.join(parts)}>" if parts else ""


@dataclass
class Generics:
    lifetimes: list[str]
    types: list[str]
    clauses: list[str]

    def declaration(self) -> str:
        return angled(self.lifetimes + self.types)

    def type_names(self) -> list[str]:
        return [declared.removeprefix("const ").split(":")[0] for declared in self.types]

    def arguments(self) -> str:
        return angled(self.lifetimes + self.type_names())

    def where(self) -> str:
        return f" where {', '.join(self.clauses)}" if self.clauses else ""
