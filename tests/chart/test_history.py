"""Tests the value `config.compactBeforeFull`."""

from support import notes, objects, settings

ENABLED = {"config": {"compactBeforeFull": True}}


def test_sets_the_flag_only_if_enabled_because_older_images_lack_it() -> None:
    assert settings(objects(ENABLED))["compact-before-full"] is True
    for values in {}, {"config": {"compactBeforeFull": None}}:
        assert "compact-before-full" not in settings(objects(values))


def test_the_notes_warn_if_nothing_limits_the_history() -> None:
    assert "--compact-before-full" in notes({}) and "--auto-compaction-retention" in notes({})
    for config in (
        ENABLED["config"],
        {"autoCompaction": {"retention": "1h"}},
        {"settings": {"compact-before-full": True}},
        {"extraArgs": ["--compact-before-full"]},
    ):
        assert "history" not in notes({"config": config})
