"""The web site: its routes, the guard of all of them, and the answers to errors."""

import logging
from os import PathLike
from pathlib import Path

from fastapi import Depends, FastAPI, Request, Response
from fastapi.exceptions import RequestValidationError
from fastapi.responses import FileResponse
from fastapi.staticfiles import StaticFiles
from leat_events import AsyncEventStream, LeatError, UnknownOutcomeError
from starlette.exceptions import HTTPException

import staff
import visitors
from commands import RefusalError
from dependencies import Settings
from forms import describe
from rendering import page

logger = logging.getLogger(__name__)


def create_app(shop: AsyncEventStream, settings: Settings, staff_shop: AsyncEventStream | None = None) -> FastAPI:
    """With `staff_shop`, the pages of the staff have a client of their own."""
    app = FastAPI(openapi_url=None, dependencies=[Depends(refuse_other_sites)])
    app.state.shop = shop
    app.state.staff_shop = staff_shop or shop
    app.state.settings = settings
    app.mount("/static", Assets(directory=Path(__file__).with_name("static")))
    app.include_router(visitors.routes)
    app.include_router(staff.open_routes)
    app.include_router(staff.routes)
    for kind in [HTTPException, RequestValidationError, RefusalError, LeatError, UnknownOutcomeError, Exception]:
        app.add_exception_handler(kind, answer_error)
    return app


class Assets(StaticFiles):
    """SAM dates all files to 1980, so by their date, browsers would keep them for years after a change."""

    def file_response(self, full_path: str | PathLike[str], *_: object, **__: object) -> Response:
        return FileResponse(full_path, headers={"cache-control": "max-age=60"})


async def refuse_other_sites(request: Request) -> None:
    """A form on another site must not act with the cookies of a visitor."""
    if request.method in ("GET", "HEAD") or request.headers.get("sec-fetch-site") == "same-origin":
        return
    if request.headers.get("origin") != f"{request.url.scheme}://{request.url.netloc}":
        raise HTTPException(403, "this form must be sent from a page of the shop")


async def answer_error(request: Request, error: Exception) -> Response:
    status, message = explain(error)
    if status >= 500:
        logger.error("%s %r has failed", request.method, request.url.path, exc_info=error)
    response = page(request, "error.html", message=message)
    response.status_code = status
    if isinstance(error, HTTPException):
        response.headers.update(error.headers or {})
    return response


def explain(error: Exception) -> tuple[int, str]:
    if isinstance(error, HTTPException):
        return error.status_code, "there is no such page" if error.detail == "Not Found" else error.detail
    if isinstance(error, RequestValidationError):
        return 400, describe(error)
    if isinstance(error, RefusalError):
        return 409, str(error)
    if isinstance(error, LeatError) and error.code == "id_in_use":
        return 409, "there is another order or announcement with this id"
    if isinstance(error, UnknownOutcomeError) or (isinstance(error, LeatError) and error.is_temporary()):
        return 503, "this may or may not have worked. Reload the page, which does nothing twice"
    return 500, "the shop has failed"
