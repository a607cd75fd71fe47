"""Requests the next page of a long read while the present one is parsed and handled."""

from dataclasses import replace

from ..common.runtime import Background
from .api import Api, Json, Request, parse_object, route_of
from .connections import Response

# In the text of a page, its small fields begin here.
END_OF_EVENTS = '],"head":'
# Time in which a request leaves the process, before parsing takes the interpreter.
DEPARTURE_SECONDS = 0.002


class ReadAhead:
    """Sends the requests of one read.

    An early request is the first attempt of the very same request, if the reader comes to make that. So its answer
    passes the same checks, its failure is met at its own page, and only then is it repeated.
    """

    def __init__(self, api: Api, limit: int) -> None:
        """`limit` is that of the pages after the first."""
        self._api = api
        self._limit = limit
        self._early: Background[Response] | None = None
        self._route_of_early = ""

    def __del__(self) -> None:
        """Nothing else tells that a loop over the batches was left."""
        self.cancel()

    async def send(self, request: Request) -> Response:
        response = None
        try:
            if self._early and self._route_of_early == route_of(request):
                await self._early.wait(None)
                response = self._early.result()
        finally:
            self.cancel()
        self._api.check_open(None)
        response = response or await self._api.transmit(request)
        cursor = cursor_of_more(response.text) if response.status == 200 else None
        if cursor:
            self._api.check_open(None)
            following = replace(request, query={**request.query, **cursor, "limit": self._limit, "wait": None})
            self._route_of_early = route_of(following)
            self._early = self._api.start(following)
            await self._early.wait(DEPARTURE_SECONDS)
        return response

    def cancel(self) -> None:
        early, self._early = self._early, None
        if early:
            early.cancel()


def cursor_of_more(text: str) -> Json | None:
    """The cursor of a page that says that more follow. It parses only the end of the text."""
    index = text.rfind(END_OF_EVENTS)
    end = parse_object('{"events":[' + text[index:]) if index >= 0 else None
    return {"after": end["head"], "history": end.get("history")} if end and end.get("has_more") else None
