"""Only a version lets a state leave its process."""

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

from support import ClientCase, InMemory, everywhere, methods, recorded_requests, recorded_warnings

from leat_events import Event, Model, capacity

A = [{"tags": ["a"]}]
EVENT = Event("added", ["a"], 100)


def count(name: str = "count", **options: Any) -> Model[int]:
    return Model(name, A, 0, lambda total, _: total + 1, **options)


@everywhere
class Versions(ClientCase):
    def balances(self, *releases: tuple[int, dict[str, Any]]) -> list[int]:
        """Each release has a process of its own, and a fee that the hash of the code cannot see."""
        self.stream.append([EVENT] * 20)
        file = Path(self.enterContext(TemporaryDirectory()), "fee")
        balances = []
        for fee, options in releases:
            file.write_text(str(fee))
            model = Model("balance", A, 0, lambda total, event: total + event.data - int(file.read_text()), **options)
            balances.append(self.new_stream().state(model))
        return balances

    def test_a_corrected_release_gets_the_state_of_its_own_code(self) -> None:
        self.assertEqual(self.balances((0, {}), (1, {})), [2_000, 1_980])

    def test_releases_share_a_state_exactly_if_they_have_the_same_version(self) -> None:
        releases = [(0, {"version": 0}), (1, {"version": "0"}), (1, {"version": 1})]
        self.assertEqual(self.balances(*releases), [2_000, 2_000, 1_980])

    def test_a_command_without_a_version_neither_loads_nor_saves_its_state(self) -> None:
        self.stream.append([EVENT] * 20)
        with recorded_requests() as requests:
            self.stream.decide(count(), lambda _: [EVENT], command_id="c")
        self.assertEqual(methods(requests), ["POST", "POST"])
        self.assertEqual([read["state"] for read in requests[0].body["reads"]], [None, None])

    def test_a_version_must_be_an_int_or_a_text(self) -> None:
        for version in ["", True, 1.5, [1]]:
            self.assertRaisesRegex(TypeError, "version of the model 'count' must be", count, version=version)


class LongFolds(InMemory, ClientCase):
    def setUp(self) -> None:
        super().setUp()
        self.enterContext(patch("leat_events.models.states.UNSAVED_EVENTS_WARNING", 30))
        self.warnings = self.enterContext(recorded_warnings())

    def test_each_model_warns_once_when_its_calls_have_folded_many_events(self) -> None:
        watch = self.stream.watch(count("watched"), interval=0.001)
        for expected in [0, 0, 2, 2]:
            self.stream.append([EVENT] * 10)
            self.assertEqual(self.stream.state(count()), next(watch))
            self.assertEqual(len(self.warnings), expected)
        self.assertRegex(self.warnings[0], "'count' has folded 30 events.*give it a version")

    def test_a_state_that_is_saved_or_of_the_past_causes_no_warning(self) -> None:
        self.stream.append([EVENT] * 40)
        self.stream.state(count(version=1))
        self.stream.state(capacity(A[0], 50))
        self.stream.state(count(), as_of=35)
        self.new_stream(code_version="1").state(count())
        self.assertEqual(self.warnings, [])
