"""/openapi.json against the schema of OpenAPI 3.1."""

import functools
import operator
from urllib.parse import unquote

import pytest
from kit.client import fetch_json
from openapi_spec_validator import OpenAPIV31SpecValidator


@pytest.fixture
def document(member):
    return fetch_json(f"{member.url}/openapi.json")


def references(node):
    if isinstance(node, dict):
        if isinstance(node.get("$ref"), str):
            yield node["$ref"]
        node = list(node.values())
    if isinstance(node, list):
        for child in node:
            yield from references(child)


def resolves(document, reference):
    start, *steps = (unquote(step).replace("~1", "/").replace("~0", "~") for step in reference.split("/"))
    try:
        return start == "#" and isinstance(functools.reduce(operator.getitem, steps, document), dict)
    except (KeyError, TypeError):
        return False


def problems(document):
    # The validator would fetch a reference to another document, so it runs only if all references are local.
    dangling = [reference for reference in references(document) if not resolves(document, reference)]
    return dangling or [error.message[:200] for error in OpenAPIV31SpecValidator(document).iter_errors()]


def test_the_document_is_valid(document):
    assert document["openapi"].startswith("3.1.")
    assert "#/components/parameters/GrpcTimeout" in references(document)
    assert problems(document) == []


@pytest.mark.parametrize(
    "damage",
    [
        {"components": {"schemas": {"": {}}}},
        {"components": {"schemas": {"Key": {"$ref": "#/components/schemas/Missing"}}}},
        {"components": {"schemas": {"Key": {"type": "text"}}}},
        {"paths": {"/kv/{key}": {"get": {"responses": {"200": {"description": "The key has no parameter."}}}}}},
        {"info": {"title": "The version is missing."}},
    ],
)
def test_the_check_finds_a_damage(damage):
    sound = {"openapi": "3.1.0", "info": {"title": "Sample", "version": "1"}, "paths": {}}
    assert problems(sound) == []
    assert problems(sound | damage)
