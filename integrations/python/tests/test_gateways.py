"""The errors of a platform in front of Leat, as Lambda Web Functions send them."""

from itertools import chain, repeat
from unittest.mock import patch

from support import ClientCase, attempts, on_both_clients, positions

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
