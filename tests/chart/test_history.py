"""Tests the values that decide on the history: `config.compactBeforeFull` and `restore.bumpRevision`."""

import pytest
from support import FULLNAME, chart_without_lookup, error_of, notes, objects, pods, settings

SETTING = "compact-before-full"


def config(**values):
    return {"config": values}


def test_leaves_the_choice_to_the_store_unless_the_values_make_one() -> None:
    for values in {}, config(compactBeforeFull=None), config(compactBeforeFull=False):
        assert SETTING not in settings(objects(values))
    assert settings(objects(config(compactBeforeFull=True)))[SETTING] is True
    for choice in True, False:
        assert settings(objects(config(compactBeforeFull=False, settings={SETTING: choice})))[SETTING] is choice
    assert "has a separate value" in error_of(config(compactBeforeFull=True, settings={SETTING: False}))


def test_the_notes_mention_the_history_only_for_a_value_without_effect() -> None:
    assert f"config.settings.{SETTING}" in notes(config(compactBeforeFull=False))
    for values in {}, config(compactBeforeFull=True), config(compactBeforeFull=False, settings={SETTING: False}):
        assert "history" not in notes(values)


@pytest.mark.parametrize(
    "values, flags",
    [
        ({}, []),
        ({"bumpRevision": 1_000_000_000}, []),
        ({"bumpRevision": 0}, ["--keep-revision"]),
        ({"bumpRevision": 5_000_000_000}, ["--bump-revision=5000000000", "--mark-compacted"]),
    ],
)
def test_revgate_chooses_the_jump_of_a_restore_unless_the_values_do(tmp_path, values, flags) -> None:
    rendered = objects({"restore": {"file": "a.db", **values}}, chart=chart_without_lookup(tmp_path))
    (restorer,) = dict(pods(rendered))[f"{FULLNAME}-restore"]["initContainers"]
    assert restorer["args"][:-3] == ["snapshot", "restore", "/backup/a.db", *flags]
