"""A platform in front of Leat: its addresses, and its errors as Lambda Web Functions send them."""

from unittest.mock import patch

from leat_events.http.connections import Connections, Response
from support import EVENTS, URL, LeatCase, events


class Gateways(LeatCase):
    def test_a_409_of_the_platform_is_no_conflict_of_versions(self):
        send, statuses = Connections.send, []

        async def send_through_platform(connections, message):
            return Response(statuses.pop(), "<html>", {}) if statuses else await send(connections, message)

        for module in ("leat_eventsourcing", EVENTS):
            recorder = self.new_factory(module.replace(".", "_"), PERSISTENCE_MODULE=module).application_recorder()
            with self.subTest(module=module), patch.object(Connections, "send", send_through_platform):
                statuses.extend([409, 429, 409])
                recorder.insert_events(events(1))
                statuses.extend([409, 503])
                self.assertEqual(recorder.select_events("a"), events(1))
                self.assertEqual(statuses, [])

    def test_a_final_v1_of_the_address_is_dropped(self) -> None:
        for module in ("leat_eventsourcing", EVENTS):
            with self.subTest(module=module):
                factory = self.new_factory(module.replace(".", "_"), PERSISTENCE_MODULE=module, LEAT_URL=f"{URL}/v1")
                recorder = factory.application_recorder()
                recorder.insert_events(events(1))
                self.assertEqual(recorder.select_events("a"), events(1))
