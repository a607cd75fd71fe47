"""`decide` with a query in place of a model."""

from support import ClientCase, everywhere

from leat_events import Event

SEAT = [{"tags": ["seat:13"]}]


def booked(guest):
    return Event("booked", ["seat:13"], guest)


def book(guest):
    return lambda earlier: [] if earlier else [booked(guest)]


@everywhere
class QueryCommands(ClientCase):
    def guests(self):
        return [event.data for event in self.stream.read(SEAT).events]

    def test_the_decision_gets_the_events_that_match(self):
        self.stream.append([Event("booked", ["seat:12"], "eve")])
        self.assertEqual(self.stream.decide(SEAT, book("ann")).first, 1)
        self.assertIsNone(self.stream.decide(SEAT, book("bob")))
        self.assertEqual(self.guests(), ["ann"])

    def test_a_conflict_makes_the_command_decide_again(self):
        rival = self.new_stream()
        seen = []

        def decision(earlier):
            seen.append([event.data for event in earlier])
            if not earlier:
                rival.append([booked("ann")])
            return book("bob")(earlier)

        self.assertIsNone(self.stream.decide(SEAT, decision))
        self.assertEqual(seen, [[], ["ann"]])
        self.assertEqual(self.guests(), ["ann"])

    def test_a_retry_gets_the_first_result_and_another_command_is_refused(self):
        first = self.stream.decide(SEAT, book("ann"), command_id="c1")
        retry = self.new_stream().decide(SEAT, book("ann"), command_id="c1")
        self.assertEqual((retry.first, retry.last, retry.is_repeat), (first.first, first.last, True))
        self.assert_fails("id_in_use", self.stream.decide, SEAT, book("bob"), command_id="c1")
        self.assertEqual(self.guests(), ["ann"])

    def test_an_event_with_an_id_is_stored_once_and_not_again_after_its_erasure(self):
        def invite():
            return self.stream.decide(SEAT, lambda _: [Event("invited", ["guest:1"], "ann", id="invited:1")])

        self.assertEqual([invite().is_repeat, invite().is_repeat], [False, True])
        self.assertEqual(self.stream.erase([{"tags": ["guest:1"]}]).events, 1)
        self.assertEqual(self.assert_fails("id_in_use", invite).reason, "erased")

    def test_an_empty_list_is_no_query(self):
        self.assertRaisesRegex(TypeError, "or a query", self.stream.decide, [], book("ann"))
