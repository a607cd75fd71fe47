"""A platform in front of Leat: its addresses, and its errors as Lambda Web Functions send them."""

from itertools import chain, repeat
from unittest.mock import patch

import httpx2
from support import URL, ClientCase, attempts, on_both_clients, positions

from leat_events import Event, UnknownOutcomeError
from leat_events.http.connections import Connections, Response


def page(status, cause=None):
    html = f"<!DOCTYPE html>\n<html><head><title>HTTP Error {status}</title></head></html>"
    return Response(status, html, {"lambda-web-error-type": cause} if cause else {})


def platform(responses):
    """Gives each request the next of these responses, while there is one. Leat executes those not refused."""
    send, left = Connections.send, iter(responses)

    async def send_through_platform(connections, message):
        response = next(left, None)
        if response and 400 <= response.status < 499:
            return response
        original = await send(connections, message)
        return response or original

    return patch.object(Connections, "send", send_through_platform)


@on_both_clients
class Gateways(ClientCase):
    def test_an_append_and_a_read_outlast_each_error_of_the_platform_and_a_cut_response(self):
        responses = [*map(page, (409, 429, 502, 503, 504)), Response(200, "", {}), Response(200, '{"events":[', {})]
        with attempts(len(responses) + 1):
            with platform(responses):
                self.stream.append([Event("t")])
            with platform(responses):
                self.assertEqual(positions(self.stream.read()), [0])

    def test_an_append_has_failed_after_409_and_429_and_is_indefinite_after_499_or_a_5xx(self):
        for status in (409, 429):
            with attempts(2), platform(repeat(page(status))):
                self.assertEqual(self.assert_fails("gateway", self.stream.append, [Event("t")]).status, status)
        for status in (499, 502, 503, 504, 524):
            with attempts(2), platform(chain([page(status)], repeat(page(409)))):
                self.assertRaises(UnknownOutcomeError, self.stream.append, [Event("t")])

    def test_the_statuses_of_other_gateways_are_retried_but_501_is_not(self):
        statuses = [499, 507, 520, 521, 522, 524, 530, 599]
        with attempts(len(statuses) + 1), platform(map(page, statuses)):
            self.stream.append([Event("t")])
        self.assertEqual(positions(self.stream.read()), [0])
        with platform([page(501)]):
            self.assert_fails("gateway", self.stream.read)

    def test_a_conflict_of_leat_is_not_retried(self):
        with platform([Response(409, '{"code":"other_history"}', {})]):
            self.assert_fails("other_history", self.stream.read)

    def test_an_error_names_the_cause_of_a_page_without_its_markup(self):
        for response, code, cause in [
            (page(409, "Platform.RevisionNotActive"), "gateway", "Platform.RevisionNotActive"),
            (page(503), "gateway", "HTTP Error 503"),
            (page(200), "no_answer", "not from Leat"),
        ]:
            with attempts(1), platform([response]):
                self.assertRegex(str(self.assert_fails(code, self.stream.read)), f"^[^<]*{cause}[^<]*$")


class Gateway(httpx2.HTTPTransport):
    """Passes the requests below its root on to Leat, and refuses all others."""

    def __init__(self, root: str) -> None:
        super().__init__()
        self._root = root

    def handle_request(self, request: httpx2.Request) -> httpx2.Response:
        route = str(request.url).removeprefix(self._root)
        if not route.startswith(("/v1/streams/", "/v1/links")):
            return httpx2.Response(404, text=str(request.url))
        request.url = httpx2.URL(URL + route)
        return super().handle_request(request)


class Addresses(ClientCase):
    def test_a_client_drops_one_final_v1_and_its_links_and_other_streams_drop_no_second_one(self) -> None:
        self.stream.append([Event("t")])
        for address, root in {
            "https://gateway.invalid/v1": "https://gateway.invalid",
            "https://gateway.invalid/v1/v1": "https://gateway.invalid/v1",
            "https://gateway.invalid/v1/v1//": "https://gateway.invalid/v1",
            "https://gateway.invalid/v1/leat": "https://gateway.invalid/v1/leat",
            "https://gateway.invalid/apiv1": "https://gateway.invalid/apiv1",
            "http://v1": "http://v1",
        }.items():
            with self.subTest(address), httpx2.Client(transport=Gateway(root), trust_env=False) as http:
                client = self.new_stream(address, http=http)
                derived = client.for_stream("shop")
                link = derived.link([{"types": ["t"]}])
                self.assertEqual(link.url, address.rstrip("/"))
                for reader in (client, derived, self.new_stream(link.url, http=http)):
                    self.assertEqual(positions(reader.read()), [0])
                self.assertEqual(len(http.get(link.events_url).json()["events"]), 1)

    def test_the_connections_of_the_client_itself_drop_a_final_v1(self) -> None:
        self.new_stream(f"{URL}/v1").append([Event("t")])
        self.assertEqual(positions(self.stream.read()), [0])
