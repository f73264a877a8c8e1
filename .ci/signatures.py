"""Fails if a public item of a release is missing or has other types, which cargo-semver-checks does not compare.

usage: signatures.py RELEASE CURRENT     Each is a directory with rustdoc's JSON for every library of the workspace.

A type is identified by its public path in the release, so it may move or be renamed while that path works.
"""

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Json = Any
# The kind of an item and the path of its definition, such as ("struct", "store::batch::Batch").
Definition = tuple[str, str]
PRIVATE = "private "


class Crate:
    """One library, as rustdoc describes it."""

    def __init__(self, file: Path) -> None:
        document = json.loads(file.read_text(encoding="utf-8"))
        self.items: dict[int, Json] = {int(key): item for key, item in document["index"].items()}
        self.definitions: dict[int, Definition] = {
            int(key): (entry["kind"], "::".join(entry["path"])) for key, entry in document["paths"].items()
        }
        self.root: Json = self.items[document["root"]]


class Api:
    """The public items of a workspace, by every path that reaches them."""

    def __init__(self, directory: Path) -> None:
        crates = [Crate(file) for file in sorted(directory.glob("*.json"))]
        self.defined = {
            definition: (crate, crate.items[key])
            for crate in crates
            for key, definition in crate.definitions.items()
            if key in crate.items
        }
        self.exports = [export for crate in crates for export in self.walk(crate, crate.root, crate.root["name"])]

    def walk(self, crate: Crate, module: Json, path: str) -> Iterator[tuple[str, Crate, Json]]:
        for item in (crate.items[key] for key in module["inner"]["module"]["items"]):
            if item["visibility"] != "public":
                continue
            owner, name, use = crate, item["name"], item["inner"].get("use")
            if use and use["id"] in crate.items:
                name, item = use["name"], crate.items[use["id"]]
            elif use:
                name = use["name"]
                owner, item = self.defined.get(crate.definitions[use["id"]], (crate, item))
            is_module = "module" in item["inner"]
            if use and use["is_glob"] and is_module:
                yield from self.walk(owner, item, path)
            elif is_module:
                yield from self.walk(owner, item, f"{path}::{name}")
            else:
                yield f"{path}::{name}", owner, item

    def signatures(self, released: set[str]) -> set[tuple[str, str]]:
        """Returns each public item and member with its types, which are named by their paths in `released`."""
        names: dict[Definition, str] = {}
        for path, crate, item in sorted(self.exports, key=lambda export: export[0]):
            if path in released and item["id"] in crate.definitions:
                names.setdefault(crate.definitions[item["id"]], path)
        names |= {definition: PRIVATE + definition[1] for definition in self.defined if definition not in names}
        described = (
            (member, json.dumps(with_names(types, crate, names), sort_keys=True))
            for path, crate, item in self.exports
            for member, types in members(crate, item, path)
        )
        # No other crate can use a trait implementation that involves a private trait or type.
        return {(member, types) for member, types in described if not (": " in member and PRIVATE in types)}


def members(crate: Crate, item: Json, path: str) -> Iterator[tuple[str, Json]]:
    """Yields the types of an item, and those of its fields, variants, methods and trait implementations."""
    [(kind, inner)] = item["inner"].items()
    if kind == "function":
        signature = inner["sig"]
        yield path, [[type_ for _, type_ in signature["inputs"]], signature["output"], inner["generics"], inner["header"]]
    elif kind == "struct_field":
        yield path, inner
    elif isinstance(inner, dict):
        yield path, [kind, inner.get("type"), inner.get("bounds")]
    if kind not in ("struct", "enum", "variant", "trait"):
        return
    children = inner.get("variants", []) + inner.get("items", [])
    if isinstance(inner.get("kind"), dict):
        [fields] = inner["kind"].values()
        children += fields["fields"] if isinstance(fields, dict) else fields
    for block in (crate.items[key]["inner"]["impl"] for key in inner.get("impls", [])):
        if not block["trait"]:
            children += block["items"]
        elif not block["blanket_impl"] and not block["is_synthetic"]:
            trait = block["trait"]["path"].split("::")[-1]
            # The compiler adds this marker to a derived PartialEq.
            if trait != "StructuralPartialEq":
                yield f"{path}: {trait}", [block["trait"], block["for"]]
    for child in (crate.items[key] for key in children if key is not None):
        if child["visibility"] in ("public", "default"):
            yield from members(crate, child, f"{path}::{child['name']}")


def with_names(types: Json, crate: Crate, names: dict[Definition, str]) -> Json:
    """Replaces rustdoc's ids, which differ between runs, with names."""
    if isinstance(types, list):
        return [with_names(part, crate, names) for part in types]
    if not isinstance(types, dict):
        return types
    if "id" in types:
        definition = crate.definitions.get(types["id"], ("", types["path"]))
        return [names.get(definition, definition[1]), with_names(types["args"], crate, names)]
    return {key: with_names(part, crate, names) for key, part in types.items()}


def main() -> int:
    release, current = (Api(Path(directory)) for directory in sys.argv[1:])
    paths = {path for path, _, _ in release.exports}
    expected, found = release.signatures(paths), current.signatures(paths)
    present = {path for path, _ in found}
    for path, _ in sorted(expected - found):
        print(f"{path}: {'its types have changed' if path in present else 'missing'}")
    print(f"{len(expected & found)} of {len(expected)} released signatures are unchanged")
    return 0 if expected and expected <= found else 1


if __name__ == "__main__":
    sys.exit(main())
