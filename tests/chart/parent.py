"""Renders the chart as a dependency of a parent chart, optionally with installed objects for `lookup`."""

import json
import re
import shutil
import tempfile
from pathlib import Path

import yaml
from support import CHART, NAMESPACE, decided, helm, merged

STORE = {"alias": "store"}
# The arguments of a call of `lookup`. Each is a word, or an expression in parentheses.
LOOKUP = re.compile(r'\blookup "[\w/]+" ("\w+") \S+ (\([^()]*\)|[\w$."]+)')
# A template that answers like `lookup`. An empty name lists all objects of the kind.
STAND_IN = """
{{- define "lookup" -}}
{{- $found := dict -}}
{{- range fromJsonArray OBJECTS -}}
{{- if ne .kind $.kind -}}
{{- else if eq .metadata.name $.name }}{{ $found = . -}}
{{- else if not $.name }}{{ $found = dict "items" (append ($found.items | default list) .) -}}
{{- end -}}
{{- end -}}
{{- toJson $found -}}
{{- end -}}
"""
ACCOUNT = {"kind": "ServiceAccount", "metadata": {"name": "default"}}


def copy_chart(to, installed):
    """Copies the chart. The copy also renders its notes as an object, because `helm template` omits them."""
    templates = shutil.copytree(CHART, to) / "templates"
    notes = '{{ include (print .Template.BasePath "/NOTES.txt") . | toJson }}'
    (templates / "notes.yaml").write_text("kind: Notes\nmetadata:\n  name: notes\ntext: " + notes)
    if installed is not None:
        for file in templates.glob("*.*"):
            file.write_text(LOOKUP.sub(r'fromJson (include "lookup" (dict "kind" \1 "name" \2))', file.read_text()))
        objects = json.dumps(json.dumps([ACCOUNT, *installed]))
        (templates / "_lookup.tpl").write_text(STAND_IN.replace("OBJECTS", objects))


def render(*values, dependencies=(STORE,), release="shop", installed=None, template="", flags=()):
    """Returns the objects of a parent with these values in its own values.yaml, and with one template."""
    with tempfile.TemporaryDirectory() as work:
        parent = Path(work)
        copy_chart(parent / "charts" / "revgate", installed)
        listed = [{"name": "revgate", "version": "*", **each} for each in dependencies]
        chart = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": listed}
        (parent / "Chart.yaml").write_text(json.dumps(chart))
        given = merged(*values)
        stores = {name: decided(given.get(name, {})) for name in (each.get("alias", "revgate") for each in listed)}
        (parent / "values.yaml").write_text(json.dumps(given | stores))
        (parent / "templates").mkdir()
        (parent / "templates" / "own.yaml").write_text(template)
        text = helm("template", release, parent, "--namespace", NAMESPACE, *flags)
    return [document for document in yaml.load_all(text, yaml.CSafeLoader) if document]


def notes_in(rendered):
    (text,) = [each["text"] for each in rendered if each["kind"] == "Notes"]
    return text


def of_kind(rendered, *kinds):
    return [each for each in rendered if each["kind"] in kinds]
