"""Makes responses of the files in `templates`. Jinja escapes every value."""

from pathlib import Path
from urllib.parse import urljoin
from uuid import uuid4

from fastapi import Request, Response
from fastapi.responses import HTMLResponse, RedirectResponse
from jinja2 import Environment, FileSystemLoader, StrictUndefined

from dependencies import settings_of

loader = FileSystemLoader(Path(__file__).with_name("templates"))
templates = Environment(loader=loader, autoescape=True, undefined=StrictUndefined)
templates.globals["new_id"] = uuid4


def page(request: Request, template: str, **values: object) -> Response:
    leat = urljoin(settings_of(request).leat_url, "/")
    policy = f"default-src 'self'; connect-src 'self' {leat}; form-action 'self'; frame-ancestors 'none'"
    headers = {
        "cache-control": "no-store",
        "content-security-policy": policy,
        "referrer-policy": "same-origin",
        "x-content-type-options": "nosniff",
    }
    return HTMLResponse(templates.get_template(template).render(values), headers=headers)


def redirect(path: str) -> Response:
    return RedirectResponse(path, 303)
