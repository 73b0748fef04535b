"""`SegmentedDict` against a plain dict, with segments of four keys."""

import copy
from collections.abc import Iterator
from unittest.mock import patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mosaik.state_machine.values import segmented_dict
from mosaik.state_machine.values.segmented_dict import SegmentedDict
from mosaik.testing.checks.digest import digest_with_opaque

OPERATIONS = st.sampled_from([*["put"] * 8, *["remove"] * 4, "view", "view", "append", "clear"])
small_segments = patch.object(segmented_dict, "_SEGMENT_KEYS", 4)


@pytest.mark.slow
@small_segments
@settings(deadline=None)
@given(st.lists(st.tuples(OPERATIONS, st.integers(0, 15)), min_size=40, max_size=120))
def test_segmented_dict_and_its_views_match_a_plain_dict(steps: list[tuple[str, int]]) -> None:
    items, model = SegmentedDict[int, int](), dict[int, int]()
    views: list[tuple[Iterator[tuple[int, int]], list[tuple[int, int]]]] = []
    for value, (operation, key) in enumerate(steps):
        if operation == "put":
            assert items.put(key, value) == model.get(key)
            model[key] = value
        elif operation == "remove":
            assert items.pop(key, None) == model.pop(key, None)
        elif operation == "view":
            views.append((items.frozen_items(), list(model.items())))
        elif operation == "append":
            pairs = [(new, value) for new in range(key) if new not in model]
            items.append_new(pairs)
            model.update(pairs)
        else:
            items.clear()
            model.clear()
        assert (len(items), list(items.items())) == (len(model), list(model.items()))
        assert max(map(len, items._segments.values())) <= 4
    for view, expected in views:
        assert list(view) == expected


@small_segments
def test_segments_do_not_accumulate_when_keys_are_removed_later() -> None:
    items = SegmentedDict[int, int]()
    for key in range(400):
        items[key] = key
        items.pop(key - 8, None)
    assert (len(items), len(items._segments)) == (8, 2)


@small_segments
def test_equal_items_in_different_segments_have_equal_digests() -> None:
    thinned = SegmentedDict[int, int]()
    thinned.update({key: key for key in range(9)})
    del thinned[1]
    packed = copy.deepcopy(thinned)
    assert packed._segments != thinned._segments
    assert digest_with_opaque(packed) == digest_with_opaque(thinned)
    packed[2] = -1
    assert digest_with_opaque(packed) != digest_with_opaque(thinned)
